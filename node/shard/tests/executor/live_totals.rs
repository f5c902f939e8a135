//! Live totals, which a shard follows by differences. They must equal those of a scan, and read no rows once they are followed.

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_node_entity::{Context, Decision, Entity, Index, Registry};
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::reads::query::{Error, Plan, Query};
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::{Aggregates, Condition, Definition, Operator, Selection, Sum, Value};
use berth_shared::protocol::views::ViewId;
use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::scripted::{Ask, Options, Stage, TERM};
use crate::timers::pass;
use crate::under_way::start_relay;

const KINDS: [&str; 3] = ["shop", "shop.shelf", "shop.shelf.item"];
const ITEM: &str = KINDS[2];
const TIME: Duration = Duration::from_secs(5);

/// A kind of [`KINDS`], whose command replaces its state.
struct Level<const DEPTH: usize>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct State {
    colour: String,
    price: Option<f64>,
    tags: Vec<String>,
    text: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Change {
    Put(State),
}

impl<const DEPTH: usize> Entity for Level<DEPTH> {
    const KIND: &'static str = KINDS[DEPTH];
    const INDEXES: &'static [Index] = match DEPTH {
        2 => &[Index::on(&["@tenant", "colour"]).with(&["price", "text"]), Index::on(&["tags[]"]).with(&["price"])],
        _ => &[],
    };
    type State = State;
    type Command = Change;
    type Event = Change;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &State,
        Change::Put(new): &Change,
        _: &Context<'_>,
    ) -> Result<Decision<Change, ()>, Infallible> {
        Ok(Decision::event(Change::Put(new.clone())))
    }

    fn evolve(state: &mut State, Change::Put(new): &Change) {
        state.clone_from(new);
    }
}

/// A request for totals of the field `price`.
#[derive(Debug)]
struct Total {
    conditions: Vec<Condition>,
    group: &'static [&'static str],
}

impl Total {
    fn new(conditions: &[(&str, Operator, Json)], group: &'static [&'static str]) -> Self {
        let condition = |(field, operator, value): &(&str, Operator, Json)| Condition {
            field: (*field).to_owned(),
            operator: *operator,
            value: Value::from_json(value),
        };
        Self { conditions: conditions.iter().map(condition).collect(), group }
    }

    /// Describes each group. With `rows_max` 0, any scan fails.
    async fn read(
        &self,
        stage: &Stage,
        is_live: bool,
        view: Option<ViewId>,
        rows_max: u64,
    ) -> Result<Vec<String>, Error> {
        let index = match self.group {
            ["tags[]"] => Definition::new(&["tags[]"], &["price"]),
            _ => Definition::new(&["@tenant", "colour"], &["price", "text"]),
        };
        let (parts, prefix, traceparent) = Default::default();
        let conditions = self.conditions.clone();
        let selection = Selection { parts, kind: ITEM.to_owned(), index, conditions, prefix, traceparent };
        let mut plan = Plan::new(&stage.shard.registry(), &selection).unwrap();
        plan.is_live = is_live;
        plan.view = view.map(|view| stage.reader.held_view(view).unwrap());

        let shards = vec![(stage.reader.clone(), stage.shard.part().id(), Consistency::Linearizable)];
        let query = Query { plan, shards, patience: TIME, until: stage.seams.clock.now() + TIME };
        let Definition { on: group, with: price } = Definition::new(self.group, &["price"]);
        let aggregates = Aggregates { group, sum: price.clone(), min: price.clone(), max: price };
        let totals = query.totals(aggregates, rows_max).await?;
        assert!(totals.coverage.not_owned.is_empty());

        let described = totals.groups.iter().map(|group| {
            let sums: Vec<_> = group.sum.iter().map(Sum::number).collect();
            format!("{:?} {} {sums:?} {:?} {:?}", group.key, group.count, group.min, group.max)
        });
        Ok(described.collect())
    }

    /// Compares the live total with a scan. Returns true if it has taken a scan itself.
    async fn check(&self, stage: &Stage, view: Option<ViewId>) -> bool {
        let without_scan = self.read(stage, true, view, 0).await;
        let has_scanned = matches!(without_scan, Err(Error::TooManyRows(0)));
        let live = if has_scanned { self.read(stage, true, view, u64::MAX).await } else { without_scan };
        assert_eq!(live.unwrap(), self.read(stage, false, view, u64::MAX).await.unwrap(), "{self:?} in {view:?}");
        has_scanned
    }

    async fn follow(&self, stage: &Stage) {
        assert!(self.check(stage, None).await && self.check(stage, None).await && !self.check(stage, None).await);
    }
}

fn all() -> Total {
    Total::new(&[], &[])
}

fn kind_of(id: &str) -> &'static str {
    KINDS[id.matches('/').count()]
}

async fn started(resident_bytes_max: usize) -> Stage {
    let registry = Registry::built_in().add(Level::<0>).unwrap().add(Level::<1>).unwrap().add(Level::<2>).unwrap();
    Stage::leading_with(Options { resident_bytes_max, registry, ..Options::default() }).await
}

/// A shard with the items `a/1/0` and so on, each of which has its number as its price.
async fn stocked(items: u32) -> Stage {
    let stage = started(256 << 20).await;
    for id in ["a", "a/1", "a/2"] {
        put(&stage, id, json!({})).await;
    }
    for number in 0..items {
        put(&stage, &format!("a/1/{number}"), json!({ "price": number })).await;
    }
    stage
}

async fn put(stage: &Stage, id: &str, state: Json) {
    assert!(stage.run(Ask::new(kind_of(id), id, "put", &state.to_string())).await.version() > 0);
}

async fn hold_view(stage: &Stage, shop: &str) -> ViewId {
    let root = EntityKey::new(KINDS[0], shop).unwrap();
    stage.reader.poll_family(&root, None, Duration::ZERO).await.unwrap().view.unwrap()
}

fn followed_bytes(stage: &Stage) -> usize {
    stage.shard.definitions().activity.followed_bytes.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn writes_and_deleted_parents_cause_no_scan() {
    let stage = stocked(5).await;
    let total = all();
    total.follow(&stage).await;

    put(&stage, "a/2/1", json!({ "price": 0.1 })).await;
    put(&stage, "a/1/4", json!({ "price": 1e20, "colour": "red" })).await;
    assert!(!total.check(&stage, None).await);
    stage.run(Ask::delete(ITEM, "a/1/4")).await;
    assert!(!total.check(&stage, None).await);
    stage.run(Ask::delete(KINDS[1], "a/2")).await;
    assert_eq!(total.read(&stage, true, None, 0).await.unwrap(), ["[] 4 [Some(Integer(6))] [0] [3]"]);

    start_relay(&stage);
    pass(&stage, TIME).await;
    assert_eq!(
        total.read(&stage, true, None, 0).await.unwrap(),
        ["[] 4 [Some(Integer(6))] [0] [3]"],
        "after the sweep"
    );
}

#[tokio::test(start_paused = true)]
async fn frames_get_their_earlier_views_without_a_scan() {
    let stage = stocked(5).await;
    let total = all();
    total.follow(&stage).await;

    let mut views = Vec::new();
    for price in [7, -7, 70] {
        put(&stage, "a/1/0", json!({ "price": price })).await;
        views.push(hold_view(&stage, "a").await);
    }
    for view in [None, Some(views[0]), Some(views[2]), Some(views[1]), None] {
        assert!(!total.check(&stage, view).await);
    }
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_loses_its_least_value_seldom_scans() {
    let stage = stocked(100).await;
    let total = all();
    total.follow(&stage).await;

    let mut scans = 0;
    for number in 0..100 {
        stage.run(Ask::delete(ITEM, &format!("a/1/{number}"))).await;
        scans += u32::from(total.check(&stage, None).await);
    }
    assert_eq!(scans, 1);
}

#[tokio::test(start_paused = true)]
async fn a_sum_recovers_from_an_overflow() {
    let stage = stocked(2).await;
    let total = all();
    total.follow(&stage).await;

    for (id, price) in [("a/1/0", f64::MAX), ("a/1/1", f64::MAX), ("a/1/0", 0.25), ("a/1/1", 0.5)] {
        put(&stage, id, json!({ "price": price })).await;
        total.check(&stage, None).await;
    }
    assert_eq!(total.read(&stage, true, None, 9).await.unwrap(), ["[] 2 [Some(Float(0.75))] [0.25] [0.5]"]);
}

#[tokio::test(start_paused = true)]
async fn totals_without_clients_free_their_memory() {
    let stage = stocked(5).await;
    let touched = all();
    let quiet = Total::new(&[("price", Operator::Le, json!(2))], &[]);
    touched.check(&stage, None).await;
    quiet.follow(&stage).await;
    put(&stage, "a/1/4", json!({ "price": 9 })).await;

    let before = followed_bytes(&stage);
    stage.seams.spawner.sleep(Duration::from_mins(2)).await;
    assert!((1..before).contains(&followed_bytes(&stage)) && !quiet.check(&stage, None).await);
    stage.seams.spawner.sleep(Duration::from_mins(20)).await;
    assert_eq!(followed_bytes(&stage), 0);
}

fn pick<T: Clone>(random: &SeededRandom, all: &[T]) -> T {
    all[(random.next_u64() % all.len() as u64) as usize].clone()
}

fn random_item(random: &SeededRandom) -> Json {
    let long = |end: &str| format!("{} {end}", "x".repeat(300));
    let small = json!(random.next_u64() % 50);
    let prices = [Json::Null, json!(0.1), json!(-0.3), json!(1e17), json!(3e-9), small.clone(), small.clone(), small];
    json!({
        "colour": pick(random, &["red", "green", "blue"]),
        "price": pick(random, &prices),
        "tags": pick(random, &[json!([]), json!(["hot"]), json!(["hot", "new"]), json!(["new", "old"])]),
        "text": pick(random, &["tea".to_owned(), "milk".to_owned(), long("tea"), long("milk")]),
    })
}

/// Decides some writes together. Those whose parent is missing, or whose id is not free yet, are refused. So further shelves come
/// into use as the steps go on.
async fn write_randomly(stage: &Stage, random: &SeededRandom, shops: &[String], step: u64) {
    let mut writes = Vec::new();
    for _ in 0..6 {
        let shelf = format!("{}/{}", pick(random, shops), step / 30 + random.next_u64() % 3);
        let item = format!("{shelf}/{}", random.next_u64() % 6);
        writes.push(match random.next_u64() % 60 {
            0 => (shelf, None),
            1..8 => (item, None),
            8..20 => (shelf, Some("{}".to_owned())),
            _ => (item, Some(random_item(random).to_string())),
        });
    }
    let asks = writes.iter().map(|(id, body)| match body {
        Some(body) => Ask::new(kind_of(id), id, "put", body),
        None => Ask::delete(kind_of(id), id),
    });
    stage.send_all(asks).await;
    stage.apply_all().await;
}

#[tokio::test(start_paused = true)]
async fn followed_totals_equal_scans_through_random_changes() {
    for seed in 0..berth_testkit_base::scaled(4) {
        println!("seed {seed}");
        let random = SeededRandom::new(seed);
        let stage = started(if seed % 2 == 0 { 256 << 20 } else { 1 }).await;
        let lower = stage.shard.part().halves().unwrap()[0];
        let stays = |shop: &String| lower.holds(&EntityKey::new(KINDS[0], shop).unwrap());
        let (staying, leaving): (Vec<_>, Vec<_>) = (0..40).map(|number| format!("s{number}")).partition(stays);
        let mut shops = [&staying[..2], &leaving[..1]].concat();
        for shop in &shops {
            put(&stage, shop, json!({})).await;
        }
        let own = shops[0].clone();
        let totals = [
            all(),
            Total::new(&[], &["tags[]"]),
            Total::new(&[("text", Operator::Has, json!("tea"))], &["colour"]),
            Total::new(&[("@tenant", Operator::Eq, json!(own))], &["colour"]),
            Total::new(&[("@tenant", Operator::Eq, json!(own)), ("colour", Operator::Eq, json!("red"))], &[]),
            Total::new(
                &[("colour", Operator::Ne, json!("red")), ("price", Operator::Gt, json!(0))],
                &["@tenant", "price"],
            ),
        ];

        let mut checks = 0;
        let mut scans = 0;
        let mut earlier = None;
        let mut _upper = None;
        let mut results = Vec::new();
        for step in 0..150 {
            match step {
                // Until then, the descendants of deleted entities keep their rows.
                50 => start_relay(&stage),
                80 => {
                    stage.step_down().await;
                    stage.lead(TERM + 1).await;
                }
                100 => {
                    _upper = Some(stage.split().await);
                    shops.retain(stays);
                    earlier = None;
                }
                135 => _ = stage.run(Ask::delete(KINDS[0], &own)).await,
                _ if step % 10 == 5 => pass(&stage, Duration::from_secs(1)).await,
                _ => _ = backfill(&stage.shard, 2).await.unwrap(),
            }
            write_randomly(&stage, &random, &shops, step).await;
            pass(&stage, Duration::from_millis(30)).await;

            let held =
                earlier.replace(hold_view(&stage, &own).await).filter(|view| stage.reader.held_view(*view).is_some());
            results.push(all().read(&stage, false, None, u64::MAX).await.unwrap());
            for total in &totals {
                for view in pick(&random, &[vec![], vec![None], vec![held], vec![None, held]]) {
                    checks += 1;
                    scans += u32::from(total.check(&stage, view).await);
                }
            }
        }
        assert!(scans < checks / 5, "{scans} of {checks} runs have scanned");
        let changes = |results: &[Vec<String>]| results.windows(2).filter(|pair| pair[0] != pair[1]).count();
        assert!(
            changes(&results[..100]) > 40 && changes(&results[100..]) > 10,
            "few writes were accepted: {results:?}"
        );
    }
}
