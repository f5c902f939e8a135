//! Feed rows and index rows of one replica, compared with its histories and states.

mod building;
mod interleaving;
mod model;
mod removing;
mod splitting;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::Registry;
use berth_node_shard::Shard;
use berth_node_shard::derived::{Definitions, Progress, Settings, View};
use berth_node_shard::kinds::Program;
use berth_node_shard::maintenance::derived::backfill::backfill;
use berth_node_shard::state::machine::Verdict;
use berth_node_shard::state::residency::Residency;
use berth_node_storage::disk::SimulatedDisk;
use berth_node_storage::record::{
    Batch, EventBody, Fingerprint, KeyOrigin, Outcome, Record, RequestKey, Scope, Status,
};
use berth_node_storage::store::{self, Direction, Store};
use berth_shared::ids::{LogId, ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row;
use berth_shared::seam::Seams;
use bytes::Bytes;
use serde_json::json;

use interleaving::interleave;

const SHARD: ShardId = ShardId(2);
const KIND: &str = "counter";

/// What a node declares for counters.
#[derive(Clone, Copy, Debug)]
struct Declared {
    feed: &'static [&'static str],
    /// Each index is on one field.
    indexes: &'static [&'static str],
    keep: Duration,
}

const NOTHING: Declared = Declared { feed: &[], indexes: &[], keep: Duration::ZERO };
const FEED: Declared = Declared { feed: &[KIND], ..NOTHING };
const INDEX: Declared = Declared { indexes: &["value"], ..NOTHING };
const ALL: Declared = Declared { feed: &["*"], indexes: &["value", "@updated"], ..NOTHING };

#[derive(Clone, Copy, Debug)]
enum Command {
    /// So many events that each add 1.
    Add(usize),
    Delete,
    Erase,
}

/// A counter as its commands have left it.
#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    version: Version,
    /// `None` while it is deleted.
    value: Option<u64>,
    updated_micros: u64,
}

/// A feed row as time, id, first version and number of events.
type Fed = (u64, String, Version, u32);

struct Replica {
    disk: SimulatedDisk,
    store: Store,
    shard: Arc<Shard>,
    seams: Seams,
    declared: Declared,
    resident_bytes_max: usize,
    log: Log,
}

/// The entries so far, as far as a test needs them.
#[derive(Clone, Debug, Default)]
struct Log {
    index: u64,
    time_micros: u64,
    counters: BTreeMap<String, Counter>,
}

fn key(id: &str) -> EntityKey {
    EntityKey::new(KIND, id).unwrap()
}

async fn open_store(disk: &SimulatedDisk, seams: &Seams) -> Store {
    let flushed: store::JournalFlushed = Arc::new(|| Box::pin(async { Ok(()) }));
    Store::open(disk, flushed, store::Config::default(), seams.clone()).await.unwrap()
}

fn open_shard(
    id: ShardId,
    store: &Store,
    seams: &Seams,
    mut kinds: Registry,
    declared: Declared,
    bytes: usize,
) -> Arc<Shard> {
    for field in declared.indexes {
        kinds = kinds.add_index(KIND, vec![(*field).to_owned()], Vec::new()).unwrap();
    }
    let feed_kinds = declared.feed.iter().map(|kind| (*kind).to_owned()).collect();
    let definitions =
        Definitions::new(&kinds, &Settings { feed_kinds, feed_keep: declared.keep, ..Settings::default() });
    let residency = Residency::new(bytes);
    let program = Arc::new(Program::new(Arc::new(kinds), definitions.unwrap()));
    Shard::open_with(id, 64, program, store.clone(), residency, seams.clone()).unwrap()
}

impl Log {
    fn record(&mut self, key: EntityKey, base_version: Version, events: Vec<EventBody>) -> Record {
        self.time_micros += 1;
        let scope = Scope(u128::from(self.time_micros).to_le_bytes());
        Record {
            key,
            request: RequestKey { scope, fingerprint: Fingerprint([1; 16]), origin: KeyOrigin::Client },
            base_version,
            metadata: Bytes::new(),
            agenda: None,
            time_micros: self.time_micros,
            outcome: Outcome { status: Status::Accepted, reply: "0".into(), reason: Bytes::new() },
            events: events.into(),
            is_joined: false,
        }
    }

    fn decide(&mut self, id: &str, command: Command) -> Record {
        let before = self.counters.get(id).copied().unwrap_or_default();
        let added = EventBody { event_type: "added".into(), data: r#"{"by":1}"#.into() };
        let (events, value) = match command {
            Command::Add(count) => (vec![added; count], Some(before.value.unwrap_or(0) + count as u64)),
            Command::Delete => (vec![EventBody::tombstone()], None),
            Command::Erase => (vec![EventBody::erasure()], None),
        };
        let record = self.record(key(id), before.version, events);
        let after = Counter { version: record.version(), value, updated_micros: record.time_micros };
        self.counters.insert(id.to_owned(), after);
        record
    }

    async fn apply(&mut self, shard: &Shard, records: Vec<Record>) {
        self.index += 1;
        let log_id = LogId { term: 1, index: self.index };
        let applied = shard.apply(log_id, &Arc::new(Batch::new(1, records))).await.unwrap();
        assert!(applied.verdicts.iter().all(|verdict| *verdict == Verdict::Applied));
    }

    async fn run(&mut self, shard: &Shard, commands: &[(&str, Command)]) {
        let records = commands.iter().map(|(id, command)| self.decide(id, *command)).collect();
        self.apply(shard, records).await;
    }
}

impl Replica {
    async fn new(declared: Declared) -> Self {
        Self::with_memory(declared, 1 << 20).await
    }

    async fn with_memory(declared: Declared, resident_bytes_max: usize) -> Self {
        let (disk, seams) = (SimulatedDisk::new(), Seams::simulated(1));
        let store = open_store(&disk, &seams).await;
        let shard = open_shard(SHARD, &store, &seams, Registry::built_in(), declared, resident_bytes_max);
        Self { disk, store, shard, seams, declared, resident_bytes_max, log: Log::default() }
    }

    /// Opens the shard again, as a program with these settings would.
    fn reopen(&mut self, declared: Declared) {
        self.reopen_with(Registry::built_in(), declared);
    }

    fn reopen_with(&mut self, kinds: Registry, declared: Declared) {
        self.shard.close_derived();
        self.shard = open_shard(self.shard.id(), &self.store, &self.seams, kinds, declared, self.resident_bytes_max);
        self.declared = declared;
    }

    /// Also closes and opens the store.
    async fn restart(&mut self, declared: Declared) {
        self.store.checkpoint().await.unwrap();
        self.disk = self.disk.process_killed();
        self.store = open_store(&self.disk, &self.seams).await;
        self.reopen(declared);
    }

    /// Applies one batch.
    async fn run(&mut self, commands: &[(&str, Command)]) {
        self.log.run(&self.shard, commands).await;
    }

    /// Gives one event to each of so many counters.
    async fn fill(&mut self, counters: usize) {
        let ids: Vec<String> = (0..counters).map(|number| format!("c{number:04}")).collect();
        self.run(&ids.iter().map(|id| (id.as_str(), Command::Add(1))).collect::<Vec<_>>()).await;
    }

    /// Returns the number of steps.
    async fn finish_backfill(&self) -> usize {
        for steps in 0..10_000 {
            if !backfill(&self.shard, 4).await.unwrap() {
                return steps;
            }
        }
        panic!("the backfill does not end");
    }

    /// Replaces the content by that of `sender`.
    async fn install(&mut self, sender: &Self, with_derived: bool) {
        let reader =
            if with_derived { sender.shard.snapshot_with_derived().await } else { sender.shard.snapshot().await };
        let (mut reader, mut staging) = (reader.unwrap(), self.shard.stage().await.unwrap());
        while let Some(chunk) = reader.next_chunk().await.unwrap() {
            staging.add(chunk).await.unwrap();
        }
        self.shard.install(staging).await.unwrap();
        self.log = sender.log.clone();
    }

    fn view(&self) -> View {
        self.shard.viewer().view().unwrap()
    }

    fn feed_of(&self, kind: &str) -> Vec<Fed> {
        let mut rows = Vec::new();
        let mut visit = |row: berth_node_shard::derived::FeedRow<'_>| {
            rows.push((row.time_micros, row.id.to_owned(), row.first, row.count));
            ControlFlow::Continue(())
        };
        self.view().scan_feed(kind, 0, u64::MAX, &mut visit).unwrap();
        rows.retain(|(_, id, ..)| !self.shard.has_lost(&EntityKey::new(kind, id).unwrap()));
        rows
    }

    fn feed(&self) -> Vec<Fed> {
        self.feed_of(KIND)
    }

    /// The feed rows that the stored histories call for.
    fn histories(&self) -> Vec<Fed> {
        let mut commands: BTreeMap<(u64, String), (Version, u32)> = BTreeMap::new();
        for id in self.log.counters.keys() {
            for event in
                self.store.events(self.shard.id(), &key(id), 0, usize::MAX, usize::MAX).unwrap().unwrap().events
            {
                commands.entry((event.time_micros, id.clone())).or_insert((event.version, 0)).1 += 1;
            }
        }
        commands.into_iter().map(|((time, id), (first, count))| (time, id, first, count)).collect()
    }

    fn hashes(&self) -> Vec<u64> {
        self.shard.registry().indexes(KIND).iter().flat_map(|indexes| indexes.iter()).map(|index| index.hash).collect()
    }

    /// The rows of a declared index as value, id and version.
    fn index(&self, hash: u64) -> Vec<(serde_json::Value, String, Version)> {
        let mut rows = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            let (values, id) = row::decode_key(key, 1).unwrap();
            rows.push((values[0].to_json(), id.to_owned(), row::Parts::of(key, value, 1, 0).unwrap().version));
            ControlFlow::Continue(())
        };
        let view = self.view();
        for range in view.index_ranges(hash) {
            view.scan_index(range, &[], None, Direction::Ascending, &mut visit).unwrap();
        }
        rows.sort_by_key(|(value, id, _)| (value.as_u64(), id.clone()));
        rows.retain(|(_, id, _)| !self.shard.has_lost(&key(id)));
        rows
    }

    /// Every row of the table, as it is stored.
    fn rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let mut visit = |key: &[u8], row: &[u8]| {
            rows.push((key.to_vec(), row.to_vec()));
            ControlFlow::Continue(())
        };
        self.view().store().scan_derived(&[], &[u8::MAX], Direction::Ascending, &mut visit).unwrap();
        rows
    }

    fn is_feed_complete(&self) -> bool {
        matches!(self.view().feed_progress(KIND).unwrap(), Progress::Complete { .. })
    }

    /// Compares each definition that claims to be complete with the log. Returns whether all of them do.
    fn check(&self) -> bool {
        let mut are_complete = self.declared.feed.is_empty() || self.is_feed_complete();
        if are_complete && !self.declared.feed.is_empty() {
            assert_eq!(self.feed(), self.histories());
        }
        for (field, hash) in self.declared.indexes.iter().zip(self.hashes()) {
            if matches!(self.view().index_progress(hash).unwrap(), Progress::Building { .. }) {
                are_complete = false;
                continue;
            }
            let live = self.log.counters.iter().filter_map(|(id, counter)| {
                let value = counter.value.map(|value| if *field == "value" { value } else { counter.updated_micros });
                Some((value?, id.clone(), counter.version))
            });
            let mut expected: Vec<_> = live.collect();
            expected.sort();
            let expected: Vec<_> =
                expected.into_iter().map(|(value, id, version)| (json!(value), id, version)).collect();
            assert_eq!(self.index(hash), expected, "{field}");
        }
        are_complete
    }
}
