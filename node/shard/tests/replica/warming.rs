//! Warming a replica with the entities that its owner uses most: afterwards the same ones are in memory, in the same order of
//! use, and within their part of the node's budget.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::Registry;
use berth_node_shard::Shard;
use berth_node_shard::maintenance::warming;
use berth_node_shard::state::residency::Residency;
use berth_node_storage::disk::SimulatedDisk;
use berth_node_storage::store::{
    Changes, Config, EntityChange, JournalFlushed, RowBounds, ShardHead, Snapshot, Store, StoredEvent,
};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::seam::Seams;
use bytes::Bytes;

const SHARD: ShardId = ShardId(1);
const ENTITIES: usize = 200;

const CHECKPOINT_TAKES: Duration = Duration::from_millis(40);

async fn sleep(duration: Duration) {
    Seams::simulated(1).spawner.sleep(duration).await;
}

fn key(number: usize) -> EntityKey {
    EntityKey::new("document", &format!("d{number}")).unwrap()
}

/// A replica on a node with this memory budget, whose store has documents of `state_bytes`.
async fn replica(bytes_max: usize, state_bytes: usize) -> (Arc<Shard>, Arc<Residency>) {
    let (shard, residency, _) = replica_with_store(bytes_max, state_bytes).await;
    (shard, residency)
}

async fn replica_with_store(bytes_max: usize, state_bytes: usize) -> (Arc<Shard>, Arc<Residency>, Store) {
    let seams = Seams::simulated(1);
    let flushed: JournalFlushed = Arc::new(|| {
        Box::pin(async {
            sleep(CHECKPOINT_TAKES).await;
            Ok(())
        })
    });
    let store = Store::open(&SimulatedDisk::new(), flushed, Config::default(), seams.clone()).await.unwrap();
    let state = Bytes::from(format!("{{\"text\":\"{}\"}}", "x".repeat(state_bytes)));
    let entity = |number| EntityChange {
        key: key(number),
        version: 1,
        deleted: false,
        events: vec![StoredEvent {
            version: 1,
            time_micros: 1,
            event_type: "replaced".into(),
            data: state.clone(),
            metadata: bytes::Bytes::new(),
        }],
        snapshot: Some(Snapshot { version: 1, state: state.clone(), state_version: 0 }),
        beginning: None,
    };
    let applied = Some(LogId { term: 1, index: 1 });
    let head = ShardHead { applied, ..ShardHead::default() };
    let entities = (0..ENTITIES).map(entity).collect();
    store
        .write(Changes {
            shard: SHARD,
            head,
            entities,
            outcomes: Vec::new(),
            expired: RowBounds::default(),
            agenda: vec![],
            rows: vec![],
        })
        .await
        .unwrap();
    let residency = Residency::new(bytes_max);
    let shard = Shard::open(SHARD, 64, Arc::new(Registry::built_in()), store.clone(), residency.clone(), seams);
    (shard.unwrap(), residency, store)
}

#[tokio::test(start_paused = true)]
async fn a_near_checkpoint_comes_before_the_hand_off() {
    let (target, _, store) = replica_with_store(64 << 20, 10).await;
    let interval = Config::default().checkpoint_interval;
    let write = async |index| {
        let head = ShardHead { applied: Some(LogId { term: 1, index }), ..store.shard_head(SHARD).unwrap() };
        let (entities, outcomes, expired) = (vec![], vec![], RowBounds::default());
        let changes = Changes { shard: SHARD, head, entities, outcomes, expired, agenda: vec![], rows: vec![] };
        store.write(changes).await.unwrap();
    };
    let durable = || store.checkpointed().applied.get(&SHARD).map(|applied| applied.index);
    store.checkpoint().await.unwrap();

    write(2).await;
    sleep(interval / 2).await;
    warming::prepare_to_own(&target, &[]).await.unwrap();
    assert_eq!(durable(), Some(1), "a distant checkpoint keeps its time");

    sleep(interval * 9 / 20).await;
    warming::prepare_to_own(&target, &[]).await.unwrap();
    assert_eq!(durable(), Some(2), "a near one is brought forward");

    write(3).await;
    sleep(interval + CHECKPOINT_TAKES / 2).await;
    assert_eq!(durable(), Some(2), "and does not also come at its time");
    warming::prepare_to_own(&target, &[]).await.unwrap();
    assert_eq!(durable(), Some(3), "a running one is waited for");

    write(4).await;
    warming::prepare_to_own(&target, &[]).await.unwrap();
    assert_eq!(durable(), Some(3), "a series of hand-offs shares one");
}

#[tokio::test(start_paused = true)]
async fn a_warmed_replica_has_the_same_entities_in_memory_in_the_same_order_of_use() {
    let (owner, _) = replica(64 << 20, 500).await;
    for number in 0..ENTITIES {
        owner.load(vec![key(number)]).await.unwrap();
    }
    for number in [7, 3, 11] {
        owner.resident(&key(number)).unwrap();
    }
    let busiest = warming::busiest(&owner, 50);
    assert_eq!(busiest[..4], [key(11), key(3), key(7), key(ENTITIES - 1)]);

    let (follower, _) = replica(64 << 20, 500).await;
    // One of the requested entities is in memory already, and one that is not requested.
    follower.load(vec![key(100), key(3)]).await.unwrap();
    assert_eq!(warming::warm(&follower, &busiest).await.unwrap(), 50);
    assert_eq!(warming::busiest(&follower, 50), busiest);
    assert_eq!(follower.machine().entities.len(), 51);
    assert_eq!(follower.resident(&key(11)).unwrap().version, 1);
    assert_eq!(warming::warm(&follower, &[]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn warming_takes_an_eighth_of_the_budget_and_the_busiest_come_first() {
    let all: Vec<_> = (0..ENTITIES).map(key).collect();
    let (follower, residency) = replica(4 << 20, 20_000).await;
    let warmed = warming::warm(&follower, &all).await.unwrap();
    assert!((10..40).contains(&warmed), "{warmed}");
    assert_eq!(warming::busiest(&follower, warmed), all[..warmed]);
    assert!(residency.bytes() < (1 << 20) + (1 << 19), "{}", residency.bytes());
    assert_eq!(residency.passivated(), 0);
}

/// The budget is too small for what a single read loads.
#[tokio::test(start_paused = true)]
async fn the_budget_holds_whatever_is_warmed() {
    let all: Vec<_> = (0..ENTITIES).map(key).collect();
    for bytes_max in [0, 1_000, 200_000] {
        let (follower, residency) = replica(bytes_max, 20_000).await;
        warming::warm(&follower, &all).await.unwrap();
        assert!(residency.bytes() <= bytes_max, "{} of {bytes_max}", residency.bytes());
    }
}
