//! Reads of entities whose ancestor is deleted. No sweep runs here, so they still have their states and index rows.

use std::convert::Infallible;
use std::time::Duration;

use berth_node_entity::{Context, Decision, Entity, Index, Registry};
use berth_node_shard::reads::listing::{self, ListFilter};
use berth_node_shard::reads::query::{Plan, Query};
use berth_node_shard::reads::reader::Error;
use berth_node_storage::store::Span;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::{Consistency, Moment};
use berth_shared::protocol::query::{Aggregates, Condition, Definition, Operator, Paging, Selection, Value};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::scripted::{Ask, Options, Stage};

const LEAF: &str = "tree.branch.leaf";
const TIME: Duration = Duration::from_secs(1);

struct Part<const DEPTH: usize>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Command {
    Grow,
    Burn,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Grown,
}

impl<const DEPTH: usize> Entity for Part<DEPTH> {
    const KIND: &'static str = ["tree", "tree.branch", LEAF][DEPTH];
    const INDEXES: &'static [Index] = &[Index::on(&["@tenant"])];
    const ERASING: &'static [&'static str] = &["burn"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        Ok(match command {
            Command::Grow => Decision::event(Event::Grown),
            Command::Burn => Decision::no_change().erase(),
        })
    }

    fn evolve(_: &mut State, _: &Event) {}
}

async fn forest(resident_bytes_max: usize) -> Stage {
    let registry = Registry::built_in().add(Part::<0>).unwrap().add(Part::<1>).unwrap().add(Part::<2>).unwrap();
    let stage = Stage::leading_with(Options { resident_bytes_max, registry, ..Options::default() }).await;
    for id in ["a", "b", "a/1", "a/2", "b/1", "a/1/1", "a/2/1", "b/1/1"] {
        let kind = ["tree", "tree.branch", LEAF][id.matches('/').count()];
        assert_eq!(stage.run(Ask::new(kind, id, "grow", "{}")).await.version(), 1);
    }
    stage
}

/// The leaves of one tree or of all, on which a listing, a query and totals must agree.
async fn leaves(stage: &Stage, tree: Option<&str>) -> Vec<String> {
    let (part, until) = (stage.shard.part().id(), stage.seams.clock.now() + TIME);
    let span = Span { kind: LEAF.to_owned(), prefix: tree.map(|tree| format!("{tree}/")).unwrap_or_default() };
    let listed =
        listing::list(vec![(stage.reader.clone(), part)], ListFilter { span, after: String::new(), limit: 9 }, until);
    let listed: Vec<_> = listed.await.unwrap().entries.into_iter().map(|entry| entry.id).collect();
    let query = || {
        let condition =
            |tree| Condition { field: "@tenant".to_owned(), operator: Operator::Eq, value: Value::text(tree) };
        let (index, [prefix, traceparent]) = (Definition::new(&["@tenant"], &[]), Default::default());
        let conditions = tree.map(condition).into_iter().collect();
        let selection = Selection { parts: Vec::new(), kind: LEAF.to_owned(), index, conditions, prefix, traceparent };
        let shards = vec![(stage.reader.clone(), part, Consistency::Linearizable)];
        Query { plan: Plan::new(&stage.shard.registry(), &selection).unwrap(), shards, patience: TIME, until }
    };
    let page = query().page(Paging { limit: 9, ..Paging::default() }).await.unwrap();
    assert_eq!(page.entities.into_iter().map(|entity| entity.id).collect::<Vec<_>>(), listed);
    let totals = query().totals(Aggregates::default(), 9).await.unwrap();
    assert_eq!(totals.groups.iter().map(|group| group.count).sum::<u64>(), listed.len() as u64);
    listed
}

/// Whether a leaf's state, first state and history are found.
async fn reads(stage: &Stage, id: &str) -> [bool; 3] {
    let (key, level) = (EntityKey::new(LEAF, id).unwrap(), Consistency::Linearizable);
    let past = stage.reader.past(&key, Moment::Version(1), level, stage.seams.clock.now() + TIME).await;
    let results = [stage.reader.read(&key).await.err(), past.err(), stage.reader.events(&key, 0, 9, level).await.err()];
    results.map(|error| match error {
        None => true,
        Some(Error::NotFound | Error::Deleted) => false,
        Some(error) => panic!("{error}"),
    })
}

#[tokio::test(start_paused = true)]
async fn descendants_vanish_with_their_ancestor() {
    for resident_bytes_max in [256 << 20, 1] {
        let stage = forest(resident_bytes_max).await;
        assert_eq!((leaves(&stage, None).await.len(), reads(&stage, "a/1/1").await), (3, [true; 3]));
        stage.run(Ask::delete("tree.branch", "a/1")).await;
        assert_eq!(leaves(&stage, Some("a")).await, ["a/2/1"]);
        assert_eq!((reads(&stage, "a/1/1").await, reads(&stage, "a/2/1").await), ([false; 3], [true; 3]));
        stage.run(Ask::delete("tree", "a")).await;
        assert_eq!((leaves(&stage, Some("a")).await.len(), reads(&stage, "a/2/1").await), (0, [false; 3]));
        assert_eq!(leaves(&stage, None).await, ["b/1/1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_hides_the_histories_of_deleted_descendants() {
    let stage = forest(256 << 20).await;
    for id in ["a/1/1", "b/1/1"] {
        stage.run(Ask::delete(LEAF, id)).await;
    }
    stage.run(Ask::delete("tree", "a")).await;
    assert_eq!(stage.run(Ask::new("tree", "b", "burn", "{}")).await.version(), 2);
    assert_eq!((reads(&stage, "a/1/1").await, reads(&stage, "b/1/1").await), ([false, true, true], [false; 3]));
}
