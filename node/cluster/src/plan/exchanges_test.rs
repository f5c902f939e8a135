//! Checks [`Plan::with_exchanges`] on plans whose shards have split several times in a row, which is its worst case.

use super::tests::unfair_owner;
use super::*;

/// Gives the region, the zone and the machine of the node with this number, each as a number too.
type Layout = fn(u64) -> [Option<u64>; 3];

fn twelve_nodes(layout: Layout) -> Vec<Candidate> {
    let node = |number: u64| {
        let [region, zone, machine] = layout(number).map(|name| name.map(|name| name.to_string()));
        Candidate {
            region,
            zone,
            machine,
            ..Member { node: NodeId(number + 1), address: format!("n{number}:1") }.into()
        }
    };
    (0..12).map(node).collect()
}

fn split_twice(nodes: &[Candidate], replicas: u16) -> Plan {
    let plan = Plan::first(nodes, 12, replicas).doubled_to(48).unwrap();
    plan.next(nodes).unwrap_or(plan)
}

#[test]
fn exchanges_make_shares_fair_and_keep_all_guarantees() {
    let layouts: [Layout; 7] = [
        |_| [None, None, None],
        |number| [None, None, Some(number)],
        |number| [None, None, Some(number / 2)],
        |number| [None, Some(number % 2), None],
        |number| [None, Some(number % 3), Some(number)],
        |number| [None, Some(number % 3), Some(number / 6)],
        |number| [Some(number % 3), Some(number % 2), None],
    ];
    for (place, layout) in layouts.into_iter().enumerate() {
        let nodes = twelve_nodes(layout);
        let plan = split_twice(&nodes, 3);
        assert!(unfair_owner(&plan).is_some(), "layout {place}");

        let exchanged = plan.with_exchanges(&nodes).unwrap_or_else(|| panic!("layout {place}"));
        assert!(exchanged.is_sound() && exchanged.continues(&plan) && exchanged.epoch == plan.epoch + 1);
        assert_eq!(unfair_owner(&exchanged), None, "layout {place}");
        let changes = exchanged.changes_since(&plan);
        assert!(changes.owners == 0 && changes.replicas <= 48 * 3 / 4, "layout {place}: {changes:?}");
        // The next plan would restore any guarantee that is broken.
        assert_eq!((exchanged.next(&nodes), exchanged.with_exchanges(&nodes)), (None, None), "layout {place}");
    }
}

#[test]
fn nothing_is_exchanged_without_followers_or_for_other_nodes() {
    let nodes = twelve_nodes(|_| [None; 3]);
    assert_eq!(split_twice(&nodes, 1).with_exchanges(&nodes), None);
    assert_eq!(split_twice(&nodes, 3).with_exchanges(&nodes[1..]), None);
}
