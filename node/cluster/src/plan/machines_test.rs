//! Checks the guarantees of [`Plan::next`] for machines against independent counts, on seeded sequences of changes.

use std::collections::BTreeMap;

use berth_shared::seam::Random;
use berth_shared::seam::random::SeededRandom;

use super::*;

/// The names of a node's region, zone and machine.
fn path(node: &Candidate) -> [String; 3] {
    let machine = node.machine.clone().unwrap_or_else(|| node.member.node.to_string());
    let zone = node.zone.clone().unwrap_or_else(|| machine.clone());
    [node.region.clone().unwrap_or_default(), zone, machine]
}

/// Counts the nodes that share the first `depth` names of their path with `of`.
fn sharing(among: &[&Candidate], of: &Candidate, depth: usize) -> usize {
    among.iter().filter(|node| path(node)[..depth] == path(of)[..depth]).count()
}

/// One node for each word, which is written as `zone/machine`. The zone may be empty.
fn cluster(nodes: &str) -> Vec<Candidate> {
    let node = |(node, text): (u64, &str)| {
        let (zone, machine) = text.split_once('/').unwrap();
        let member = Member { node: NodeId(node), address: format!("n{node}:1") };
        Candidate {
            zone: (!zone.is_empty()).then(|| zone.to_owned()),
            machine: Some(machine.to_owned()),
            ..member.into()
        }
    };
    (1..).zip(nodes.split(' ')).map(node).collect()
}

fn settled(plan: Plan, nodes: &[Candidate]) -> Plan {
    plan.next(nodes).unwrap_or(plan)
}

fn held(plan: &Plan, node: &Candidate) -> usize {
    plan.hosted_by(node.member.node).into_iter().filter(|shard| *shard != SYSTEM_SHARD).count()
}

fn check_row(plan: &Plan, shard: ShardId, nodes: &[Candidate]) {
    let all: Vec<&Candidate> = nodes.iter().collect();
    let candidate = |member: &Member| nodes.iter().find(|node| node.member == *member).unwrap();
    let row: Vec<&Candidate> = plan.replicas_of(shard).map(candidate).collect();
    assert_eq!(row.len(), nodes.len().min(plan.replicas.into()));

    for depth in 1..=3 {
        // No domain has two replicas more than a sibling that has a node to spare.
        for replica in &row {
            let is_sibling = |node: &&Candidate| path(node)[..depth - 1] == path(replica)[..depth - 1];
            for spare in nodes.iter().filter(|node| !row.contains(node)).filter(is_sibling) {
                let is_even = sharing(&row, spare, depth) + 1 >= sharing(&row, replica, depth);
                assert!(is_even, "{spare:?} would be better for {shard:?}: {row:?}");
            }
        }

        // No domain has a majority if the nodes allow any placement without one.
        let minority = row.len() / 2;
        let sizes: BTreeMap<_, _> =
            nodes.iter().map(|node| (path(node)[..depth].to_vec(), sharing(&all, node, depth))).collect();
        let is_avoidable = sizes.values().map(|size| minority.min(*size)).sum::<usize>() >= row.len();
        let has_majority = row.iter().any(|replica| sharing(&row, replica, depth) > minority);
        assert!(!(is_avoidable && has_majority), "{shard:?} has a needless majority at depth {depth}: {row:?}");
    }
}

fn check(plan: &Plan, nodes: &[Candidate]) {
    assert!(plan.is_sound());
    assert_eq!(plan.next(nodes), None, "it would change itself");
    (0..plan.shards()).map(ShardId).chain([SYSTEM_SHARD]).for_each(|shard| check_row(plan, shard, nodes));

    // Equal nodes of one machine hold equally many. Two levels each round the shards with more and with fewer replicas separately.
    let mut counts: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for node in nodes {
        counts.entry((path(node), node.weight)).or_default().push(held(plan, node));
    }
    assert!(counts.values().all(|held| held.iter().max().unwrap() - held.iter().min().unwrap() <= 4), "{counts:?}");
}

#[test]
fn every_plan_spreads_over_zones_then_machines() {
    for seed in 0..berth_testkit_base::repetitions(30, berth_testkit_base::scaled(100)) {
        let random = SeededRandom::new(seed);
        let below = |limit: u64| random.next_u64() % limit;
        let (regions, zones, machines) = (below(2) * below(4), below(4), 1 + below(4));
        let (weights, all_know) = (1 + below(2) * 4, below(2) == 0);
        let name = |prefix: &str, count: u64| (count > 0).then(|| format!("{prefix}{}", below(count)));
        // Zones and machines have the same names everywhere.
        let node = || Candidate {
            region: name("r", regions),
            zone: name("z", zones).filter(|_| all_know || below(8) > 0),
            machine: name("m", machines).filter(|_| all_know || below(8) > 0),
            weight: NonZeroU32::new(1 + below(weights) as u32).unwrap(),
            ..Member { node: NodeId(random.next_u64()), address: String::new() }.into()
        };

        let mut nodes: Vec<Candidate> = (0..=below(10)).map(|_| node()).collect();
        let mut plan = Plan::first(&nodes, 1 + below(16) as u16, [1, 3, 3, 5][below(4) as usize]);
        (0..plan.shards()).for_each(|shard| check_row(&plan, ShardId(shard), &nodes));
        for _ in 0..6 {
            plan = settled(plan, &nodes);
            check(&plan, &nodes);
            let one = below(nodes.len() as u64) as usize;
            match below(7) {
                0 if nodes.len() > 1 => drop(nodes.remove(one)),
                1 => nodes[one] = node(),
                2 => nodes[one].machine = node().machine,
                3 if plan.shards() < 12 => plan = plan.doubled_to(plan.shards() * 2).unwrap(),
                4 => plan = plan.raised_to(5.min(plan.replicas + 2), &nodes).unwrap_or(plan),
                _ => nodes.push(node()),
            }
        }
    }
}

#[test]
fn a_plan_made_without_machines_is_repaired() {
    for layout in ["/x /x /y /y /z /z", "a/x a/x a/y a/y a/z a/z", "a/x a/x b/y b/z"] {
        let nodes = cluster(layout);
        let unaware: Vec<Candidate> = nodes.iter().map(|node| Candidate { machine: None, ..node.clone() }).collect();
        let before = settled(Plan::first(&unaware, 24, 3), &unaware);
        check(&before.next(&nodes).expect(layout), &nodes);
    }
}

#[test]
fn naming_separate_machines_moves_nothing() {
    for layout in ["/v /w /x /y /z", "a/v a/w b/x b/y c/z", "a/x a/x a/x a/x"] {
        let nodes = cluster(layout);
        let unaware: Vec<Candidate> = nodes.iter().map(|node| Candidate { machine: None, ..node.clone() }).collect();
        assert_eq!(settled(Plan::first(&unaware, 24, 3), &unaware).next(&nodes), None, "{layout}");
    }
}

#[test]
fn a_joining_node_takes_replicas_only_from_its_machine() {
    let nodes = cluster("a/x a/y a/z a/x");
    let before = Plan::first(&nodes[..3], 60, 3);
    let after = before.next(&nodes).unwrap();
    assert_eq!(after.changes_since(&before).replicas, 30);
    assert_eq!(nodes.iter().map(|node| held(&after, node)).collect::<Vec<_>>(), [30, 60, 60, 30]);
}

#[test]
fn a_full_node_is_relieved_on_its_own_machine() {
    let mut nodes = cluster("a/x a/x a/y a/y a/z a/z");
    let plan = settled(Plan::first(&nodes, 24, 3), &nodes);
    nodes[0].full = Some(Full::default());
    let plan = plan.next(&nodes).unwrap();
    assert_eq!((held(&plan, &nodes[0]), held(&plan, &nodes[1])), (0, 24));
    check_row(&plan, SYSTEM_SHARD, &nodes);
}
