//! The document, the requests of the previous release, and the collector.

use parking_lot::Mutex;
use serde_json::json;

use super::previous_release::Question;
use super::*;
use crate::ids::{NodeId, ShardId};
use crate::part::SHARDS_MAX;
use crate::progress::{Unit, Work};
use crate::protocol::message::Request;
use crate::views::cluster_view::tests::{replica, report};
use crate::views::finding::Code;
use crate::views::report::{HashMark, Placement};

fn status(node: u64) -> Status {
    let (committed, supported) = (ClusterVersion::FLOOR, ClusterVersion::NEWEST);
    let splits = SplitReport { founded: 1, planned: 2, parts: vec![], waiting: vec![], policy: None };
    Status {
        report: Some(report(node, vec![replica(u16::MAX, node <= 2, node, 9)])),
        findings: vec![Code::DiskFull.finding("its disk is nearly full")],
        version: Some(VersionReport { committed, supported, older_gateways: vec![] }),
        splits: Some(splits),
        progress: vec![Work::Index.count(Unit::Entities, 64, None).progress()],
        balance: Some(BalanceView { paused: Some(format!("node {node} says so")), ..BalanceView::default() }),
        regions: Some(RegionReport { node: NodeId(node), plan_epoch: 1, replicas: 3, planned: vec![], sites: vec![] }),
        machines: Some(MachineReport::default()),
        capacity: None,
        cursors: None,
    }
}

#[test]
fn a_document_may_gain_and_lack_fields() {
    let whole = status(1);
    assert_eq!(Status::decode(&whole.clone().encode().unwrap()), Some(whole.clone()));

    let mut finding = serde_json::to_value(&whole.findings[0]).unwrap();
    finding["since"] = json!(7);
    let document = json!({"findings": [finding], "temperature": {"celsius": [40, 41]}}).to_string();
    let answer = peer::encode(&(document, Vec::<ReplicaReport>::new())).unwrap();
    assert_eq!(Status::decode(&answer), Some(Status { findings: whole.findings, ..Status::default() }));
}

#[test]
fn the_most_shards_fit_into_a_frame() {
    let nodes = vec![NodeId(u64::MAX); 3];
    let largest = |shard| ReplicaReport {
        shard: ShardId(shard),
        voters: nodes.clone(),
        content_hash: u128::MAX,
        marks: vec![HashMark { index: 1 << 30, content_hash: u128::MAX }; 2],
        planned: Some(Placement { owner: nodes[0], replicas: nodes.clone() }),
        ..replica(0, true, 1000, 1 << 30)
    };
    let whole = Status { report: Some(report(1, (0..SHARDS_MAX).map(largest).collect())), ..status(1) };
    assert!(whole.encode().unwrap().len() < peer::client::Config::default().frame_bytes_max);
}

#[tokio::test]
async fn both_versions_tell_the_same() {
    let (told, parts) = (status(1), Parts::WHOLE_REPORT | Parts::LOCATIONS | Parts::HEALTH);
    let requests = Mutex::new(0);
    let call = |payload: Bytes| {
        *requests.lock() += 1;
        let answer = match (Question::of(Role::Gateway, &payload), peer::decode(&payload)) {
            (Some(question), _) => question.answer(Role::Gateway, &told),
            (None, Ok(Request::Version)) => {
                peer::encode(&crate::protocol::message::Response::Version(told.version.clone().unwrap())).ok()
            }
            (None, request) => {
                assert_eq!(request, Ok(Request::Status(parts)));
                told.clone().encode()
            }
        };
        std::future::ready(Ok(answer.unwrap()))
    };

    for (version, expected) in [(None, 8), (Some(ClusterVersion::FLOOR), 8), (Some(ClusterVersion::NEWEST), 1)] {
        assert_eq!(ask(Role::Gateway, version, parts, &call).await.unwrap(), told);
        assert_eq!(std::mem::take(&mut *requests.lock()), expected);
    }
}

/// A node that notes what it is asked for. Without an id, it does not answer.
struct Twin {
    address: String,
    node: Option<u64>,
    asked: Mutex<Vec<Parts>>,
}

impl Source for Twin {
    fn address(&self) -> &str {
        &self.address
    }

    async fn status(&self, parts: Parts) -> Status {
        self.asked.lock().push(parts);
        let Some(whole) = self.node.map(status) else {
            return Status { findings: vec![Code::PeerRefused.finding("refused")], ..Status::default() };
        };
        match parts.contains(Parts::WHOLE_REPORT) {
            true => whole,
            false => Status { report: whole.report.map(NodeReport::brief), regions: None, machines: None, ..whole },
        }
    }
}

fn twins(nodes: &[Option<u64>]) -> Vec<Twin> {
    let twin = |(place, node)| Twin { address: format!("seed{place}:1"), node, asked: Mutex::default() };
    nodes.iter().copied().enumerate().map(twin).collect()
}

#[tokio::test]
async fn a_small_cluster_takes_one_round() {
    let sources = twins(&[Some(1), Some(2), None]);
    let Collected { gathered, names_members } = collect(&sources).await;
    assert!(names_members && sources.iter().all(|source| source.asked.lock().len() == 1));
    assert_eq!(gathered.silent, ["seed2:1"]);

    let places: Vec<_> = gathered.findings.iter().map(|finding| finding.node.as_deref().unwrap()).collect();
    assert_eq!(places, ["n1:1", "n2:1", "seed2:1"]);
    assert_eq!(gathered.balance, status(2).balance, "the planner with the higher term counts");
}

#[tokio::test]
async fn only_witnesses_tell_of_other_nodes() {
    let sources = twins(&[None, Some(1), Some(1), Some(2), Some(3), Some(4)]);
    let Collected { gathered, names_members } = collect(&sources).await;
    let rounds: Vec<usize> = sources.iter().map(|source| source.asked.lock().len()).collect();
    assert_eq!((rounds.iter().filter(|rounds| **rounds == 2).count(), rounds[0], rounds[2]), (3, 1, 1));

    assert!(names_members);
    assert_eq!(gathered.reports.iter().filter(|report| !report.members.is_empty()).count(), 3);
    assert_eq!((gathered.regions.len(), gathered.machines.len()), (3, 3));
    assert_eq!((gathered.versions.len(), gathered.progress.len()), (4, 4), "a node at two addresses counts once");
    assert!(!collect(&twins(&[None; 4])).await.names_members);
}
