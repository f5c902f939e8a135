//! One node has a smaller disk than the others.

use std::time::Duration;

use berth_node::config::{Config, IndexConfig};
use berth_node::disk::SimulatedDisk;
use berth_shared::key::EntityKey;
use berth_shared::process::config::ByteSize;
use berth_testkit::http::Answer;

use super::cluster::{Cluster, SHARDS};
use crate::support::{Call, Caller, findings_in, is_settled};

const RESERVE: u64 = 1 << 20;
const DOCUMENT_BYTES: usize = 40_000;
const DOCUMENTS: usize = 240;
const TOTALS: &str = "/v1/totals/document?where=status:eq:new";

fn with_short_logs(config: &mut Config) {
    config.cluster.replace_after.0 = Duration::from_secs(20);
    config.journal.live_size = ByteSize(1 << 20);
    config.store.reserve = ByteSize(RESERVE);
    config.store.cache_size = ByteSize(1 << 20);
}

fn limit(disk: &SimulatedDisk, room_bytes: u64) {
    disk.make_sparse();
    disk.set_capacity(Some(disk.used_bytes() + room_bytes));
}

impl Cluster {
    /// True if every shard has an owner, and three voters that run.
    fn is_repaired(&self) -> bool {
        let runs = |voter| self.running().any(|node| node.node == voter);
        let replicas = self.running().filter_map(berth_node::app::Handle::report).flat_map(|report| report.replicas);
        let whole = replicas.filter(|it| it.owns && it.voters.len() == 3 && it.voters.iter().copied().all(runs));
        whole.count() == usize::from(SHARDS) + 1
    }

    fn is_owned(&self) -> bool {
        self.running().map(|node| node.owned().len()).sum::<usize>() >= usize::from(SHARDS)
    }

    async fn says(&self, place: usize, notice: &str) -> bool {
        findings_in(&self.view(place).await).contains(notice)
    }

    /// Writes a document through the gateway, and returns the answer.
    async fn put(&self, id: usize, bytes: usize) -> Answer {
        let body = format!(r#"{{"value":{{"status":"new","text":"{}"}}}}"#, "x".repeat(bytes));
        let headers = [("content-type", "application/json"), ("prefer", "wait=3")];
        self.ask("POST", &format!("/v1/entities/document/{id}/put"), &headers, &body).await
    }

    /// The version of a document, as a read through the gateway finds it, or else the status.
    async fn version(&self, id: usize, consistency: &str) -> Result<u64, u16> {
        let answer = self.get(&format!("/v1/entities/document/{id}?consistency={consistency}")).await;
        if answer.status == 200 { Ok(answer.json()["version"].as_u64().unwrap()) } else { Err(answer.status) }
    }

    /// Reads some of the last documents, which the full node lacks. They are in all shards.
    async fn assert_reads(&self, except: Option<usize>) {
        for id in (DOCUMENTS - 12..DOCUMENTS).filter(|id| Some(*id) != except) {
            for consistency in ["linearizable", "strict"] {
                assert_eq!(self.version(id, consistency).await, Ok(1), "{id}, {consistency}");
            }
            assert_eq!(self.get(&format!("/v1/entities/document/{id}/events")).await.status, 200);
        }
    }

    fn assert_third_keeps_all(&self) {
        assert!(self.is_repaired() && self.node(2).parts().len() == usize::from(SHARDS));
        assert!(!self.machines[2].disk.has_run_full());
    }
}

/// Three nodes, of which the last has been too full to follow for longer than `replace_after`. No write has failed for that.
async fn with_one_full() -> Cluster {
    let cluster = Cluster::start_with_gateway(3, |config| {
        with_short_logs(config);
        let on = vec!["status".to_owned()];
        config.indexes = vec![IndexConfig { kind: "document".to_owned(), on, with: Vec::new() }];
    })
    .await;
    limit(&cluster.machines[2].disk, 8 * RESERVE);
    for id in 0..DOCUMENTS {
        let answer = cluster.put(id, DOCUMENT_BYTES).await;
        assert_eq!(answer.status, 200, "{id}: {}", answer.text());
        cluster.seams.spawner.sleep(Duration::from_millis(50)).await;
    }
    cluster.pass(25).await;
    assert!(cluster.says(2, "store no more writes").await && !cluster.node(2).is_ready());
    cluster.assert_third_keeps_all();
    cluster
}

#[tokio::test(start_paused = true)]
async fn a_full_node_and_another_serve_reads() {
    let mut cluster = with_one_full().await;
    assert_eq!(cluster.findings(0, "erasure-blocked").await, [""; 0]);
    cluster.stop(1).await;
    cluster.pass(5).await;
    cluster.assert_reads(None).await;
    assert_eq!(cluster.get(TOTALS).await.status, 200);
    assert_eq!(cluster.put(0, 1).await.status, 429);
    assert_eq!(cluster.findings(0, "no-room-for-writes").await.len(), 1);

    cluster.machines[2].disk.set_capacity(None);
    cluster.until("it has caught up", async || cluster.node(2).is_ready() && cluster.is_owned()).await;
    for id in 0..12 {
        assert_eq!(cluster.put(id, 1).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_in_doubt_is_neither_shown_nor_hidden() {
    let mut cluster = with_one_full().await;
    let written = (DOCUMENTS - 12..DOCUMENTS).find(|id| cluster.owner_of("document", &id.to_string()) == 0).unwrap();
    let shard_of = |id: usize| EntityKey::new("document", &id.to_string()).unwrap().shard(SHARDS);
    assert!((DOCUMENTS - 12..written).chain(written + 1..DOCUMENTS).any(|id| shard_of(id) == shard_of(written)));

    // The owner has yet to notice the failure. After its restart, it cannot tell whether the other node has stored the write.
    cluster.stop(1).await;
    assert_eq!(cluster.put(written, 1).await.status, 504);
    cluster.stop(0).await;
    cluster.run(0).await.unwrap();
    cluster.pass(8).await;
    assert_eq!(cluster.version(written, "linearizable").await, Err(503));
    assert_eq!(cluster.get(TOTALS).await.status, 503);
    cluster.assert_reads(Some(written)).await;
    assert!(!cluster.node(2).is_ready());

    cluster.run(1).await.unwrap();
    cluster.until("the write is committed", async || cluster.version(written, "linearizable").await == Ok(2)).await;

    // Only a successor relieves the full node of its replicas.
    cluster.assert_third_keeps_all();
    cluster.join().await;
    let has_all = async || cluster.node(3).parts().len() == usize::from(SHARDS) && cluster.node(2).parts().is_empty();
    cluster.until("it has the replicas", has_all).await;
    assert!(cluster.is_repaired());
}

#[tokio::test(start_paused = true)]
async fn a_drain_beside_a_full_node_keeps_its_votes() {
    let mut cluster = with_one_full().await;
    cluster.node(0).drain();
    assert!(!cluster.ends_within(30, cluster.node(0).left()).await);
    cluster.assert_third_keeps_all();
    let advice = cluster.findings(1, "drain-blocked").await;
    assert!(advice.iter().any(|text| text.contains("Enlarge its disk, or start another node")), "{advice:?}");

    cluster.stop(1).await;
    cluster.run(1).await.unwrap();
    cluster.join().await;
    assert!(cluster.ends_within(120, cluster.node(0).left()).await);
    for id in 0..12 {
        assert_eq!(cluster.put(id, 1).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn repairs_go_where_there_is_room() {
    let mut cluster = Cluster::start(4, with_short_logs).await;
    cluster.put_documents(0..DOCUMENTS / 2, DOCUMENT_BYTES).await;
    cluster.join().await;
    cluster.until("it has its files", async || cluster.node(4).report().is_some()).await;
    limit(&cluster.machines[4].disk, 2 * RESERVE);
    cluster.until("it says so", async || cluster.says(4, "no room for more replicas").await).await;
    cluster.stop(0).await;
    cluster.until("the shards are repaired", async || cluster.is_repaired()).await;
    cluster.pass(10).await;
    let epoch = cluster.node(1).plan().unwrap().epoch;
    cluster.pass(60).await;
    assert_eq!(cluster.node(1).plan().unwrap().epoch, epoch, "the plan does not swing");

    cluster.machines[4].disk.set_capacity(None);
    cluster.until("it gets its share", async || cluster.node(4).parts().len() >= 2 && cluster.is_repaired()).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_alone_is_full_follows_an_erasure() {
    let mut cluster = Cluster::start(3, with_short_logs).await;
    limit(&cluster.machines[2].disk, 8 * RESERVE);
    cluster.put_documents(0..DOCUMENTS, DOCUMENT_BYTES).await;
    assert!(!cluster.machines[2].disk.has_run_full());
    assert!(cluster.says(2, "store no more writes").await && !cluster.node(2).is_ready());

    cluster.stop(2).await;
    cluster.run(2).await.unwrap();
    for id in (0..DOCUMENTS).map(|number| number.to_string()) {
        for node in cluster.running().take(2) {
            let caller = Caller::at(&cluster.seams, node.address(), SHARDS);
            caller.erase(&Call::new("document", &id, "", "", "erase")).await.unwrap();
        }
    }
    cluster.pass(25).await;
    cluster.assert_third_keeps_all();
    let nodes: Vec<_> = cluster.running().collect();
    cluster.until("it has caught up", async || is_settled(&nodes, SHARDS) && nodes[2].is_ready()).await;
    assert!(!cluster.machines[2].disk.has_run_full());
}
