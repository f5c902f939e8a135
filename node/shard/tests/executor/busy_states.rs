//! Queries and listings with states, while their entity changes between any two of their steps.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use berth_node_entity::kinds::counter::{self, Counter};
use berth_node_entity::{Context, Decision, Entity, Registry};
use berth_node_shard::reads::listing::{self, ListFilter};
use berth_node_shard::reads::query::{Plan, Query};
use berth_node_storage::store::Span;
use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::{Definition, Paging, Selection, Value};
use berth_shared::seam::Spawner;
use futures_util::poll;

use crate::scripted::{Ask, Options, Stage};

/// A snapshot is due after this many events at most, so a read replays fewer.
const SNAPSHOT_EVENTS: usize = 256;

static EVOLVED: AtomicUsize = AtomicUsize::new(0);

/// A counter that counts the events that it folds.
struct Counted;

impl Entity for Counted {
    const KIND: &'static str = "counter";
    type State = counter::State;
    type Command = counter::Command;
    type Event = counter::Event;
    type Reply = i64;
    type Rejection = counter::Refusal;

    fn decide(
        &self,
        state: &Self::State,
        command: &Self::Command,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, i64>, Self::Rejection> {
        Counter.decide(state, command, context)
    }

    fn evolve(state: &mut Self::State, event: &Self::Event) {
        EVOLVED.fetch_add(1, Ordering::Relaxed);
        Counter::evolve(state, event);
    }
}

/// Writes enough events for a new snapshot.
async fn write(stage: &Stage) {
    stage.send_all((0..SNAPSHOT_EVENTS).map(|_| Ask::increment("a"))).await;
    stage.apply_all().await;
}

/// Runs `read`, and writes whenever it has waited for the store. Checks that it has replayed no more than a read of the entity.
async fn between_writes<T>(stage: &Stage, read: impl Future<Output = T>) -> T {
    let (mut read, mut replayed) = (pin!(read), 0);
    loop {
        EVOLVED.store(0, Ordering::Relaxed);
        let polled = poll!(&mut read);
        // Paused time stands still until the read of the store has ended.
        stage.settle().await;
        replayed += EVOLVED.load(Ordering::Relaxed);
        assert!(replayed < SNAPSHOT_EVENTS, "{replayed} events were replayed");
        match polled {
            Poll::Ready(result) => return result,
            Poll::Pending => write(stage).await,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn states_of_a_busy_entity_need_no_long_replay() {
    let index = Definition::new(&["value"], &[]);
    let registry = Registry::new().add(Counted).unwrap().add_index("counter", index.on.clone(), Vec::new()).unwrap();
    let stage = Stage::leading_with(Options { registry, spawner: Spawner::Threads, ..Options::default() }).await;
    write(&stage).await;
    let (kind, part) = ("counter".to_owned(), stage.shard.part().id());
    let [prefix, traceparent] = Default::default();
    let selection =
        Selection { parts: Vec::new(), kind: kind.clone(), index, conditions: Vec::new(), prefix, traceparent };
    let until = stage.seams.clock.now() + Duration::from_secs(3600);
    let state_at = |version: u64| Some(format!(r#"{{"value":{version}}}"#));
    for _ in 0..4 {
        let plan = Plan::new(&stage.shard.registry(), &selection).unwrap();
        let shards = vec![(stage.reader.clone(), part, Consistency::Linearizable)];
        let paging = Paging { limit: 1, wants_state: true, ..Paging::default() };
        let query = Query { plan, shards, patience: Duration::ZERO, until };
        let found = between_writes(&stage, query.page(paging)).await.unwrap().entities.remove(0);
        assert_eq!((found.fields, found.state), (vec![Value::integer(found.version)], state_at(found.version)));

        let span = Span { kind: kind.clone(), prefix: String::new() };
        let wanted = ListFilter { span, after: String::new(), limit: 1 };
        let listing = listing::list_with_states(vec![(stage.reader.clone(), part)], wanted, None, until);
        let (listed, states) = between_writes(&stage, listing).await.unwrap();
        assert_eq!(states, [state_at(listed.entries[0].version)]);
    }
}
