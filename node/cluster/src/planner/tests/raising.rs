//! The policy for raising the number of replicas.

use std::collections::BTreeSet;

use berth_shared::ids::ShardId;
use berth_shared::seam::BootInstant;
use berth_shared::views::report::NodeState;

use super::cluster::Cluster;
use crate::plan::{Candidate, Full};
use crate::planner::decide::Seen;
use crate::planner::raising::{due, obstacle};

/// A cluster with three replicas, whose nodes all have this setting.
fn asking(nodes: u64, replicas: u16) -> Cluster {
    let mut cluster = Cluster::of(nodes);
    (0..cluster.members.len()).for_each(|place| cluster.facts(place).replicas = replicas);
    cluster
}

/// The number that is due, and the obstacle to five replicas.
fn judged(cluster: &Cluster) -> (Option<u16>, String) {
    let (members, connected) = (cluster.gossip(), BTreeSet::new());
    let seen = Seen { now: BootInstant(0), plan: &cluster.plan, members: &members, connected: &connected };
    (due(seen), obstacle(seen, 5).unwrap_or_default())
}

#[test]
fn the_number_rises_and_never_falls() {
    assert_eq!([1, 3, 5].map(|replicas| judged(&asking(5, replicas)).0), [None, None, Some(5)]);
}

#[test]
fn each_obstacle_is_named() {
    type Case = (fn(&mut Cluster), &'static str);
    const FULL: Full = Full { held: Vec::new(), holds_system: false, is_paused: false };
    let cases: [Case; 6] = [
        (|cluster| *cluster = asking(4, 5), "that needs 5 nodes, and the cluster has 4"),
        (|cluster| cluster.facts(1).replicas = 3, "the node at n2:1 has cluster.replicas = 3"),
        (|cluster| cluster.facts(1).full = Some(FULL), "the node at n2:1 has no room for more replicas"),
        (|cluster| cluster.facts(1).disk_is_low = true, "the node at n2:1 is short of disk"),
        (|cluster| cluster.facts(1).state = NodeState::Leaving, "the node at n2:1 is not ready"),
        (|cluster| cluster.silence(1), "the node at n2:1 is away"),
    ];
    for (disturb, expected) in cases {
        let mut cluster = asking(5, 5);
        disturb(&mut cluster);
        assert_eq!(judged(&cluster), (None, expected.to_owned()));
    }
}

#[test]
fn a_raised_plan_fills_every_row() {
    let plan = Cluster::of(7).plan;
    let candidates: Vec<Candidate> = plan.members().iter().cloned().map(Candidate::from).collect();
    assert_eq!((plan.raised_to(1, &candidates), plan.raised_to(5, &candidates[..4])), (None, None));

    let raised = plan.raised_to(5, &candidates).unwrap();
    assert_eq!((raised.epoch, raised.replicas, raised.system_replicas().count()), (plan.epoch + 1, 5, 5));
    assert!((0..plan.shards()).all(|shard| raised.replicas_of(ShardId(shard)).count() == 5));
    assert_eq!(raised.next(&candidates), None);
}
