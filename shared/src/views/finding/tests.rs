//! Diagnoses of clusters in various states.

use super::*;
use crate::ids::NodeId;
use crate::protocol::peer;
use crate::views::cluster_view::tests::{gathered, replica, report};
use crate::views::cluster_view::{Gathered, MemberView};
use crate::views::report::{Load, Placement};

/// One shard and the system shard have the voters 1 to 3, of which these answer.
fn answering(nodes: &[u64], owner: Option<u64>) -> Gathered {
    let replicas = |node| [0, u16::MAX].map(|shard| replica(shard, owner == Some(node), 1, 5)).to_vec();
    gathered(nodes.iter().map(|node| report(*node, replicas(*node))).collect())
}

fn findings(gathered: &Gathered) -> Vec<Finding> {
    gathered.diagnosed(1).findings.unwrap()
}

fn codes(gathered: &Gathered) -> Vec<String> {
    findings(gathered).into_iter().map(|finding| finding.code).collect()
}

#[test]
fn each_further_silent_node_is_worse() {
    assert_eq!(codes(&answering(&[1, 2, 3], Some(1))), [""; 0]);
    assert_eq!(codes(&answering(&[1, 2], Some(1))), ["node-silent"]);
    assert_eq!(codes(&answering(&[1, 2], None)), ["no-owner", "node-silent"]);
    assert_eq!(codes(&answering(&[1], None)), ["quorum-lost", "node-silent", "node-silent"]);
    assert_eq!(codes(&answering(&[], None)), ["no-cluster"]);
}

#[test]
fn a_seed_without_replicas_costs_nothing() {
    let cluster = Gathered { silent: vec!["gone:1".to_owned()], ..answering(&[1, 2, 3], Some(1)) };
    assert!(matches!(&findings(&cluster)[..], [only] if only.severity == Severity::Info && only.is_at("gone:1")));
}

#[test]
fn voters_are_counted_against_the_setting() {
    for (nodes, is_missing) in [(1, false), (2, true), (3, false)] {
        let mut cluster = answering(&[1, 2, 3], Some(1));
        let owner = &mut cluster.reports[0].replicas[0];
        owner.voters.truncate(nodes);
        owner.planned = Some(Placement { owner: NodeId(1), replicas: owner.voters.clone() });
        let (view, shards) = (cluster.cluster(), cluster.shards(1).shards);
        let found = diagnose(Evidence { cluster: &view, shards: &shards, reported: vec![], replicas: Some(3) });
        assert_eq!(found.iter().any(|finding| finding.is(Code::ReplicasMissing)), is_missing, "{nodes} nodes");
    }
}

#[test]
fn more_nodes_than_replicas_need_zones() {
    let mut view = answering(&[1, 2, 3], Some(1)).cluster();
    let plain = MemberView { load: Some(Load::default()), zone: None, ..view.members[0].clone() };
    for (case, fourth, replicas, warns) in [
        ("no zone", plain.clone(), 3, true),
        ("a replica on each node", plain.clone(), 5, false),
        ("no replication", plain.clone(), 1, false),
        ("a zone", MemberView { zone: Some("a".to_owned()), ..plain.clone() }, 3, false),
        ("a region", MemberView { region: Some("a".to_owned()), ..plain.clone() }, 3, false),
        ("a replaced node", MemberView { answered: false, ..plain.clone() }, 3, false),
    ] {
        view.members = vec![plain.clone(), plain.clone(), plain.clone(), fourth];
        let found = diagnose(Evidence { cluster: &view, shards: &[], reported: vec![], replicas: Some(replicas) });
        assert_eq!(found.iter().any(|finding| finding.is(Code::ZonesMissing)), warns, "{case}");
    }
}

#[test]
fn full_disks_are_critical_in_a_majority() {
    let mut cluster = answering(&[1, 2, 3], Some(1));
    cluster.findings.push(Code::DiskFull.finding("").at("n2:1"));
    assert_eq!(codes(&cluster), ["disk-full"]);
    cluster.findings.push(Code::DiskFull.finding("").at("n3:1"));
    assert_eq!(codes(&cluster), ["no-room-for-writes", "disk-full", "disk-full"]);
}

#[test]
fn a_difference_is_the_same_whoever_reports_it() {
    let reported_by = |nodes: &[&str]| Gathered {
        findings: nodes.iter().map(|node| Code::ReplicasDiffer.finding("").with_shards(vec![0]).at(node)).collect(),
        ..answering(&[1, 2, 3], Some(1))
    };
    assert_eq!(codes(&reported_by(&["n1:1"])), ["replicas-differ"]);
    assert_eq!(findings(&reported_by(&["n1:1"])), findings(&reported_by(&["n2:1", "n3:1"])));
    assert_eq!(reported_by(&["n2:1"]).hashes(1).shards[0].agree, Some(false));
}

#[test]
fn notices_of_older_releases_keep_their_words() {
    for (notice, code) in [
        ("it reaches no quorum for 4 of its replicas; its admin port is http://n0:7490", Code::NodeCutOff),
        ("2 messages are parked: see /v1/agenda on its admin port", Code::MessagesParked),
        ("its disk is nearly full: 3 MB are free", Code::DiskFull),
        ("something else", Code::Notice),
    ] {
        let finding = Finding::of_notice(notice);
        assert!(finding.is(code), "{notice}");
        assert_eq!(finding.notice().unwrap(), notice);
    }
}

/// Stored sample, with a code that this release does not know.
#[test]
fn a_finding_keeps_its_encoding() {
    let sample = [1, b'c', 1, 1, 1, b'n', 1, 7, 1, b't', 1, b'r', 0];
    let finding =
        Finding { code: "c".into(), runbook: "r".into(), ..Code::DiskFull.finding("t").at("n").with_shards(vec![7]) };
    assert_eq!(peer::decode::<Finding>(&sample).unwrap(), finding);
    assert_eq!(peer::encode(&finding).unwrap(), &sample[..]);
}
