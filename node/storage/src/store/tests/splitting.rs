//! Splits, one promise at a time. [`super::halves`] mixes them with everything else.

use berth_shared::part::Part;
use futures_util::FutureExt;
use redb::ReadableTableMetadata;

use super::*;
use crate::record::{AgendaChange, RowSort};
use crate::store::keys::{Segment, SegmentId};

const UPPER: ShardId = ShardId(7);

/// The halves of [`SHARD`] in a cluster that was founded with four shards.
fn parts() -> [Part; 2] {
    Part::first_of(4, SHARD).unwrap().halves().unwrap()
}

/// Ids of entities in `part`, each with this beginning.
fn ids_in(part: Part, start: &str) -> impl Iterator<Item = String> {
    (0..).map(move |number| format!("{start}{number}")).filter(move |id| part.holds(&key(id)))
}

fn id_in(part: Part) -> String {
    ids_in(part, "").next().unwrap()
}

fn half(part: Part, index: u64) -> Changes {
    Changes { shard: part.shard(), head: ShardHead { part: Some(part), ..head(index) }, ..changes(index, Vec::new()) }
}

async fn split(store: &Store, index: u64) -> Divided {
    let [lower, upper] = parts();
    store.split(half(lower, index), vec![half(upper, index)]).await.unwrap()
}

/// The next changes of a shard.
fn next(store: &Store, shard: ShardId, entities: Vec<EntityChange>) -> Changes {
    let before = store.shard_head(shard).unwrap();
    let applied = head(before.applied.unwrap().index + 1).applied;
    Changes { shard, head: ShardHead { applied, ..before }, ..changes(0, entities) }
}

/// A store whose shard has `count` entities in each half. Those of the lower half sort first.
async fn filled(disk: &SimulatedDisk, count: usize, bytes: usize) -> Store {
    let store = open_with(disk, Config { fatal: Fatal::default().config().fatal, ..idle_config() }).await;
    let ids = parts().into_iter().zip(["a", "b"]).flat_map(|(part, start)| ids_in(part, start).take(count));
    store.write(changes(1, ids.map(|id| added(&id, 1, 1, bytes)).collect())).await.unwrap();
    store.checkpoint().await.unwrap();
    store
}

fn rows_in_file(store: &Store, table: Table) -> u64 {
    store.shared.begin_read().unwrap().open_table(table.definition()).unwrap().len().unwrap()
}

fn growth(store: &Store) -> i64 {
    store.shared.counters.growth.load(std::sync::atomic::Ordering::Relaxed)
}

async fn pass(duration: Duration) {
    Seams::simulated(1).spawner.sleep(duration).await;
}

#[tokio::test(start_paused = true)]
async fn a_split_copies_no_entity_and_is_durable_before_it_is_visible() {
    let disk = SimulatedDisk::new();
    let store = filled(&disk, 100, 1000).await;
    let (before, upper_key) = (growth(&store), key(&ids_in(parts()[1], "b").next().unwrap()));
    let divided = split(&store, 2).await;
    assert!(growth(&store) - before < 500, "only heads were written: {} bytes", growth(&store) - before);

    assert_eq!((store.shards(), store.entity(SHARD, &upper_key).unwrap().is_some()), (vec![SHARD], true));
    let refused = store.write(changes(3, Vec::new())).await;
    assert!(matches!(refused, Err(Error::Sequence(SequenceError::Installing(SHARD)))), "{refused:?}");
    let restarted = open(&disk.power_cut(1)).await;
    let heads = divided.publish();
    for store in [store, restarted] {
        assert_eq!([SHARD, UPPER].map(|shard| store.shard_head(shard).unwrap()), heads[..]);
        assert_eq!([SHARD, UPPER].map(|shard| store.entity(shard, &upper_key).unwrap().is_some()), [false, true]);
        assert_eq!(store.checkpointed().applied.get(&UPPER).copied(), head(2).applied);
    }
    let created: Vec<_> = heads.iter().map(|head| (head.created, head.is_as_installed())).collect();
    assert_eq!(created, [(None, false), (Some(2), true)]);
}

#[tokio::test(start_paused = true)]
async fn no_snapshot_has_a_split_before_it_is_published() {
    let store = filled(&SimulatedDisk::new(), 1, 1).await;
    let divided = split(&store, 2).await;
    let mut snapshot = Box::pin(store.snapshot(SHARD));
    assert!(Seams::simulated(1).spawner.timeout(Duration::from_secs(1), &mut snapshot).await.is_none());
    divided.publish();
    assert_eq!(snapshot.await.unwrap().head().part, Some(parts()[0]));
}

#[tokio::test(start_paused = true)]
async fn a_half_cannot_change_the_rows_of_the_other_one() {
    let store = filled(&SimulatedDisk::new(), 1, 1).await;
    split(&store, 2).await.publish();
    let id = id_in(parts()[1]);
    let timer = Bytes::from([&[RowSort::Timer.lane(); 9][..], key(&id).as_str().as_bytes(), &[0]].concat());
    let agenda = vec![AgendaChange { key: timer.clone(), row: Some(Bytes::new()) }];
    store.write(Changes { agenda, ..next(&store, UPPER, vec![added(&id, 1, 2, 1)]) }).await.unwrap();
    store.in_file(UPPER).await;
    let before = store.entity(UPPER, &key(&id)).unwrap();

    let refused = store.write(next(&store, SHARD, vec![added(&id, 3, 3, 1)])).await;
    assert!(matches!(refused, Err(Error::Sequence(SequenceError::Foreign { .. }))), "{refused:?}");
    let snapshot = Some(Snapshot { version: 2, state: "stale".into(), state_version: 0 });
    let late = EntityChange { events: Vec::new(), snapshot, ..added(&id, 2, 2, 1) };
    let agenda = vec![AgendaChange { key: timer, row: None }];
    store.write(Changes { agenda, ..next(&store, SHARD, vec![late]) }).await.unwrap();
    let whole = ShardHead { part: None, ..next(&store, SHARD, Vec::new()).head };
    let refused = store.write(Changes { head: whole, ..changes(0, Vec::new()) }).await;
    assert!(matches!(refused, Err(Error::Sequence(SequenceError::Part(SHARD)))), "{refused:?}");

    store.in_file(SHARD).await;
    assert_eq!(store.entity(UPPER, &key(&id)).unwrap(), before);
    assert_eq!([SHARD, UPPER].map(|shard| store.agenda(shard, &[], &[], 9).unwrap().len()), [0, 1]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_split_leaves_the_shard_as_it_was() {
    let store = filled(&SimulatedDisk::new(), 1, 1).await;
    store.write(half(parts()[1], 1)).await.unwrap();
    let [lower, upper] = parts();
    let (whole, stranger) = (lower.parent().unwrap(), Part::new(4, 8, ShardId(6)).unwrap());
    let cases = [
        (half(lower, 2), vec![half(upper, 2)], "has a replica of one of its new halves"),
        (changes(2, Vec::new()), vec![], "has no part"),
        (half(whole, 2), vec![], "does not grow"),
        (half(lower, 2), vec![half(stranger, 2)], "not one of its descendants"),
        (half(lower, 2), vec![half(lower, 2)], "named twice"),
        (half(lower, 0), vec![], "applied goes back"),
    ];
    for (lower, uppers, reason) in cases {
        let error = store.split(lower, uppers).await.unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
    store.write(changes(2, Vec::new())).await.unwrap();
    pass(Duration::from_secs(1)).await;
    assert_eq!((generations_in_file(&store), rows_in_file(&store, Table::Entity)), (vec![(SHARD, 0)], 2));
}

/// Adds 100 outcomes and a filter of 64 KiB, and lets everything before the last three such calls expire.
async fn add_window(store: &Store, turn: u64) {
    let id = |number| SegmentId { lane: Lane::Client, number };
    let header = Segment { id: id(turn), keys: 0, blocks_log: 10, closes_micros: 0, expires_micros: 0 };
    let filter = RowChange::Put { table: Table::Segment, key: id(turn).filter_key(), row: vec![1; 64 << 10].into() };
    let expired = turn.checked_sub(3).into_iter().flat_map(|number| id(number).removal());
    let rows = [header.change(), filter].into_iter().chain(expired).collect();
    let outcomes = (turn * 100..turn * 100 + 100).map(|row| outcome(Lane::Client, row)).collect();
    let expired = RowBounds { gateway: 0, client: turn.saturating_sub(2) * 100 };
    store.write(Changes { outcomes, expired, rows, ..next(store, SHARD, Vec::new()) }).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_prepared_split_copies_only_what_has_changed_since() {
    let store = filled(&SimulatedDisk::new(), 1, 1).await;
    for turn in 0..3 {
        add_window(&store, turn).await;
    }
    store.prepare_split(SHARD, &[SHARD, UPPER]).await.unwrap();
    add_window(&store, 3).await;
    store.in_file(SHARD).await;
    let window = |shard| {
        let scan = Scan { table: Table::Segment, prefix: &[], after: &[], limit: 99, bytes_max: usize::MAX };
        (outcome_index(&store, shard), store.rows(shard, scan).unwrap())
    };
    let (expected, before) = (window(SHARD), growth(&store));
    let divided = split(&store, 9).await;
    // For each half, one filter and 100 outcomes have come, and as many have gone.
    assert!(growth(&store) - before < 10_000, "the split has added {} bytes", growth(&store) - before);
    divided.publish();
    assert_eq!((expected.0.len(), expected.1.len()), (300, 6));
    assert!(window(SHARD) == expected && window(UPPER) == expected);
}

#[tokio::test(start_paused = true)]
async fn the_first_preparation_copies_for_all_shards_of_its_count() {
    let store = filled(&SimulatedDisk::new(), 1, 1).await;
    add_window(&store, 0).await;
    store.write(Changes { shard: ShardId(1), ..changes(1, Vec::new()) }).await.unwrap();
    store.prepare_split(ShardId(1), &[ShardId(1), ShardId(5)]).await.unwrap();
    assert_eq!(rows_in_file(&store, Table::Outcome), 300);

    store.checkpoint().await.unwrap();
    let before = (growth(&store), store.statistics().checkpoints);
    store.prepare_split(SHARD, &[SHARD, UPPER]).await.unwrap();
    assert_eq!((growth(&store), store.statistics().checkpoints), before, "nothing delays the split of shard 1");

    let _divided = split(&store, 9).await;
    store.prepare_split(ShardId(1), &[ShardId(1), ShardId(5)]).await.unwrap();
    assert_eq!(rows_in_file(&store, Table::Outcome), 300, "a shard that is splitting is not prepared again");
}

#[tokio::test(start_paused = true)]
async fn a_preparation_without_a_split_is_removed() {
    let store = filled(&SimulatedDisk::new(), 1, 1).await;
    add_window(&store, 0).await;
    store.prepare_split(SHARD, &[SHARD, UPPER]).await.unwrap();
    assert_eq!((rows_in_file(&store, Table::Outcome), store.stored_bytes().await.unwrap()), (300, None));
    pass(Duration::from_mins(12)).await;
    assert_eq!(rows_in_file(&store, Table::Outcome), 100);
    assert!(store.stored_bytes().await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn listings_and_snapshots_pass_foreign_rows_in_bounded_steps() {
    let store = filled(&SimulatedDisk::new(), 10, 900_000).await;
    split(&store, 2).await.publish();
    let span = Span { kind: "counter".to_owned(), prefix: String::new() };
    let first = store.list(&span, &[(UPPER, String::new())], 4).unwrap().remove(0);
    assert_eq!((first.entities.len(), first.rows, first.more_after.is_some()), (0, 4, true));

    let chunks = chunks_of(&store, UPPER, 1 << 20).await;
    assert_eq!(chunks.len(), 10, "each chunk has one entity, and none is spent on the rows of the lower half");
    let other = open(&SimulatedDisk::new()).await;
    install(&other, UPPER, chunks).await.unwrap();
    assert_eq!((rows_in_file(&other, Table::Entity), rows_in_file(&other, Table::Events)), (10, 10));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_of_a_half_does_not_read_its_sibling() {
    let disk = SimulatedDisk::new();
    let store = open_with(&disk, Config { cache_bytes: 1 << 20, ..idle_config() }).await;
    let entities = ids_in(Part::first_of(4, SHARD).unwrap(), "").take(1000).map(|id| added(&id, 1, 1, 7500));
    store.write(changes(1, entities.collect())).await.unwrap();
    split(&store, 2).await.publish();
    pass(Duration::from_secs(1)).await;

    let before = disk.bytes_read();
    let sent: usize = chunks_of(&store, UPPER, 1 << 20).await.iter().map(Bytes::len).sum();
    let read = (disk.bytes_read() - before) as usize;
    assert!(sent > 3_000_000 && (sent / 2..sent * 5 / 4).contains(&read), "{read} bytes were read to send {sent}");
}

#[tokio::test(start_paused = true)]
async fn a_sweep_continues_after_a_power_cut() {
    let disk = SimulatedDisk::new();
    let store = filled(&disk, 2000, 1).await;
    split(&store, 2).await.publish();
    pass(Duration::from_secs(1)).await;
    let whole = store.stored_bytes().await.unwrap().unwrap();
    store.delete(SHARD).await.unwrap();
    assert_eq!(store.stored_bytes().now_or_never().unwrap().unwrap(), None, "rows of the deleted half are left");
    for _ in (0..1000).take_while(|_| rows_in_file(&store, Table::Entity) == 4000) {
        tokio::task::yield_now().await;
    }
    store.checkpoint().await.unwrap();

    let store = open_with(&disk.power_cut(1), idle_config()).await;
    let left = rows_in_file(&store, Table::Entity) + rows_in_file(&store, Table::Events);
    assert!((4001..8000).contains(&left), "the power was cut in the middle of the sweep: {left} rows");
    pass(Duration::from_secs(1)).await;
    assert_eq!((rows_in_file(&store, Table::Entity), rows_in_file(&store, Table::Events)), (2000, 2000));
    let ids: Vec<_> = ids_in(parts()[1], "b").take(2000).map(|id| key(&id)).collect();
    assert!(store.entities(UPPER, &ids).unwrap().iter().all(Option::is_some));
    let half = store.stored_bytes().await.unwrap().unwrap();
    assert!((whole / 4..whole * 3 / 4).contains(&half), "{half} of {whole} bytes");

    store.delete(UPPER).await.unwrap();
    pass(Duration::from_secs(1)).await;
    assert_eq!(generations_in_file(&store), []);
}

/// Snapshots may be installed in another order than they began, so a shard's generation can fall below a shared prefix.
#[tokio::test(start_paused = true)]
async fn a_prefix_that_another_half_names_is_never_reused() {
    let (store, sender) = (open(&SimulatedDisk::new()).await, filled(&SimulatedDisk::new(), 3, 1).await);
    let mut late = store.stage(SHARD).await.unwrap();
    install(&store, SHARD, chunks_of(&sender, SHARD, 1000).await).await.unwrap();
    let shared = split(&store, 2).await.publish()[1].shared.unwrap();
    split(&sender, 2).await.publish();
    sender.write(next(&sender, SHARD, Vec::new())).await.unwrap();
    for chunk in chunks_of(&sender, SHARD, 1000).await {
        late.add(chunk).await.unwrap();
    }
    assert!(late.commit().await.unwrap().publish().generation < shared.generation);
    pass(Duration::from_secs(1)).await;

    // An abandoned snapshot is cleared with all that is under its prefix.
    drop(store.stage(SHARD).await.unwrap());
    pass(Duration::from_secs(1)).await;
    store.delete(SHARD).await.unwrap();
    pass(Duration::from_secs(1)).await;
    assert!(store.shard_head(SHARD).unwrap().generation > shared.generation);
    let ids: Vec<_> = ids_in(parts()[1], "b").take(3).map(|id| key(&id)).collect();
    assert!(store.entities(UPPER, &ids).unwrap().iter().all(Option::is_some));
    assert_eq!(rows_in_file(&store, Table::Entity), 3);
}

/// Measures in steps of one row.
fn measured(store: &Store, shard: ShardId) -> (u64, u64) {
    let mut measuring = store.begin_measuring(shard).unwrap();
    while store.measure(&mut measuring, 1).unwrap() == Measured::Partly {}
    (measuring.entities, measuring.bytes)
}

#[tokio::test(start_paused = true)]
async fn each_half_measures_only_its_own_entities() {
    let store = filled(&SimulatedDisk::new(), 20, 1000).await;
    let (entities, bytes) = measured(&store, SHARD);
    assert!(entities == 40 && (40_000..48_000).contains(&bytes), "{entities} entities, {bytes} bytes");

    let mut interrupted = store.begin_measuring(SHARD).unwrap();
    assert_eq!(store.measure(&mut interrupted, 1).unwrap(), Measured::Partly);
    split(&store, 2).await.publish();
    assert_eq!(store.measure(&mut interrupted, 1).unwrap(), Measured::Replaced);
    let (lower, upper) = (measured(&store, SHARD), measured(&store, UPPER));
    assert_eq!((lower.0, upper.0, lower.1 + upper.1), (20, 20, bytes));

    let deletion = EntityChange { deleted: true, ..added(&ids_in(parts()[1], "b").next().unwrap(), 2, 2, 1) };
    store.write(next(&store, UPPER, vec![deletion])).await.unwrap();
    store.in_file(UPPER).await;
    assert_eq!((measured(&store, SHARD), measured(&store, UPPER).0), (lower, 19));
}
