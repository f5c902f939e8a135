//! Queries, totals and listings with states, over several shards of a node.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use berth_node_entity::kinds::counter;
use berth_node_entity::{Context, Decision, Entity, Registry};
use berth_node_shard::group::Staleness;
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::reads::listing::{self, ListFilter};
use berth_node_shard::reads::query::{self, Error, Plan, Query};
use berth_node_storage::store::Span;
use berth_shared::ids::ShardId;
use berth_shared::part::PartId;
use berth_shared::protocol::message::{Consistency, ReadPosition};
use berth_shared::protocol::query::{
    Aggregates, Condition, Definition, GROUPS_MAX, Match, Number, Operator, Page, Paging, Selection, Totals, Value,
};
use serde_json::{Value as Json, json};

use crate::scripted::{Ask, Options, Stage, TERM};

const TIME: Duration = Duration::from_secs(1);

fn index() -> Definition {
    Definition::new(&["colour", "size"], &["price", "@tenant"])
}

fn declaring(registry: Registry, indexes: &[Definition]) -> Registry {
    let add =
        |registry: Registry, index: &Definition| registry.add_index("document", index.on.clone(), index.with.clone());
    indexes.iter().try_fold(registry, add).unwrap()
}

async fn shard(number: u16, indexes: &[Definition]) -> Stage {
    let registry = declaring(Registry::built_in(), indexes);
    Stage::leading_with(Options { shard: ShardId(number), founded: 64, registry, ..Options::default() }).await
}

/// The same shard after a restart with another program.
async fn restarted(stage: Stage, registry: Registry) -> Stage {
    stage.step_down().await;
    Stage::leading_with(Options { store: Some(stage.store.clone()), registry, ..Options::default() }).await
}

async fn put(stage: &Stage, documents: impl IntoIterator<Item = (String, Json)>) {
    let bodies: Vec<_> = documents.into_iter().map(|(id, value)| (id, json!({ "value": value }).to_string())).collect();
    for bodies in bodies.chunks(1000) {
        stage.send_all(bodies.iter().map(|(id, body)| Ask::new("document", id, "put", body))).await;
        stage.apply_all().await;
    }
}

fn document(number: u32) -> (String, Json) {
    let colour = ["red", "green", "blue"][number as usize / 2 % 3];
    (format!("t{}/{number:03}", number % 2), json!({ "colour": colour, "size": number * 7 % 10, "price": number }))
}

/// Four shards with 60 documents. The last has none.
async fn shop() -> Vec<Stage> {
    let mut stages = Vec::new();
    for number in 0..4 {
        let stage = shard(number, &[index()]).await;
        put(&stage, (0..60).filter(|n| n % 7 % 3 == u32::from(number)).map(document)).await;
        stages.push(stage);
    }
    stages
}

fn condition(field: &str, operator: Operator, value: Json) -> Condition {
    Condition { field: field.to_owned(), operator, value: Value::from_json(&value) }
}

fn selection(conditions: &[Condition]) -> Selection {
    let (kind, conditions, [prefix, traceparent]) = ("document".to_owned(), conditions.to_vec(), Default::default());
    Selection { parts: Vec::new(), kind, index: index(), conditions, prefix, traceparent }
}

fn select_at(stages: &[Stage], selection: &Selection, consistency: Consistency) -> Query {
    let plan = Plan::new(&stages[0].shard.registry(), selection).unwrap();
    let shards = stages.iter().map(|stage| (stage.reader.clone(), stage.shard.part().id(), consistency)).collect();
    Query { plan, shards, patience: TIME / 4, until: stages[0].seams.clock.now() + TIME }
}

fn select(stages: &[Stage], conditions: &[Condition]) -> Query {
    select_at(stages, &selection(conditions), Consistency::Linearizable)
}

fn first(limit: u32) -> Paging {
    Paging { limit, ..Paging::default() }
}

async fn pages(query: impl Fn() -> Query, mut paging: Paging) -> Vec<Vec<Match>> {
    let mut pages = Vec::new();
    loop {
        let Page { entities, more_after, .. } = query().page(paging.clone()).await.unwrap();
        assert!(entities.len() <= paging.limit as usize && more_after.as_ref() != Some(&paging.after));
        pages.push(entities);
        let Some(after) = more_after else { return pages };
        paging.after = after;
    }
}

fn ids(entities: &[Match]) -> Vec<&str> {
    entities.iter().map(|entity| entity.id.as_str()).collect()
}

fn aggregates(group: &[&str], others: &[&str]) -> Aggregates {
    let Definition { on: group, with: others } = Definition::new(group, others);
    Aggregates { group, sum: others.clone(), min: others.clone(), max: others }
}

fn count(totals: &Totals) -> u64 {
    totals.groups.iter().map(|group| group.count).sum()
}

#[tokio::test(start_paused = true)]
async fn pages_of_several_shards_have_every_match_once_and_in_order() {
    use Operator::{Eq, Ge, Gt, Lt, Ne, Prefix};
    type Case = (Vec<Condition>, &'static str, fn(&str, u64, u64) -> bool);
    let red = || condition("colour", Eq, json!("red"));
    let cases: [Case; 6] = [
        (vec![], "", |_, _, _| true),
        (vec![], "t1/", |_, _, price| price % 2 == 1),
        (vec![red(), condition("size", Ge, json!(3)), condition("size", Lt, json!(8))], "", |colour, size, _| {
            colour == "red" && (3..8).contains(&size)
        }),
        (vec![condition("size", Ne, json!(0)), condition("price", Gt, json!(40.5))], "", |_, size, price| {
            size != 0 && price > 40
        }),
        (vec![condition("colour", Prefix, json!("gr"))], "", |colour, _, _| colour == "green"),
        (vec![red(), condition("colour", Eq, json!("blue"))], "", |_, _, _| false),
    ];
    let stages = shop().await;
    let row = |(id, json): (String, Json)| {
        (
            json["colour"].as_str().unwrap().to_owned(),
            json["size"].as_u64().unwrap(),
            id,
            json["price"].as_u64().unwrap(),
        )
    };
    let mut all: Vec<_> = (0..60).map(document).map(row).collect();
    all.sort();
    for (conditions, prefix, matches) in cases {
        let selection = Selection { prefix: prefix.to_owned(), ..selection(&conditions) };
        let matching = all.iter().filter(|(colour, size, _, price)| matches(colour, *size, *price));
        let mut expected: Vec<_> = matching.map(|(_, _, id, _)| id.as_str()).collect();
        for descending in [false, true] {
            for limit in [1, 7, 20, 60] {
                let query = || select_at(&stages, &selection, Consistency::Linearizable);
                let pages = pages(query, Paging { descending, ..first(limit) }).await;
                assert_eq!(ids(&pages.concat()), expected, "{conditions:?} {descending} {limit}");
                assert_eq!(pages.len(), expected.len().div_ceil(limit as usize).max(1), "pages are full");
            }
            expected.reverse();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_cursor_cannot_widen_the_conditions() {
    let stages = shop().await;
    let green = [condition("colour", Operator::Eq, json!("green"))];
    for (descending, after, expected) in [(false, 0, 20), (true, 0xff, 20), (false, 0xff, 0), (true, 0, 0)] {
        let page = select(&stages, &green).page(Paging { descending, after: vec![after], ..first(100) }).await.unwrap();
        assert_eq!((page.entities.len(), page.more_after), (expected, None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_that_runs_out_of_rows_is_short_and_loses_nothing() {
    let stages = shop().await;
    let expensive = [condition("price", Operator::Ge, json!(57))];
    // The rows are divided among so many shards that each gets the minimum.
    let crowded = || {
        let mut query = select(&stages, &expensive);
        query.shards.resize(4096, query.shards[3].clone());
        query
    };
    let short = pages(crowded, first(10)).await;
    assert!(short.len() > 1);
    assert_eq!([short.concat()], *pages(|| select(&stages, &expensive), first(10)).await);
}

#[tokio::test(start_paused = true)]
async fn a_query_has_what_is_applied_and_nothing_in_flight() {
    let stages = [shard(0, &[index()]).await];
    put(&stages[0], [0, 1].map(document)).await;
    stages[0].send(Ask::delete("document", "t0/000")).await;
    stages[0].send(Ask::new("document", "t1/001", "merge", r#"{"patch":{"colour":"pink","price":null}}"#)).await;
    assert_eq!(ids(&select(&stages, &[]).page(first(10)).await.unwrap().entities), ["t0/000", "t1/001"]);
    stages[0].apply_all().await;
    let page = select(&stages, &[]).page(first(10)).await.unwrap();
    let [Match { id, version: 2, fields, state: None, .. }] = &page.entities[..] else { panic!("{page:?}") };
    let fields: Json = fields.iter().map(Value::to_json).collect();
    assert_eq!((id.as_str(), fields), ("t1/001", json!(["pink", 7, null, "t1"])));
    assert_eq!(page.coverage.seen, [(ShardId(0), stages[0].shard.seen())]);
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_its_lease_is_named_and_adds_nothing() {
    let stages = shop().await;
    let others = select(&stages[1..], &[]).page(first(100)).await.unwrap().entities;
    for (checks, successor) in [(0, None), (1, None), (1, Some(TERM + 2))] {
        let lose = || {
            stages[0].group.say_leading(Some(TERM));
            stages[0].group.pass_lease_after(checks, successor);
        };
        lose();
        let page = select(&stages, &[]).page(first(100)).await.unwrap();
        assert_eq!((&page.entities, page.coverage.seen.len()), (&others, 3));
        lose();
        let totals = select(&stages, &[]).totals(Aggregates::default(), 100).await.unwrap();
        assert_eq!(count(&totals), others.len() as u64);
        assert_eq!([page.coverage.not_owned, totals.coverage.not_owned], [[PartId(0)], [PartId(0)]]);
    }
}

#[tokio::test(start_paused = true)]
async fn each_consistency_has_the_rules_of_a_single_read() {
    let stages = [shard(0, &[index()]).await];
    let stage = &stages[0];
    put(stage, [document(0)]).await;
    let read = async |consistency| select_at(&stages, &selection(&[]), consistency).page(first(10)).await.unwrap();
    stage.group.lose_lease();
    assert_eq!(read(Consistency::Strict).await.entities.len(), 1);
    stage.group.lose_quorum();
    assert_eq!(read(Consistency::Strict).await.coverage.not_owned, [PartId(0)]);
    stage.step_down().await;
    assert_eq!(read(Consistency::Stale).await.coverage.not_owned, [PartId(0)], "the replica may lack old data");
    stage.group.say_staleness(Some(Staleness { at: Some(stage.seams.clock.now()) }));
    stage.seams.spawner.sleep(TIME).await;
    let stale = read(Consistency::Stale).await;
    assert!(stale.entities.len() == 1 && stale.coverage.lag_micros >= Some(1_000_000), "{stale:?}");
    let seen = stage.shard.seen();
    assert_eq!(read(Consistency::Session { at_least: Some(seen) }).await.entities.len(), 1);
    let ahead = Some(ReadPosition { index: seen.index + 1, ..seen });
    assert_eq!(read(Consistency::Session { at_least: ahead }).await.coverage.not_owned, [PartId(0)]);
}

#[tokio::test(start_paused = true)]
async fn an_index_answers_only_once_it_is_complete() {
    let narrow = Definition { with: vec!["price".to_owned()], ..index() };
    let stage = shard(0, std::slice::from_ref(&narrow)).await;
    put(&stage, (0..5).map(document)).await;
    assert!(matches!(Plan::new(&stage.shard.registry(), &selection(&[])), Err(Error::NoIndex(_))));
    let stages = [restarted(stage, declaring(Registry::built_in(), &[index(), narrow.clone()])).await];
    let (stage, by_narrow) = (&stages[0], Selection { index: narrow, ..selection(&[]) });
    let catalog = async || {
        let indexes = stage.shard.registry().indexes("document").unwrap().clone();
        let catalog = query::catalog(indexes, vec![stage.reader.clone()]).await.unwrap();
        catalog.iter().map(|index| index.is_complete).collect::<Vec<_>>()
    };
    let narrow_page = async || select_at(&stages, &by_narrow, Consistency::Linearizable).page(first(10)).await.unwrap();
    let before = narrow_page().await.entities;
    assert_eq!((before.len(), before[0].fields.len()), (5, 3));
    stage.group.say_staleness(Some(Staleness { at: None }));
    let mut steps = 0;
    while stage.shard.is_building() {
        assert_eq!((catalog().await, &narrow_page().await.entities), (vec![false, true], &before));
        assert!(matches!(select(&stages, &[]).page(first(10)).await, Err(Error::Building { .. })));
        assert!(matches!(select(&stages, &[]).totals(Aggregates::default(), 9).await, Err(Error::Building { .. })));
        stage.step_down().await;
        let stale = select_at(&stages, &selection(&[]), Consistency::Stale).page(first(10)).await.unwrap();
        assert_eq!(stale.coverage.not_owned, [PartId(0)], "a replica leaves it to the owner");
        stage.group.say_leading(Some(TERM));
        backfill(&stage.shard, 2).await.unwrap();
        steps += 1;
    }
    assert!(steps >= 3);
    assert_eq!((catalog().await, &narrow_page().await.entities), (vec![true, true], &before));
    assert_eq!(ids(&select(&stages, &[]).page(first(10)).await.unwrap().entities), ids(&before));
}

#[tokio::test(start_paused = true)]
async fn totals_of_several_shards_equal_those_of_the_documents() {
    let stages = shop().await;
    // Only the price is a number here, and only the first has one.
    let odd = [("x", json!({ "price": u64::MAX })), ("y", json!({ "price": "free" })), ("z", json!({}))];
    put(&stages[3], odd.map(|(id, value)| (id.to_owned(), value))).await;
    let mut prices: BTreeMap<_, Vec<u32>> = BTreeMap::new();
    for (number, (id, json)) in (0..60).map(|number| (number, document(number))).filter(|(number, _)| *number != 9) {
        prices.entry((id[..2].to_owned(), json["colour"].to_string())).or_default().push(number);
    }
    let mut expected = vec![format!("[null, null] 3 {} [{0}] [\"free\"]", u64::MAX)];
    expected.extend(prices.iter().map(|((tenant, colour), prices)| {
        let (sum, last) = (prices.iter().sum::<u32>(), prices.len() - 1);
        format!("[{tenant:?}, {colour}] {} {sum} [{}] [{}]", prices.len(), prices[0], prices[last])
    }));
    let query = select(&stages, &[condition("price", Operator::Ne, json!(9))]);
    let totals = query.totals(aggregates(&["@tenant", "colour"], &["price"]), 63).await.unwrap();
    let actual = totals.groups.iter().map(|group| {
        let Some(Number::Integer(sum)) = group.sum[0].number() else { panic!("{group:?}") };
        format!("{:?} {} {sum} {:?} {:?}", group.key, group.count, group.min, group.max)
    });
    assert_eq!(actual.collect::<Vec<_>>(), expected);
}

#[tokio::test(start_paused = true)]
async fn totals_are_bounded_in_rows_and_time() {
    let stages = shop().await;
    let totals =
        |conditions: &[Condition], rows_max| select(&stages, conditions).totals(Aggregates::default(), rows_max);
    assert!(matches!(totals(&[], 59).await, Err(Error::TooManyRows(59))));
    let red = totals(&[condition("colour", Operator::Eq, json!("red"))], 20).await.unwrap();
    assert_eq!(count(&red), 20, "only the range is read");
    let late = Query { until: stages[0].seams.clock.now(), ..select(&stages, &[]) };
    assert!(matches!(late.totals(Aggregates::default(), 100).await, Err(Error::Late)));
    assert!(matches!(select(&stages, &[]).totals(aggregates(&["weight"], &[]), 100).await, Err(Error::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn totals_are_bounded_in_groups_and_bytes() {
    let stages = [shard(0, &[index()]).await, shard(1, &[index()]).await];
    let numbered = |number: usize| (number.to_string(), json!({ "price": number, "size": format!("{number:0200}") }));
    put(&stages[0], (0..GROUPS_MAX).map(numbered)).await;
    let by_price = |others| select(&stages, &[]).totals(aggregates(&["price"], others), u64::MAX);
    assert_eq!(by_price(&[]).await.unwrap().groups.len(), GROUPS_MAX);
    assert!(matches!(by_price(&["size"]).await, Err(Error::TooManyBytes(_))));
    put(&stages[1], [numbered(GROUPS_MAX)]).await;
    assert!(matches!(by_price(&[]).await, Err(Error::TooManyGroups)));
}

async fn listed_states(stage: &Stage, after: &str) -> (Vec<String>, Vec<Option<String>>, Option<String>) {
    let span = Span { kind: "document".to_owned(), prefix: String::new() };
    let (wanted, until) = (ListFilter { span, after: after.to_owned(), limit: 10 }, stage.seams.clock.now() + TIME);
    let (part, states) =
        listing::list_with_states(vec![(stage.reader.clone(), PartId(0))], wanted, None, until).await.unwrap();
    (part.entries.into_iter().map(|entry| entry.id).collect(), states, part.more_after)
}

#[tokio::test(start_paused = true)]
async fn large_states_end_a_page_early() {
    let large = |id: &str| (id.to_owned(), json!({ "size": id, "text": id.repeat(400_000) }));
    let states = ["a", "b", "c"].map(|id| Some(large(id).1.to_string()));
    let stage = shard(0, &[index()]).await;
    put(&stage, ["a", "b"].map(large)).await;
    // Now only the last one is in memory.
    let stages = [restarted(stage, declaring(Registry::built_in(), &[index()])).await];
    put(&stages[0], [large("c")]).await;
    let pages = pages(|| select(&stages, &[]), Paging { wants_state: true, ..first(10) }).await;
    assert_eq!(pages.iter().map(|page| ids(page)).collect::<Vec<_>>(), [&["a", "b"][..], &["c"]]);
    assert!(pages.concat().into_iter().map(|entity| entity.state).eq(states.clone()));
    let two = (vec!["a".to_owned(), "b".to_owned()], states[..2].to_vec(), Some("b".to_owned()));
    assert!(listed_states(&stages[0], "").await == two);
    assert!(listed_states(&stages[0], "b").await == (vec!["c".to_owned()], states[2..].to_vec(), None));
}

/// A `document` that cannot read the events of the real one.
struct Stranger;

impl Entity for Stranger {
    const KIND: &'static str = "document";
    const STATE_VERSION: u32 = 1;
    type State = Json;
    type Command = counter::Command;
    type Event = counter::Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &Json, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
        Ok(Decision::no_change())
    }

    fn evolve(_: &mut Json, _: &Self::Event) {}
}

#[tokio::test(start_paused = true)]
async fn unreadable_entities_are_counted_for_their_tenant() {
    let stage = shard(0, &[index()]).await;
    put(&stage, (0..5).map(document).chain([("t1".to_owned(), json!(1)), ("t10/a".to_owned(), json!(1))])).await;
    let stages = [restarted(stage, declaring(Registry::new().add(Stranger).unwrap(), &[index()])).await];
    while backfill(&stages[0].shard, 64).await.unwrap() {}
    for (conditions, expected) in [
        (vec![condition("colour", Operator::Eq, json!("red"))], 7),
        (vec![condition("@tenant", Operator::Eq, json!("t1"))], 2),
        (vec![condition("@tenant", Operator::Gt, json!("t0"))], 3),
    ] {
        let page = select(&stages, &conditions).page(first(10)).await.unwrap();
        assert_eq!((page.entities.len(), page.coverage.unreadable), (0, expected));
        let totals = select(&stages, &conditions).totals(Aggregates::default(), 100).await.unwrap();
        assert_eq!((count(&totals), totals.coverage.unreadable), (0, expected));
    }
    assert_eq!(listed_states(&stages[0], "").await.1, vec![None; 7]);
}

#[tokio::test(start_paused = true)]
async fn many_unreadable_entities_hide_no_other() {
    let stage = shard(0, &[index()]).await;
    let ids = (0..1000).map(|number| format!("a/{number}")).chain(["b/1".to_owned()]);
    put(&stage, ids.map(|id| (id, json!(1)))).await;
    let stages = [restarted(stage, declaring(Registry::new().add(Stranger).unwrap(), &[index()])).await];
    while backfill(&stages[0].shard, 512).await.unwrap() {}
    let page = select(&stages, &[condition("@tenant", Operator::Gt, json!("a"))]).page(first(10)).await.unwrap();
    assert_eq!(page.coverage.unreadable, 1);
}
