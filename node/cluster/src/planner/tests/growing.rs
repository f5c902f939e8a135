//! The policy for automatic splits.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use berth_shared::views::report::NodeState;

use super::cluster::{Cluster, GIB};
use crate::membership::Thresholds;
use crate::planner::decide::Seen;
use crate::planner::growth::{Growth, Next, Outlook};
use crate::planner::skew::Skew;

const MINUTE: Duration = Duration::from_secs(60);
const WAIT: Duration = Duration::from_secs(900);

struct Run {
    cluster: Cluster,
    growth: Growth,
    now: BootInstant,
    is_allowed: bool,
    /// The processor use of a node, by the number of shards that it owns. With it, all nodes have the default settings.
    cores: Option<fn(f64) -> f64>,
}

impl Run {
    fn of(nodes: u64) -> Self {
        Self {
            cluster: Cluster::of(nodes),
            growth: Growth::new(WAIT),
            now: BootInstant(0),
            is_allowed: true,
            cores: None,
        }
    }

    fn look(&mut self) -> Option<Outlook> {
        for place in (0..self.cluster.members.len()).filter(|_| self.cores.is_some()) {
            let defaults = Thresholds { shards_per_node: 1, shard_bytes: 4 * GIB, follows_load: true };
            self.cluster.facts(place).splits.thresholds = Some(defaults);
        }
        let (members, connected) = (self.cluster.gossip(), BTreeSet::new());
        let seen = Seen { now: self.now, plan: &self.cluster.plan, members: &members, connected: &connected };
        let would_relieve = self.cores.zip(Skew::of(seen.plan, &members)).is_some_and(|(cores, skew)| {
            let of_members = members.iter().map(|member| (member.node, cores(member.facts.led.len() as f64)));
            skew.shows_in(&of_members.collect(), 0.25)
        });
        self.growth.look(seen, self.is_allowed, would_relieve)
    }

    /// Looks once a minute, and completes each doubling at once. Returns the number of shards afterwards.
    fn pass(&mut self, minutes: u32) -> u16 {
        for _ in 0..minutes {
            if let Some(Outlook { count, next: Next::Double, .. }) = self.look() {
                self.cluster.plan = self.cluster.plan.doubled_to(count).unwrap();
                let nodes: Vec<u64> = self.cluster.members.iter().map(|member| member.node.0).collect();
                self.cluster.settle(nodes);
            }
            self.now = self.now + MINUTE;
        }
        self.cluster.plan.shards()
    }

    /// Five calm nodes with six shards, which want twelve.
    fn grown() -> Self {
        let mut run = Self::of(3);
        run.cluster.settle(1..=5);
        run
    }
}

#[test]
fn growing_from_3_to_12_nodes_ends_with_24_shards() {
    let mut run = Run::of(3);
    assert_eq!(run.look(), None);
    run.cluster.settle(1..=12);
    let outlook = run.look().unwrap().to_string();
    assert!(outlook.contains("for 12 nodes") && outlook.ends_with("12 shards within 15 min"), "{outlook}");
    assert_eq!([run.pass(15), run.pass(1), run.pass(15), run.pass(1), run.pass(100)], [6, 12, 12, 24, 24]);
    assert_eq!(run.look(), None);
}

#[test]
fn default_splits_need_a_gain() {
    let shards = |cores: fn(f64) -> f64| {
        [3, 4, 5, 6, 8, 9, 12].map(|nodes| {
            let mut run = Run { cores: Some(cores), ..Run::of(3) };
            run.cluster.settle(1..=nodes);
            run.pass(200)
        })
    };

    assert_eq!(shards(|owned| owned), [6, 12, 12, 6, 24, 24, 12], "owners do all the work");
    assert_eq!(shards(|owned| 4.0 + owned / 2.0), [6, 6, 6, 6, 6, 6, 12], "followers do most of it");
    assert_eq!(shards(|owned| 1.0 + owned)[4..], [6, 6, 12], "owning costs too little for two doublings");
    assert_eq!(shards(|owned| owned / 10.0), [6, 6, 6, 6, 6, 6, 12], "the nodes are nearly idle");
}

#[test]
fn an_explicit_number_of_shards_ignores_the_load() {
    let mut run = Run::of(3);
    run.cluster.settle(1..=4);
    let (members, connected) = (run.cluster.gossip(), BTreeSet::new());
    let seen = Seen { now: run.now, plan: &run.cluster.plan, members: &members, connected: &connected };

    assert_eq!(run.growth.look(seen, true, true), None);
}

#[test]
fn shards_in_proportion_to_weights_are_not_skewed() {
    let mut run = Run::of(3);
    run.cluster.settle(1..=4);
    assert!(Skew::of(&run.cluster.plan, &run.cluster.gossip()).is_some());

    for place in 0..4 {
        let facts = run.cluster.facts(place);
        facts.weight = (facts.led.len() as u32).try_into().unwrap();
    }
    assert!(Skew::of(&run.cluster.plan, &run.cluster.gossip()).is_none());
}

#[test]
fn five_slow_rollouts_cause_no_split() {
    for nodes in [3, 4] {
        let mut run = Run::of(nodes);
        for oldest in 1..=5 * nodes {
            run.cluster.settle(oldest..=oldest + nodes);
            run.cluster.facts(nodes as usize).state = NodeState::Recovering;
            run.pass(20);
            // The new node is ready for a moment before the oldest is told to stop.
            run.cluster.facts(nodes as usize).state = NodeState::Ready;
            run.pass(2);
            run.cluster.facts(0).state = NodeState::Leaving;
            run.pass(20);
            run.cluster.settle(oldest + 1..=oldest + nodes);
            assert_eq!(run.pass(1), 6, "{nodes} nodes, replacement {oldest}");
        }
    }
}

#[test]
fn one_spare_node_causes_no_split() {
    let mut run = Run::of(3);
    run.cluster.settle(1..=4);
    assert_eq!(run.pass(60), 6);
}

#[test]
fn any_unrest_is_named_and_restarts_the_wait() {
    type Upset = fn(&mut Run);
    let upsets: [(Upset, &str); 11] = [
        (|run| run.is_allowed = false, "the cluster version"),
        (|run| run.cluster.silence(1), "n2:1 is away"),
        (|run| drop(run.cluster.members.remove(1)), "n2:1 is away"),
        (|run| run.cluster.members.push(Cluster::of(6).members.remove(5)), "n6:1 is joining or leaving"),
        (|run| run.cluster.facts(1).is_stopping = true, "n2:1 is not ready"),
        (|run| run.cluster.facts(1).version = "test/2".to_owned(), "n2:1 runs another release"),
        (|run| run.cluster.facts(1).disk_is_low = true, "n2:1 is short of disk"),
        (|run| run.cluster.facts(1).is_building = true, "n2:1 is building"),
        (|run| run.cluster.facts(1).plan = 0, "n2:1 follows another plan"),
        (|run| run.cluster.facts(1).unsettled = 1, "n2:1 owns shards that are moving"),
        (|run| run.cluster.facts(1).led.clear(), "have no owner"),
    ];
    for (upset, named) in upsets {
        let mut run = Run::grown();
        let calm = run.cluster.clone();
        run.pass(14);
        upset(&mut run);
        let outlook = run.look().unwrap().to_string();
        assert!(outlook.contains(named), "{named}: {outlook}");
        assert_eq!(run.pass(20), 6, "{named}");
        (run.cluster, run.is_allowed) = (calm, true);
        assert_eq!([run.pass(15), run.pass(1)], [6, 12], "{named}");
    }
}

#[test]
fn a_new_plan_restarts_the_wait() {
    let mut run = Run::grown();
    run.pass(14);
    run.cluster.settle(2..=6);
    assert_eq!([run.pass(15), run.pass(1)], [6, 12]);
}

#[test]
fn the_most_cautious_member_decides() {
    let (fewer, larger) = ((1, 4 * GIB), (2, 8 * GIB));
    for (mut run, data_bytes, settings) in
        [(Run::grown(), 0, None), (Run::grown(), 0, Some(fewer)), (Run::of(3), 30 * GIB, Some(larger))]
    {
        run.cluster.data_bytes = data_bytes;
        run.cluster.settle(1..=run.cluster.members.len() as u64);
        assert!(run.look().is_some());
        let thresholds = settings.map(|(shards_per_node, shard_bytes)| Thresholds {
            shards_per_node,
            shard_bytes,
            follows_load: false,
        });
        run.cluster.facts(1).splits.thresholds = thresholds;
        assert_eq!((run.look(), run.pass(20)), (None, 6), "{settings:?}");
    }
}

#[test]
fn shards_of_5_gib_double_once() {
    for nodes in [1, 3, 4] {
        let mut run = Run::of(nodes);
        run.cluster.data_bytes = 6 * 5 * GIB;
        run.cluster.settle(1..=nodes);
        assert_eq!(run.pass(100), 12, "{nodes} nodes");
    }
}

#[test]
fn only_a_known_mean_size_counts() {
    let mut run = Run::of(4);
    run.cluster.facts(0).splits.stored_bytes = Some(60 * GIB);
    assert_eq!(run.look(), None, "one large node");
    run.cluster.facts(1).splits.stored_bytes = Some(60 * GIB);
    assert!(run.look().is_some());
    run.cluster.facts(2).splits.stored_bytes = None;
    assert_eq!(run.look(), None, "one node has not measured");
}

#[test]
fn automatic_splits_end_before_cursors_grow_too_long() {
    let mut run = Run::of(1);
    run.cluster.data_bytes = u64::MAX;
    run.cluster.plan = run.cluster.plan.doubled_to(3072).unwrap();
    run.cluster.settle([1]);
    assert_eq!(run.look(), None);
}
