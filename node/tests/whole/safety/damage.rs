//! Nodes start on damaged files. Damage that a running node finds ends its process, so the simulation and
//! `loadtests/chaos/damage` test that.

use std::sync::Arc;
use std::time::Duration;

use berth_node::config::Config;
use berth_node::disk::{Damage, Disk, SimulatedDisk};
use berth_node::kept;
use berth_node::store::{self, Store};
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::key::EntityKey;
use berth_shared::process::config::ByteSize;
use serde_json::json;

use super::cluster::{Cluster, IDS, SHARDS};
use crate::support::Call;

const DOCUMENTS: usize = 48;
const STORE: &str = "store.redb";

/// A cluster whose journals no longer have the first documents.
async fn filled(size: usize) -> Cluster {
    filled_with(size, |config| config.journal.live_size = ByteSize(1 << 20)).await
}

async fn filled_with(size: usize, configure: impl Fn(&mut Config)) -> Cluster {
    fill(Cluster::start(size, configure).await).await
}

async fn fill(cluster: Cluster) -> Cluster {
    for id in (0..DOCUMENTS).map(|number| number.to_string()) {
        let body = format!(r#"{{"value":"document {id}.{}"}}"#, "x".repeat(60_000));
        let put = Call::new("document", &id, "put", &body, &id);
        cluster.until("a document is written", async || cluster.execute(&put).await.is_ok()).await;
        cluster.seams.spawner.sleep(Duration::from_millis(100)).await;
    }
    cluster
}

fn documents_of(shard: u16) -> Vec<EntityKey> {
    let keys = (0..DOCUMENTS).map(|number| EntityKey::new("document", &number.to_string()).unwrap());
    let mut keys: Vec<_> = keys.filter(|key| key.shard(SHARDS) == ShardId(shard)).collect();
    keys.sort();
    keys
}

fn content(disk: &SimulatedDisk, name: &str) -> Vec<u8> {
    let mut bytes = vec![0; disk.file_bytes(name)];
    disk.open_plain(name).unwrap().unwrap().read_at(0, &mut bytes).unwrap();
    bytes
}

fn places(disk: &SimulatedDisk, name: &str, text: &str) -> Vec<usize> {
    let ascii: Vec<u8> = content(disk, name).iter().map(|byte| byte & 0x7f).collect();
    str::from_utf8(&ascii).unwrap().match_indices(text).map(|(place, _)| place).collect()
}

/// Flips a bit in a document of a stopped node, and lets its store find that.
async fn damage_store(cluster: &Cluster, place: usize, shard: u16) {
    let (disk, key) = (&cluster.machines[place].disk, &documents_of(shard)[4]);
    for at in places(disk, STORE, &format!("document {}.", key.id())) {
        disk.flip_bit(STORE, at * 8);
    }
    let config = store::Config { fatal: Arc::new(|_| {}), ..store::Config::default() };
    let store = Store::open(disk, Arc::new(|| Box::pin(async { Ok(()) })), config, cluster.seams.clone()).await;
    assert!(store.and_then(|store| store.events(ShardId(shard), key, 0, 1, usize::MAX)).unwrap_err().is_damage());
}

/// Zeroes a stopped node's journal from the first page with this text on.
fn zero_journal_from(disk: &SimulatedDisk, text: &str) {
    let logs = disk.names().unwrap().into_iter().filter(|name| name.starts_with("log."));
    let found: Vec<_> = logs.filter_map(|name| Some((*places(disk, &name, text).first()?, name))).collect();
    assert!(!found.is_empty());
    for (at, name) in found {
        disk.damage(&name, &Damage::Zeros(at..usize::MAX));
    }
}

async fn assert_served(cluster: &Cluster, shards: &[u16]) {
    for key in shards.iter().copied().flat_map(documents_of) {
        assert_eq!(cluster.event_times("document", key.id()).await.len(), 1, "{key:?}");
    }
}

async fn until_repaired(cluster: &Cluster) {
    let keeps_nothing = || cluster.machines.iter().all(|machine| kept::files(&machine.disk).unwrap().is_empty());
    let is_whole = |node: &berth_node::app::Handle| {
        let replicas = node.report().map_or_default(|report| report.replicas);
        let whole = replicas.iter().filter(|replica| replica.voters.len() == cluster.machines.len());
        node.is_ready() && whole.count() == usize::from(SHARDS) + 1
    };
    cluster.until("all replicas are back", async || cluster.running().all(is_whole) && keeps_nothing()).await;
    cluster.pass(1).await;
}

async fn until_fault(cluster: &Cluster, place: usize, text: &str) {
    cluster.until(text, async || cluster.node(place).disk_faults().iter().any(|fault| fault.contains(text))).await;
}

pub(super) async fn recover_all(cluster: &Cluster, place: usize) {
    let lost = cluster.admin(place, "GET", "/v1/recovery", "").await;
    for shard in lost["shards"].as_array().unwrap().iter().filter(|shard| shard["confirm"].is_string()) {
        let path = format!("/v1/recovery/{}", shard["shard"].as_str().unwrap());
        let body = json!({ "confirm": shard["confirm"] }).to_string();
        assert_eq!(cluster.ask_node(place, "POST", &path, &body).await.status, 200, "{shard}");
    }
}

#[tokio::test(start_paused = true)]
async fn damage_on_every_node_loses_nothing() {
    for shards in [&[0, 1, 2][..], &[1, 1]] {
        let mut cluster = filled(3).await;
        cluster.pass(1).await;
        cluster.shutdown().await;
        for (place, shard) in shards.iter().enumerate() {
            damage_store(&cluster, place, *shard).await;
        }
        cluster.launch().await;
        until_repaired(&cluster).await;
        assert!(cluster.running().all(|node| node.disk_faults().is_empty()));
        assert_served(&cluster, &[0, 1, 2]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_shard_without_a_sound_copy_keeps_its_files() {
    for size in [1, 3] {
        let mut cluster = filled(size).await;
        cluster.shutdown().await;
        for place in 0..size {
            damage_store(&cluster, place, 1).await;
        }
        let damaged = content(&cluster.machines[0].disk, STORE);
        for _ in 0..2 {
            cluster.launch().await;
            until_fault(&cluster, 0, "no sound majority has shard 1. ").await;
            assert_served(&cluster, &[0, 2]).await;
            assert_eq!(cluster.admin(0, "GET", "/v1/recovery", "").await["damaged"], json!(["1"]));
            cluster.shutdown().await;
        }
        assert!(content(&cluster.machines[0].disk, "damaged.1.store.redb") == damaged);
    }
}

#[tokio::test(start_paused = true)]
async fn a_kept_store_that_is_readable_again_is_used() {
    let mut cluster = filled(1).await;
    cluster.shutdown().await;
    let disk = cluster.machines[0].disk.clone();
    let flipped = places(&disk, STORE, &format!("document {}.", documents_of(1)[4].id()));
    damage_store(&cluster, 0, 1).await;
    cluster.launch().await;
    until_fault(&cluster, 0, "no sound majority has shard 1. ").await;
    cluster.shutdown().await;
    flipped.iter().for_each(|at| disk.flip_bit("damaged.1.store.redb", at * 8));
    cluster.launch().await;
    until_repaired(&cluster).await;
    assert_served(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_that_does_not_fit_comes_from_other_nodes() {
    let mut cluster = filled(3).await;
    cluster.stop(0).await;
    damage_store(&cluster, 0, 1).await;
    let disk = cluster.machines[0].disk.clone();
    disk.set_free(Some(1 << 20));
    cluster.run(0).await.unwrap();
    until_fault(&cluster, 0, "rebuilding its replica of shard 0, shard 1, shard 2").await;
    cluster.until("the damaged store is deleted", async || kept::files(&disk).unwrap().is_empty()).await;
    disk.set_free(None);
    until_repaired(&cluster).await;
    assert_served(&cluster, &[0, 1, 2]).await;
}

/// A cluster with a small reserve, whose journals have all documents. Node 0 is stopped.
async fn with_stopped_node(size: usize) -> Cluster {
    let mut cluster = filled_with(size, |config| config.store.reserve = ByteSize(256 << 10)).await;
    cluster.stop(0).await;
    cluster
}

fn leave_free(disk: &SimulatedDisk, bytes: u64) {
    disk.make_sparse();
    disk.set_capacity(Some(disk.used_bytes() + bytes));
}

#[tokio::test(start_paused = true)]
async fn a_nearly_full_disk_heals_from_other_nodes() {
    let mut cluster = Cluster::stopped(3, Duration::ZERO, |config| config.store.reserve = ByteSize(256 << 10));
    // As on a real disk, a segment must hold a batch. Otherwise the journal enlarges its free segments instead of filling them.
    cluster.machines[0].disk = SimulatedDisk::with_segments(512 << 10);
    cluster.launch().await;
    cluster.ready().await;
    let mut cluster = fill(cluster).await;
    cluster.stop(0).await;
    damage_store(&cluster, 0, 1).await;
    let disk = cluster.machines[0].disk.clone();
    leave_free(&disk, 2 << 20);
    cluster.run(0).await.unwrap();
    cluster.pass(3).await;
    until_repaired(&cluster).await;
    cluster.pass(70).await;
    assert!(!disk.has_run_full());
    cluster.stop(1).await;
    assert_served(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_without_room_asks_for_room() {
    let mut cluster = with_stopped_node(1).await;
    damage_store(&cluster, 0, 1).await;
    let disk = cluster.machines[0].disk.clone();
    leave_free(&disk, 2 << 20);
    cluster.run(0).await.unwrap();
    until_fault(&cluster, 0, "has no room to repair shard 0, shard 1, shard 2. Enlarge the disk").await;
    assert!(!disk.has_run_full() && cluster.node(0).disk_faults().iter().all(|fault| !fault.contains("restore")));
    cluster.stop(0).await;
    disk.set_capacity(None);
    cluster.run(0).await.unwrap();
    until_repaired(&cluster).await;
    assert_served(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn replicas_without_room_keep_their_logs() {
    let mut cluster = with_stopped_node(3).await;
    cluster.shutdown().await;
    for place in 0..3 {
        damage_store(&cluster, place, 1).await;
        leave_free(&cluster.machines[place].disk, 2 << 20);
    }
    cluster.launch().await;
    cluster.pass(20).await;
    until_fault(&cluster, 0, "has no room to repair shard 0, shard 1, shard 2").await;
    cluster.shutdown().await;
    cluster.machines.iter().for_each(|machine| machine.disk.set_capacity(None));
    cluster.launch().await;
    until_repaired(&cluster).await;
    assert_served(&cluster, &[0, 1, 2]).await;
}

#[tokio::test(start_paused = true)]
async fn a_repair_waits_for_its_first_megabyte() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.add("a", "k").await.unwrap();
    cluster.stop(0).await;
    let disk = cluster.machines[0].disk.clone();
    disk.remove("log.0").unwrap();
    leave_free(&disk, 20_000);
    cluster.run(0).await.unwrap();
    cluster.pass(10).await;
    assert!(!disk.has_run_full() && !cluster.node(0).is_ready());
    disk.set_capacity(None);
    until_repaired(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_store_of_another_cluster_is_refused() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.stop(0).await;
    let (disk, other) = (cluster.machines[0].disk.clone(), SimulatedDisk::new());
    let config = store::Config { cluster: Some(ClusterId(7)), ..store::Config::default() };
    let store = Store::open(&other, Arc::new(|| Box::pin(async { Ok(()) })), config, cluster.seams.clone()).await;
    store.unwrap().close().await.unwrap();
    for name in [STORE, "damaged.1.store.redb"] {
        disk.create_plain(name, &content(&other, STORE)).unwrap();
        cluster.run(0).await.unwrap();
        cluster.pass(3).await;
        let error = cluster.machines[0].node.take().unwrap().shutdown().await.unwrap_err().to_string();
        assert!(error.contains("its file belongs to cluster"), "{error}");
        assert!(cluster.running().all(berth_node::app::Handle::is_ready));
        disk.remove(name).unwrap();
    }
    cluster.run(0).await.unwrap();
    until_repaired(&cluster).await;
}

/// Returns a cluster in which node 0 has lost the end of its journal, node 1 has the writes and is stopped, and node 2 has missed them.
async fn with_zeroed_end() -> Cluster {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.stop(2).await;
    cluster.add("early", "k").await.unwrap();
    cluster.pass(8).await;
    cluster.add("acknowledged", "k").await.unwrap();
    cluster.pass(2).await;
    let killed = cluster.machines[0].disk.process_killed();
    cluster.shutdown().await;
    zero_journal_from(&killed, "acknowledged");
    cluster.machines[0].disk = killed;
    cluster.run(0).await.unwrap();
    cluster.run(2).await.unwrap();
    cluster.pass(10).await;
    assert!(cluster.running().all(|node| node.owned().is_empty()), "a lagging node was elected");
    until_fault(&cluster, 0, "no sound majority").await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_journal_with_a_zeroed_end_never_votes() {
    let mut cluster = with_zeroed_end().await;
    cluster.run(1).await.unwrap();
    until_repaired(&cluster).await;
    assert_eq!(cluster.add("acknowledged", "other").await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_recovery_continues_beside_a_lost_journal() {
    let cluster = with_zeroed_end().await;
    recover_all(&cluster, 0).await;
    recover_all(&cluster, 2).await;
    assert_eq!(cluster.add("early", "other").await, Ok(2));
    for id in IDS {
        cluster.add(id, "k").await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_without_its_journal_waits_for_a_recovery() {
    let mut cluster = Cluster::start(1, |_| {}).await;
    cluster.add("a", "k").await.unwrap();
    cluster.shutdown().await;
    cluster.machines[0].disk.remove("log.0").unwrap();
    cluster.launch().await;
    cluster.pass(5).await;
    until_fault(&cluster, 0, "berth recover --url").await;
    assert!(cluster.node(0).owned().is_empty());
    recover_all(&cluster, 0).await;
    until_repaired(&cluster).await;
    assert_eq!(cluster.add("a", "other").await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_recovery_keeps_the_readable_entries_of_a_damaged_journal() {
    let mut cluster = Cluster::start(1, |_| {}).await;
    cluster.add("checkpointed", "k").await.unwrap();
    cluster.add("a", "first").await.unwrap();
    cluster.shutdown().await;
    cluster.launch().await;
    assert_eq!(cluster.add("a", "unstored").await, Ok(2));
    let killed = cluster.machines[0].disk.process_killed();
    cluster.shutdown().await;
    assert!(places(&killed, STORE, "unstored").is_empty());
    killed.flip_bit("log.0", places(&killed, "log.0", "checkpointed")[0] * 8);
    cluster.machines[0].disk = killed;
    cluster.launch().await;
    until_fault(&cluster, 0, "berth recover --url").await;
    recover_all(&cluster, 0).await;
    until_repaired(&cluster).await;
    assert_eq!(cluster.add("a", "last").await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn missing_files_are_rebuilt_and_the_third_time_asks_for_a_new_disk() {
    let mut cluster = Cluster::start(3, |_| {}).await;
    cluster.machines[0].disk.create_plain("notes.txt", b"an operator's file").unwrap();
    for (version, names) in (1..).zip([&["log.0"][..], &[STORE], &["log.0", STORE]]) {
        assert!(cluster.node(0).disk_faults().is_empty());
        assert_eq!(cluster.add("a", &version.to_string()).await, Ok(version));
        cluster.stop(0).await;
        names.iter().for_each(|name| cluster.machines[0].disk.remove(name).unwrap());
        cluster.run(0).await.unwrap();
        until_repaired(&cluster).await;
    }
    until_fault(&cluster, 0, "Replace its disk").await;
    cluster.pass(10).await;
    assert!(cluster.node(0).owned().is_empty() && cluster.machines[0].disk.holds("notes.txt").unwrap());
    cluster.stop(1).await;
    assert_eq!(cluster.add("a", "last").await, Ok(4), "it still votes");
}
