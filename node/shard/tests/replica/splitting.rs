//! Applying a split (rule S4): what the halves inherit, and what each refuses afterwards.

use std::sync::Arc;

use berth_node_entity::Registry;
use berth_node_shard::Shard;
use berth_node_shard::maintenance::jobs::recounting::recount_keys;
use berth_node_shard::maintenance::split::{Refusal, prepare};
use berth_node_shard::maintenance::warming;
use berth_node_shard::state::machine::Verdict;
use berth_node_shard::state::residency::Residency;
use berth_node_storage::disk::SimulatedDisk;
use berth_node_storage::record::{
    Batch, EventBody, Fingerprint, Gap, KeyOrigin, Keys, Outcome, Record, RequestKey, Scope, Split, Status,
};
use berth_node_storage::store::{self, Membership, ShardHead, Store};
use berth_shared::ids::{LogId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::seam::Seams;
use bytes::Bytes;
use smallvec::SmallVec;

const TERM: u64 = 3;
const SECOND: u64 = 1_000_000;
/// The lifetime of all keys here. A segment then takes keys for 10 seconds.
const LIFETIME: u64 = 160 * SECOND;

/// A node of a cluster that was founded with one shard.
struct Node {
    disk: SimulatedDisk,
    store: Store,
    residency: Arc<Residency>,
}

impl Node {
    async fn new() -> Self {
        Self::on(SimulatedDisk::new(), usize::MAX).await
    }

    async fn on(disk: SimulatedDisk, keys_bytes_max: usize) -> Self {
        let journal: store::JournalFlushed = Arc::new(|| Box::pin(async { Ok(()) }));
        let store = Store::open(&disk, journal, store::Config::default(), Seams::simulated(1)).await.unwrap();
        Self { disk, store, residency: Residency::with_keys(1 << 20, keys_bytes_max) }
    }

    fn open(&self, shard: u16) -> Arc<Shard> {
        let (registry, store) = (Arc::new(Registry::built_in()), self.store.clone());
        Shard::open(ShardId(shard), 1, registry, store, self.residency.clone(), Seams::simulated(1)).unwrap()
    }

    /// Loses everything since the last checkpoint.
    async fn killed(&self) -> Self {
        Self::on(self.disk.process_killed(), usize::MAX).await
    }
}

fn part(shard: u16, count: u16) -> Part {
    Part::new(1, count, ShardId(shard)).unwrap()
}

fn key_in(part: Part) -> EntityKey {
    (0..1000)
        .map(|number| EntityKey::new("counter", &format!("c{number}")).unwrap())
        .find(|key| part.holds(key))
        .unwrap()
}

/// A record without events, under the idempotency key `number`.
fn record(key: &EntityKey, number: u64, time_micros: u64) -> Record {
    let (scope, origin) = (Scope::new("", key, &number.to_string()), KeyOrigin::ClientFor { micros: LIFETIME });
    Record {
        key: key.clone(),
        request: RequestKey { scope, fingerprint: Fingerprint([1; 16]), origin },
        base_version: 0,
        time_micros,
        outcome: Outcome { status: Status::Accepted, reply: r#""secret""#.into(), reason: Bytes::new() },
        events: SmallVec::new(),
        metadata: Bytes::new(),
        agenda: None,
        is_joined: false,
    }
}

fn increment(key: &EntityKey, base_version: u64, time_micros: u64) -> Record {
    let events = vec![EventBody { event_type: "added".into(), data: r#"{"by":1}"#.into() }].into();
    Record { base_version, events, ..record(key, time_micros, time_micros) }
}

fn next(shard: &Shard) -> LogId {
    LogId { term: TERM, index: shard.seen().index + 1 }
}

fn head(shard: &Shard) -> ShardHead {
    shard.machine().head().clone()
}

async fn apply(shard: &Shard, batch: Batch) -> Vec<Verdict> {
    shard.apply(next(shard), &Arc::new(batch)).await.unwrap().verdicts.to_vec()
}

async fn run(shard: &Shard, records: impl IntoIterator<Item = Record>) -> Vec<Verdict> {
    apply(shard, Batch::with_keys(TERM, Keys::OnDisk, None, records.into_iter().collect())).await
}

/// Applies a split, and keeps the upper halves `kept`.
async fn divide(shard: &Shard, split: Split, kept: &[u16]) -> Vec<Arc<Shard>> {
    let members = Membership { log_id: Some(next(shard)), bytes: "founders".into() };
    let kept = kept.iter().map(|id| (ShardId(*id), members.clone())).collect();
    shard.apply_split(next(shard), &Arc::new(Batch::of_split(TERM, split)), kept).await.unwrap().1
}

/// Splits the shard once, and returns the upper half.
async fn double(shard: &Shard) -> Arc<Shard> {
    let split = Split::doubling(shard.part(), shard.time_micros() + 1).unwrap();
    let upper = split.create[0].0;
    divide(shard, split, &[upper]).await.remove(0)
}

async fn version(shard: &Shard, key: &EntityKey) -> u64 {
    shard.load(vec![key.clone()]).await.unwrap()[key].version
}

async fn install(sender: &Shard, receiver: &Shard) {
    let (mut reader, mut staging) = (sender.snapshot().await.unwrap(), receiver.stage().await.unwrap());
    while let Some(chunk) = reader.next_chunk().await.unwrap() {
        staging.add(chunk).await.unwrap();
    }
    receiver.install(staging).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn halves_continue_the_log_with_hashes_of_their_own() {
    let (node, low, high) = (Node::new().await, key_in(part(0, 2)), key_in(part(1, 2)));
    let lower = node.open(0);
    apply(&lower, Batch::of_incarnation(TERM, 2)).await;
    run(&lower, [increment(&low, 0, 10), increment(&high, 0, 11)]).await;
    let (parent, mut parts) = (head(&lower), lower.watch_part());
    let upper = double(&lower).await;

    assert!(parts.has_changed().unwrap());
    assert_eq!((*parts.borrow_and_update(), upper.part()), (part(0, 2), part(1, 2)));
    assert!(lower.holds(&low) && lower.has_lost(&high) && upper.holds(&high) && upper.has_lost(&low));
    let heads = [head(&lower), head(&upper)];
    for half in &heads {
        assert_eq!((half.applied, half.incarnation), (Some(LogId { term: TERM, index: 3 }), 2));
        assert_eq!(half.shard_time_micros, 12);
        assert_ne!(half.content_hash, parent.content_hash);
    }
    assert_ne!(heads[0].content_hash, heads[1].content_hash);
    assert_eq!(heads.each_ref().map(|head| &head.membership.bytes[..]), [b"", &b"founders"[..]]);
    assert_eq!(run(&upper, [increment(&high, 1, 13)]).await, [Verdict::Applied]);

    // No checkpoint has followed the split.
    let node = node.killed().await;
    let (lower, upper) = (node.open(0), node.open(1));
    assert_eq!([head(&lower), head(&upper)], heads);
    assert_eq!((version(&lower, &low).await, version(&upper, &high).await), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_split_of_another_term_or_part_is_dropped() {
    let node = Node::new().await;
    let lower = node.open(0);
    run(&lower, [increment(&key_in(part(1, 2)), 0, 10)]).await;
    let of = |term, part| Arc::new(Batch::of_split(term, Split::doubling(part, 99).unwrap()));
    let assert_dropped = async |batch: Arc<Batch>| {
        let (before, log_id) = (head(&lower), next(&lower));
        assert_eq!(lower.split_by(log_id, &batch), None);
        let kept = [1, 2].map(|id| (ShardId(id), Membership::default())).into();
        assert!(lower.apply_split(log_id, &batch, kept).await.unwrap().1.is_empty());
        assert_eq!(head(&lower), ShardHead { applied: Some(log_id), ..before });
    };
    assert_dropped(of(TERM - 1, part(0, 1))).await;
    assert_dropped(of(TERM, part(0, 2))).await;
    assert_eq!(lower.split_by(next(&lower), &of(TERM, part(0, 1))), Some(vec![part(1, 2)]));
    double(&lower).await;
    assert_dropped(of(TERM, part(0, 1))).await;
    assert_dropped(of(TERM, part(1, 2))).await;
}

#[tokio::test(start_paused = true)]
async fn no_record_of_a_foreign_entity_is_applied() {
    let (node, low, high) = (Node::new().await, key_in(part(0, 2)), key_in(part(1, 2)));
    let lower = node.open(0);
    run(&lower, [increment(&low, 0, 10), increment(&high, 0, 11)]).await;
    lower.load(vec![low.clone(), high.clone()]).await.unwrap();
    let upper = double(&lower).await;
    // The lower half still has both entities in memory, at these versions.
    let both = [increment(&low, 1, 20), increment(&high, 1, 21)];
    assert_eq!(run(&lower, both.clone()).await, [Verdict::Applied, Verdict::WrongShard]);
    assert_eq!(version(&node.open(1), &high).await, 1);
    assert_eq!(run(&upper, both).await, [Verdict::WrongShard, Verdict::Applied]);
    assert_eq!(version(&upper, &high).await, 2);
    assert_eq!((warming::busiest(&lower, 9), warming::busiest(&upper, 9)), (vec![low], vec![high]));
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_founds_nothing_reaches_the_same_lower_half() {
    let (voter, learner, high) = (Node::new().await, Node::new().await, key_in(part(1, 2)));
    let (lower, alone) = (voter.open(0), learner.open(0));
    for shard in [&lower, &alone] {
        run(shard, [increment(&high, 0, 10)]).await;
    }
    double(&lower).await;
    apply(&alone, Batch::of_split(TERM, Split::doubling(part(0, 1), 11).unwrap())).await;
    assert_eq!((alone.part(), head(&alone).content_hash), (lower.part(), head(&lower).content_hash));
    assert_eq!((learner.store.shards(), voter.store.shards()), (vec![ShardId(0)], vec![ShardId(0), ShardId(1)]));
}

#[tokio::test(start_paused = true)]
async fn several_doublings_create_only_the_named_and_kept_shards() {
    let node = Node::new().await;
    let (lower, keys) = (node.open(0), Part::all(1, 8).map(key_in).collect::<Vec<_>>());
    run(&lower, keys.iter().zip(1..).map(|(key, time)| increment(key, 0, time))).await;
    let split = Split { time_micros: 5, part: part(0, 1), count: 8, create: [2, 5, 7].map(ShardId).into() };
    let uppers = divide(&lower, split, &[1, 5, 7]).await;
    assert_eq!(node.store.shards(), [0, 5, 7].map(ShardId));
    for (half, id) in [&lower].into_iter().chain(&uppers).zip([0, 5, 7]) {
        assert_eq!((half.part(), half.time_micros()), (part(id, 8), 8), "time never goes back");
        let verdicts = run(half, keys.iter().zip(11..).map(|(key, time)| increment(key, 1, time))).await;
        let expected = (0..8).map(|of| if of == id { Verdict::Applied } else { Verdict::WrongShard });
        assert_eq!(verdicts, expected.collect::<Vec<_>>(), "shard {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_from_after_a_split_brings_its_part() {
    let (node, behind, high) = (Node::new().await, Node::new().await, key_in(part(1, 2)));
    let (lower, lagging, blank) = (node.open(0), behind.open(0), behind.open(1));
    for shard in [&lower, &lagging] {
        run(shard, [increment(&high, 0, 10)]).await;
    }
    let upper = double(&lower).await;
    double(&upper).await;
    assert_eq!((lagging.part(), blank.part()), (part(0, 1), part(1, 2)));
    install(&lower, &lagging).await;
    install(&upper, &blank).await;
    assert_eq!((*lagging.watch_part().borrow(), blank.part()), (part(0, 2), part(1, 4)));
    assert_eq!(run(&lagging, [increment(&high, 1, 20)]).await, [Verdict::WrongShard]);
}

/// Keys 0 are in memory, 1 and 2 in closed segments, and 3 in an open one. A gap of 1,000 seconds has extended all but the last.
async fn remember_keys(shard: &Shard, keys: &[EntityKey]) {
    let records = |number, time: u64| keys.iter().map(|key| record(key, number, time * SECOND)).collect();
    apply(shard, Batch::with_keys(TERM, Keys::InMemory, None, records(0, 1))).await;
    run(shard, records(1, 2)).await;
    run(shard, records(2, 20)).await;
    let gap = Gap { from_micros: 40 * SECOND, to_micros: 1040 * SECOND };
    apply(shard, Batch::with_keys(TERM, Keys::OnDisk, Some(gap), records(3, 1040))).await;
}

async fn assert_remembers(shard: &Shard, key: &EntityKey, case: &str) {
    let retries = (0..4).map(|number| record(key, number, 1100 * SECOND));
    assert_eq!(run(shard, retries).await, [Verdict::KnownKey; 4], "{}, {case}", shard.part());
}

#[tokio::test(start_paused = true)]
async fn keys_survive_two_doublings_a_restart_and_a_move() {
    for is_prepared in [false, true] {
        let node = Node::new().await;
        let (first, keys) = (node.open(0), Part::all(1, 4).map(key_in).collect::<Vec<_>>());
        remember_keys(&first, &keys).await;
        let mut shards = vec![first];
        for at in [0, 0, 1] {
            if is_prepared {
                prepare(&shards[at], shards[at].part(), false).await.unwrap();
            }
            let upper = double(&shards[at]).await;
            shards.push(upper);
        }
        for (shard, key) in shards.iter().zip(&keys) {
            assert_eq!(run(shard, [record(key, 9, 1099 * SECOND)]).await, [Verdict::Applied]);
            assert_remembers(shard, key, "as inherited").await;
        }
        node.store.checkpoint().await.unwrap();
        let (node, other) = (node.killed().await, Node::new().await);
        for (id, key) in (0..).zip(&keys) {
            let (shard, moved) = (node.open(id), other.open(id));
            assert_remembers(&shard, key, "after a restart").await;
            install(&shard, &moved).await;
            assert_remembers(&moved, key, "after a move").await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn keys_that_expire_in_one_half_stay_in_the_other() {
    for ahead in [0, 1] {
        let (node, keys) = (Node::new().await, [key_in(part(0, 2)), key_in(part(1, 2))]);
        let lower = node.open(0);
        remember_keys(&lower, &keys).await;
        let halves = [lower.clone(), double(&lower).await];
        // Both halves open a segment with the same number.
        for (half, key) in halves.iter().zip(&keys) {
            run(half, [record(key, 4, 1060 * SECOND)]).await;
        }
        run(&halves[ahead], [record(&keys[ahead], 5, 5000 * SECOND)]).await;
        let again = (0..5).map(|number| record(&keys[ahead], number, 5001 * SECOND));
        assert_eq!(run(&halves[ahead], again).await, [Verdict::Applied; 5]);
        node.store.checkpoint().await.unwrap();
        // The store clears expired keys in the background.
        Seams::simulated(1).spawner.sleep(std::time::Duration::from_secs(60)).await;
        let (behind, key) = (&halves[1 - ahead], &keys[1 - ahead]);
        assert_remembers(behind, key, "after the other half's expiry").await;
        assert_eq!(run(behind, [record(key, 4, 1100 * SECOND)]).await, [Verdict::KnownKey]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_erasure_blanks_inherited_replies_of_its_entity_only() {
    let (node, low, high) = (Node::new().await, key_in(part(0, 2)), key_in(part(1, 2)));
    let lower = node.open(0);
    run(&lower, [increment(&low, 0, 10), increment(&high, 0, 11)]).await;
    let upper = double(&lower).await;
    run(&upper, [Record { events: vec![EventBody::erasure()].into(), ..increment(&high, 1, 20) }]).await;
    let reply = async |shard: &Shard, key, number| {
        let scope = record(key, number, 0).request.scope;
        let lookup = shard.machine().window.segments.lookup([(key, scope)].into_iter(), 20);
        shard.keys(lookup).await.unwrap()[&scope].outcome.reply.clone()
    };
    for _ in ["in memory", "in the file"] {
        assert_eq!(reply(&lower, &low, 10).await, r#""secret""#);
        assert_ne!(reply(&upper, &high, 11).await, r#""secret""#);
        node.store.checkpoint().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn preparing_is_refused_with_a_reason() {
    // There is room for 100 keys in memory, and a split may fill three quarters of it.
    let (node, key) = (Node::on(SimulatedDisk::new(), 10_000).await, key_in(part(0, 1)));
    let shard = node.open(0);
    apply(&shard, Batch::new(TERM, (0..38).map(|number| record(&key, number, 1 + number)).collect())).await;
    let refusal = async |part, disk_is_low| prepare(&shard, part, disk_is_low).await.unwrap_err();
    assert!(matches!(refusal(part(0, 2), false).await, Refusal::OtherPart(found) if found == part(0, 1)));
    assert!(matches!(refusal(part(0, 1), true).await, Refusal::Disk));
    assert!(matches!(refusal(part(0, 1), false).await, Refusal::Keys(38)));
    // The first key expires.
    run(&shard, [record(&key, 99, LIFETIME + 1)]).await;
    prepare(&shard, part(0, 1), false).await.unwrap();
}

/// Three full segments and an open one. A busy entity gives the lower half three quarters of each.
#[tokio::test(start_paused = true)]
async fn halves_count_only_their_own_keys() {
    const KEYS: u64 = 20_000;
    let (node, low, high) = (Node::new().await, key_in(part(0, 2)), key_in(part(1, 2)));
    let is_high = |number: &u64| number.is_multiple_of(4);
    let keyed = |number: u64| record(if is_high(&number) { &high } else { &low }, number, SECOND + number);
    let lower = node.open(0);
    for first in (0..KEYS).step_by(1000) {
        run(&lower, (first..first + 1000).map(keyed)).await;
    }
    assert!(!recount_keys(&lower).await.unwrap(), "a founding shard has inherited nothing");
    let whole = lower.machine().window.segments.bytes().closed;
    let upper = double(&lower).await;
    for half in [&lower, &upper] {
        while recount_keys(half).await.unwrap() {}
    }
    node.store.checkpoint().await.unwrap();
    let (restarted, other) = (node.killed().await, Node::new().await);
    let installed = other.open(1);
    install(&upper, &installed).await;

    assert_eq!(lower.machine().window.len(), 15_000);
    assert_eq!(node.residency.key_figures().keys, 20_000);
    for upper in [upper, restarted.open(1), installed] {
        assert!(!recount_keys(&upper).await.unwrap(), "nothing is read again");
        let filters = upper.machine().window.segments.bytes();
        assert_eq!((upper.machine().window.len(), filters.closed, filters.lacking), (5000, whole / 4, 0));
        let retries = run(&upper, (0..KEYS).filter(is_high).step_by(3).map(keyed)).await;
        assert!(retries.iter().all(|verdict| *verdict == Verdict::KnownKey));
        run(&upper, [record(&high, KEYS, 2 * SECOND)]).await;
        run(&upper, [record(&high, KEYS + 1, 20 * SECOND)]).await;
        assert!(!recount_keys(&upper).await.unwrap(), "new segments have only its own keys");
        assert_eq!(upper.machine().window.len(), 5002);
    }
}
