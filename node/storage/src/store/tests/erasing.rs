//! Erased data leaves the files of store and journal, and its room can be used again.

use std::sync::atomic::{AtomicU64, Ordering};

use berth_shared::seam::{BootInstant, Clock};
use tokio::task::JoinHandle;

use super::*;
use crate::disk::Faults;
use crate::journal::{self, Entry, Journal, Payload};
use crate::record::{AgendaChange, EventBody, RowSort};
use crate::store::keys::{KeyRow, Segment, SegmentId};
use crate::wiping;

/// Each part of an entity has its id and this text.
const ANN: &[u8] = b"ann-private";
const BOB: &[u8] = b"bob-private";
const NOWHERE: [&str; 0] = [];

/// The files of a node, whose logs are purged only on demand.
struct Node {
    disk: SimulatedDisk,
    journal: Journal,
    store: Store,
    wiping: JoinHandle<()>,
}

impl Node {
    async fn open(disk: SimulatedDisk, seams: &Seams) -> Self {
        let config = journal::Config { fatal: Arc::new(|_| ()), ..journal::Config::default() };
        let journal = Journal::open_alone(&disk, config, seams.clone()).await.unwrap();
        let config = Config { tracks_erasures: true, ..Fatal::default().config() };
        let store = Store::open(&disk, flushed_journal(), config, seams.clone()).await.unwrap();
        let purged = journal.clone();
        let purge: wiping::Purge = Box::new(move |shard, index| {
            let journal = purged.clone();
            Box::pin(async move { journal.purge(shard, LogId { term: 1, index }).await.unwrap() })
        });
        let wiping = seams.spawner.spawn(wiping::run(journal.clone(), store.clone(), purge, seams.clone()));
        Self { disk, journal, store, wiping }
    }

    /// A node whose entries 1 and 2 have written Ann and Bob.
    async fn filled(seams: &Seams) -> Self {
        let node = Self::open(SimulatedDisk::with_segments(32 << 10), seams).await;
        node.apply(person(1, "ann"), ANN).await;
        node.apply(person(2, "bob"), BOB).await;
        node
    }

    async fn apply(&self, changes: Changes, payload: &'static [u8]) {
        let entry = Entry { log_id: changes.head.applied.unwrap(), payload: Payload::Membership(payload.into()) };
        self.journal.append(SHARD, vec![entry], Box::new(drop)).await.unwrap();
        self.journal.flushed().await.unwrap();
        self.store.write(changes).await.unwrap();
        self.store.checkpoint().await.unwrap();
    }

    async fn purge(&self, index: u64) {
        self.journal.purge(SHARD, LogId { term: 1, index }).await.unwrap();
        self.journal.flushed().await.unwrap();
    }

    #[track_caller]
    fn assert_clean(&self) {
        assert_eq!(self.disk.files_with(ANN), NOWHERE);
        assert_eq!(self.store.erasure_status(), ErasureStatus::default());
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.wiping.abort();
    }
}

fn private(id: &str) -> Bytes {
    format!("\"{id}-private\"").into()
}

/// An entity with an event, a state, a stored reply and an index row.
fn person(index: u64, id: &str) -> Changes {
    let segment = SegmentId { lane: Lane::Client, number: 0 };
    let outcome = Outcome { status: Status::Accepted, reply: private(id), reason: Bytes::new() };
    let row = KeyRow { fingerprint: Fingerprint([1; 16]), expires_micros: 1, version: 1, outcome }.encode();
    let rows = vec![
        Segment { id: segment, keys: 0, blocks_log: 0, closes_micros: 0, expires_micros: 0 }.change(),
        RowChange::Put { table: Table::Key, key: segment.key(&key(id), &Scope([1; 16])), row },
        RowChange::Put { table: Table::Derived, key: private(id), row: private(id) },
    ];
    let snapshot = Some(Snapshot { version: 1, state: private(id), state_version: 0 });
    let entity = EntityChange { events: vec![event(1, private(id).repeat(2000))], snapshot, ..added(id, 1, 1, 0) };
    Changes { rows, ..changes(index, vec![entity]) }
}

fn erased(id: &str, version: Version) -> EntityChange {
    let EventBody { event_type, data } = EventBody::erasure();
    let tombstone = StoredEvent { event_type, ..event(version, data) };
    EntityChange {
        deleted: true,
        events: vec![tombstone.clone()],
        beginning: Some(tombstone),
        ..added(id, version, version, 0)
    }
}

fn erasure(index: u64, id: &str) -> Changes {
    let rows = vec![RowChange::EraseReplies(key(id), 2), RowChange::Remove { table: Table::Derived, key: private(id) }];
    Changes { rows, ..changes(index, vec![erased(id, 2)]) }
}

async fn minutes(count: u64) {
    Seams::simulated(1).spawner.sleep(Duration::from_mins(count)).await;
}

#[tokio::test(start_paused = true)]
async fn erased_values_leave_despite_frequent_restarts() {
    let seams = Seams::simulated(1);
    let mut node = Node::filled(&seams).await;
    node.apply(erasure(3, "ann"), b"").await;
    assert_eq!(node.disk.files_with(ANN), ["log.0", "store.redb"]);
    for start in 1..=3 {
        node = Node::open(node.disk.power_cut(start), &seams).await;
        minutes(50).await;
        assert_eq!(node.store.statistics().vacuums, u64::from(start == 1));
        assert_eq!(node.store.erasure_status().age.unwrap().as_secs() / 60, start * 50);
    }
    assert_eq!(node.disk.files_with(ANN), ["log.0"]);
    minutes(50).await;
    node.assert_clean();
    assert_eq!(node.disk.files_with(BOB), ["store.redb"]);

    let node = Node::open(node.disk.power_cut(0), &seams).await;
    minutes(1).await;
    let operations = node.disk.operations();
    minutes(10).await;
    assert_eq!(
        (node.disk.operations(), node.store.statistics().vacuums),
        (operations, 0),
        "clean files are left alone"
    );
}

#[tokio::test(start_paused = true)]
async fn power_cuts_make_no_erasure_forgotten() {
    let seams = Seams::simulated(1);
    let erased = Node::filled(&seams).await;
    erased.apply(erasure(3, "ann"), b"").await;
    erased.purge(3).await;
    let disk = erased.disk.power_cut(0);
    for operations in (0..).step_by(11) {
        let node = Node::open(disk.process_killed(), &seams).await;
        node.disk.cut_power_after(operations);
        minutes(2).await;
        let next = Node::open(node.disk.power_cut(operations), &seams).await;
        minutes(2).await;
        next.assert_clean();
        assert_eq!(next.store.entity(SHARD, &key("bob")).unwrap().unwrap().snapshot.unwrap().state, private("bob"));
        if !node.disk.power_is_off() {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_within_a_snapshot_reaches_the_files() {
    let seams = Seams::simulated(1);
    let (owner, node) = (Node::filled(&seams).await, Node::filled(&seams).await);
    owner.apply(erasure(3, "ann"), b"").await;
    install(&node.store, SHARD, chunks_of(&owner.store, SHARD, 1 << 20).await).await.unwrap();
    node.purge(3).await;
    let node = Node::open(node.disk.power_cut(1), &seams).await;
    minutes(2).await;
    node.assert_clean();
    assert_eq!(node.disk.files_with(BOB), ["store.redb"]);
}

#[tokio::test(start_paused = true)]
async fn a_moved_replica_leaves_no_bytes_after_some_hours() {
    let seams = Seams::simulated(1);
    let node = Node::filled(&seams).await;
    node.journal.delete(SHARD).await.unwrap();
    node.store.delete(SHARD).await.unwrap();
    minutes(120).await;
    assert_eq!((node.store.statistics().vacuums, node.disk.files_with(ANN)), (0, vec!["store.redb".to_owned()]));

    let node = Node::open(node.disk.power_cut(1), &seams).await;
    minutes(110).await;
    assert_eq!(node.store.statistics().vacuums, 0, "a restart neither ends the wait nor begins it anew");
    minutes(15).await;
    node.assert_clean();
}

#[tokio::test(start_paused = true)]
async fn an_erasure_does_not_wait_for_a_moved_replica() {
    let node = Node::filled(&Seams::simulated(1)).await;
    node.store.write(Changes { shard: ShardId(4), ..person(1, "eve") }).await.unwrap();
    node.store.delete(ShardId(4)).await.unwrap();
    minutes(5).await;
    node.apply(erasure(3, "ann"), b"").await;
    node.purge(3).await;
    minutes(2).await;
    node.assert_clean();
    assert_eq!((node.disk.files_with(b"eve-private").len(), node.store.statistics().vacuums), (0, 1));
}

#[tokio::test(start_paused = true)]
async fn a_doubtful_record_causes_one_cleaning() {
    for record in [&b"damaged"[..], br#"{"is_complete": false}"#] {
        let seams = Seams::simulated(1);
        let node = Node::filled(&seams).await;
        node.apply(erasure(3, "ann"), b"").await;
        node.purge(3).await;
        node.disk.write_small(ERASURES_FILE, record).unwrap();
        let node = Node::open(node.disk.power_cut(1), &seams).await;
        minutes(5).await;
        node.assert_clean();
        assert_eq!(node.store.statistics().vacuums, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_messages_and_calls_count_as_erasures() {
    let cases: [(u8, &[u8], bool); 3] = [
        (RowSort::Erasure.lane(), b"12345678counter/ann\0", true),
        (RowSort::Call.lane(), b"counter/ann\0\0e12345678", true),
        (RowSort::Call.lane(), b"counter/ann\0email\x0012345678", false),
    ];
    for (lane, rest, counts) in cases {
        let node = Node::filled(&Seams::simulated(1)).await;
        let agenda = vec![AgendaChange { key: [&[lane][..], rest].concat().into(), row: None }];
        node.apply(Changes { agenda, ..changes(3, Vec::new()) }, b"").await;
        assert_eq!(node.store.erasure_status().age.is_some(), counts);
    }
}

#[tokio::test(start_paused = true)]
async fn obstacles_are_reported_until_they_go() {
    let node = Node::filled(&Seams::simulated(1)).await;
    node.disk.create_plain("damaged.1.log.0", ANN).unwrap();
    node.disk.set_free(Some(600 << 20));
    node.apply(erasure(3, "ann"), b"").await;
    node.purge(3).await;
    minutes(5).await;
    assert_eq!(node.disk.files_with(ANN), ["damaged.1.log.0", "log.0", "store.redb"]);
    assert!(node.store.erasure_status().lacking_bytes > 168 << 20);
    node.disk.set_free(None);
    minutes(5).await;
    let ErasureStatus { age, lacking_bytes, is_in_kept_files, .. } = node.store.erasure_status();
    assert_eq!((age.unwrap().as_secs() / 60, lacking_bytes, is_in_kept_files), (10, 0, true));
    node.disk.remove("damaged.1.log.0").unwrap();
    minutes(1).await;
    node.assert_clean();
}

#[tokio::test(start_paused = true)]
async fn kept_files_count_even_after_a_cleaning() {
    for name in ["foreign.7.store.redb", "damaged.1.store.redb"] {
        let seams = Seams::simulated(1);
        let node = Node::filled(&seams).await;
        node.apply(erasure(3, "ann"), b"").await;
        node.purge(3).await;
        minutes(5).await;
        node.assert_clean();
        node.disk.create_plain(name, ANN).unwrap();
        minutes(5).await;
        let node = Node::open(node.disk.power_cut(1), &seams).await;
        minutes(5).await;
        let status = node.store.erasure_status();
        assert!(status.age.unwrap() > Duration::from_mins(9));
        assert_eq!([status.is_in_foreign_files, !status.is_in_kept_files], [name.starts_with("foreign"); 2]);
        node.disk.remove(name).unwrap();
        minutes(1).await;
        node.assert_clean();
    }
}

/// A node whose record says that its files are clean, and cannot be written any more.
async fn with_unwritable_record(seams: &Seams, remove_small: Option<std::io::ErrorKind>) -> Node {
    let node = Node::filled(seams).await;
    assert!(node.disk.read_small(ERASURES_FILE).unwrap().is_some());
    node.disk.set_faults(Faults { write_small: Some(std::io::ErrorKind::Other), remove_small, ..Faults::default() });
    node
}

#[tokio::test(start_paused = true)]
async fn an_unwritable_record_hides_no_erasure() {
    let seams = Seams::simulated(1);
    let node = with_unwritable_record(&seams, None).await;
    node.apply(erasure(3, "ann"), b"").await;
    node.purge(3).await;
    let node = Node::open(node.disk.power_cut(1), &seams).await;
    minutes(5).await;
    node.assert_clean();
}

#[tokio::test(start_paused = true)]
async fn an_irremovable_record_stops_the_checkpoint() {
    let seams = Seams::simulated(1);
    let node = with_unwritable_record(&seams, Some(std::io::ErrorKind::Other)).await;
    node.store.write(erasure(3, "ann")).await.unwrap();
    node.store.checkpoint().await.unwrap_err();
    let node = Node::open(node.disk.power_cut(1), &seams).await;
    assert_eq!(node.store.shard_head(SHARD).unwrap().applied.unwrap().index, 2, "the journal repeats the erasure");
}

#[tokio::test(start_paused = true)]
async fn an_erasure_during_a_copy_gets_another() {
    let seams = Seams::simulated(1);
    let node = Node::filled(&seams).await;
    node.apply(erasure(3, "bob"), b"").await;
    seams.spawner.sleep(Duration::from_millis(59_990)).await;
    for _ in (0..1000).take_while(|_| !node.disk.holds("next.store.redb").unwrap()) {
        seams.spawner.sleep(Duration::from_millis(1)).await;
    }
    assert!(node.disk.holds("next.store.redb").unwrap());
    node.apply(erasure(4, "ann"), b"").await;
    node.purge(4).await;
    minutes(5).await;
    node.assert_clean();
    assert_eq!(node.store.statistics().vacuums, 2);
}

/// A clock on which everything takes long, because ten seconds pass between two looks.
#[derive(Debug, Default)]
struct Racing(AtomicU64);

impl Clock for Racing {
    fn now(&self) -> BootInstant {
        BootInstant(self.0.fetch_add(10_000_000_000, Ordering::Relaxed))
    }

    fn wall_micros(&self) -> u64 {
        0
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_count_of_pages_delays_no_erasure() {
    for fits_whole_file in [true, false] {
        let seams = Seams { clock: Arc::new(Racing::default()), ..Seams::simulated(1) };
        let config = Config { tracks_erasures: true, vacuum_bytes_min: 0, vacuum_factor: 100_000, ..Config::default() };
        let disk = SimulatedDisk::new();
        let store = Store::open(&disk, flushed_journal(), config, seams).await.unwrap();
        store.write(person(1, "ann")).await.unwrap();
        store.write(Changes { shard: ShardId(4), ..changes(1, vec![added("large", 1, 1, 8_000_000)]) }).await.unwrap();
        store.checkpoint().await.unwrap();
        if !fits_whole_file {
            // Only another count can tell that the content fits.
            disk.set_free(Some(0));
            disk.set_free(Some(store.shared.lacking_bytes(store.statistics().file_bytes).unwrap()));
        }
        minutes(2).await;

        store.delete(ShardId(4)).await.unwrap();
        store.write(erasure(2, "ann")).await.unwrap();
        minutes(3).await;
        assert_eq!(store.statistics().vacuums, 1, "{fits_whole_file}");
        assert_eq!(disk.files_with(ANN), NOWHERE);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_overtakes_writes_that_outrun_its_slices() {
    let store = open_with(&SimulatedDisk::new(), idle_config()).await;
    store.shared.begin_copy().unwrap();
    let mut is_whole = false;
    // Each write is far larger than these first slices, and goes to the end of its table.
    for index in 1..=4 {
        let entities = (0..10).map(|number| added(&format!("{index}-{number}"), 1, 1, 10_000)).collect();
        store.write(changes(index, entities)).await.unwrap();
        store.in_file(SHARD).await;
        is_whole = store.shared.copy_slice().unwrap();
    }
    store.checkpoint().await.unwrap();
    assert_eq!((is_whole, store.statistics().vacuums), (true, 1));
    assert!(store.entity(SHARD, &key("4-9")).unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn erased_values_of_any_size_become_room() {
    for (value_bytes, events, entities) in [(100, 360, 50), (3000, 12, 50), (36_000, 1, 50), (1 << 20, 1, 4)] {
        let disk = SimulatedDisk::new();
        disk.make_sparse();
        let store = open_with(&disk, Config { reserve_bytes: 0, ..Config::default() }).await;
        let ids = || (0..entities).map(|id: u32| id.to_string());
        store.write(changes(1, ids().map(|id| added(&id, 1, events, value_bytes)).collect())).await.unwrap();
        store.checkpoint().await.unwrap();
        let erasures: Vec<_> = ids().step_by(10).map(|id| erased(&id, events + 1)).collect();
        let freed = (erasures.len() * value_bytes) as u64 * events;
        store.write(changes(2, erasures)).await.unwrap();
        minutes(1).await;
        store.count_pages(0).await.unwrap();
        let reusable = store.statistics().reusable_bytes;
        assert!(
            (freed..disk.used_bytes() * 2 / 3).contains(&reusable),
            "{reusable} of {freed} with values of {value_bytes}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_shrinking_store_gives_room_back_repeatedly() {
    let disk = SimulatedDisk::new();
    let store = open_with(&disk, Config { vacuum_bytes_min: 500_000, ..Config::default() }).await;
    store.write(changes(1, (0..128).map(|id| added(&id.to_string(), 1, 1, 60_000)).collect())).await.unwrap();
    store.checkpoint().await.unwrap();
    for (round, ids) in [(1, 32..128), (2, 2..32)] {
        let before = disk.file_bytes("store.redb");
        store.write(changes(1 + round, ids.map(|id| erased(&id.to_string(), 2)).collect())).await.unwrap();
        minutes(5).await;
        assert_eq!((store.statistics().vacuums, disk.file_bytes("store.redb") < before * 2 / 3), (round, true));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_data_is_no_obstacle_at_first() {
    let seams = Seams::simulated(1);
    let node = Node::filled(&seams).await;
    node.disk.set_free(Some(600 << 20));
    node.store.shared.note_replaced();
    minutes(5).await;
    let disk = node.disk.process_killed();
    disk.set_free(Some(600 << 20));
    let node = Node::open(disk, &seams).await;
    minutes(5).await;
    assert!(matches!(node.store.erasure_status(), ErasureStatus { age: Some(_), lacking_bytes: 0, .. }));

    node.apply(erasure(3, "ann"), b"").await;
    minutes(5).await;
    assert!(node.store.erasure_status().lacking_bytes > 0);
}
