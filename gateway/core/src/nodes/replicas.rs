//! Nodes with replicas that can answer reads, as reported by the nodes. Hints only: a wrong one costs another attempt. Pure.

use std::collections::BTreeMap;

use berth_shared::ids::ShardId;
use berth_shared::protocol::shard_set::ShardSet;
use berth_shared::round_trip::RoundTrip;

/// The latest report of each node, by the address that it came from. Bounded by the known nodes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Replicas {
    nodes: BTreeMap<String, Report>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) readable: ShardSet,
    pub(crate) distance: Distance,
    /// The node's `cluster.round_trip`.
    pub(crate) round_trip: RoundTrip,
}

/// Where a node is, seen from this gateway. The nearest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distance {
    SameZone,
    SameRegion,
    Far,
}

impl Distance {
    /// Compares the zones and the regions of gateway and node, where both have one. Two regions may have zones of the same name.
    pub(crate) fn of(zones: Option<(&str, &str)>, regions: Option<(&str, &str)>) -> Self {
        let are_equal = |(ours, theirs): (&str, &str)| ours == theirs;
        match (regions.map(are_equal), zones.is_some_and(are_equal)) {
            (Some(true) | None, true) => Self::SameZone,
            (Some(true), false) => Self::SameRegion,
            (Some(false), _) | (None, false) => Self::Far,
        }
    }
}

impl Replicas {
    /// True if [`Self::hear`] would change anything.
    pub(crate) fn is_news(&self, from: &str, report: &Report, is_known: impl Fn(&str) -> bool) -> bool {
        self.nodes.get(from) != Some(report) || !self.nodes.keys().all(|address| is_known(address))
    }

    /// Replaces the report of the node at `from`, and forgets the nodes that are no longer known.
    pub(crate) fn hear(&mut self, from: &str, report: Report, is_known: impl Fn(&str) -> bool) {
        self.nodes.retain(|address, _| is_known(address));
        self.nodes.insert(from.to_owned(), report);
    }

    /// The longest round trip that a node has stated. Nodes differ while the setting is changed.
    pub(crate) fn round_trip(&self) -> RoundTrip {
        self.nodes.values().map(|node| node.round_trip).max().unwrap_or_default()
    }

    /// A replica of `shard` for the `attempt`-th attempt of a request, from 0. The nearest replicas come first. Among
    /// equals, the random `start` of each request decides which one is first.
    pub(crate) fn choose(
        &self,
        shard: ShardId,
        start: u64,
        attempt: u32,
        is_connected: impl Fn(&str) -> bool,
    ) -> Option<&String> {
        let mut by_distance = [Vec::new(), Vec::new(), Vec::new()];
        for (address, node) in &self.nodes {
            if node.readable.contains(shard) && is_connected(address) {
                by_distance[node.distance as usize].push(address);
            }
        }
        for group in &mut by_distance {
            let first = start.checked_rem(group.len() as u64).unwrap_or(0);
            group.rotate_left(first as usize);
        }
        let position = (attempt as usize).checked_rem(by_distance.iter().map(Vec::len).sum())?;
        by_distance.into_iter().flatten().nth(position)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn report(readable: &[ShardId], distance: Distance) -> Report {
        Report { readable: readable.iter().copied().collect(), distance, round_trip: RoundTrip::ZERO }
    }

    /// Nodes by address, each with whether it is near; all can be read.
    fn replicas(nodes: &[(&str, bool)]) -> Replicas {
        let mut replicas = Replicas::default();
        for (address, is_near) in nodes {
            let distance = if *is_near { Distance::SameZone } else { Distance::Far };
            replicas.hear(address, report(&[SHARD], distance), |_| true);
        }
        replicas
    }

    fn chosen(replicas: &Replicas, start: u64) -> Vec<String> {
        (0..4).filter_map(|attempt| replicas.choose(SHARD, start, attempt, |_| true).cloned()).collect()
    }

    #[test]
    fn requests_are_spread_and_later_attempts_go_elsewhere() {
        let replicas = replicas(&[("a", false), ("b", false), ("c", false)]);
        assert_eq!(chosen(&replicas, 0), ["a", "b", "c", "a"]);
        assert_eq!(chosen(&replicas, 1), ["b", "c", "a", "b"]);
        assert_eq!(chosen(&replicas, u64::MAX), chosen(&replicas, u64::MAX % 3));
    }

    #[test]
    fn the_own_zone_comes_first() {
        let replicas = replicas(&[("a", false), ("b", true), ("c", false)]);
        assert_eq!(chosen(&replicas, 0), ["b", "a", "c", "b"]);
        assert_eq!(chosen(&replicas, 1), ["b", "c", "a", "b"]);
    }

    #[test]
    fn the_own_region_comes_before_a_zone_of_the_same_name() {
        let mut replicas = Replicas::default();
        for (address, zone, region) in [("a", "1", "us"), ("b", "2", "eu"), ("c", "1", "eu")] {
            let distance = Distance::of(Some(("1", zone)), Some(("eu", region)));
            replicas.hear(address, report(&[SHARD], distance), |_| true);
        }
        assert_eq!(chosen(&replicas, 1), ["c", "b", "a", "c"]);
    }

    #[test]
    fn the_round_trip_is_the_longest_that_a_node_states_now() {
        let mut replicas = replicas(&[("a", false), ("b", false)]);
        replicas.hear("a", Report { round_trip: RoundTrip::MAX, ..report(&[], Distance::Far) }, |_| true);
        assert_eq!(replicas.round_trip(), RoundTrip::MAX);
        replicas.hear("a", report(&[], Distance::Far), |_| true);
        assert_eq!(replicas.round_trip(), RoundTrip::ZERO);
    }

    #[test]
    fn who_is_not_connected_or_has_no_replica_is_not_chosen() {
        let mut replicas = replicas(&[("a", true), ("b", false)]);
        assert_eq!(replicas.choose(SHARD, 0, 0, |address| address != "a").unwrap(), "b");
        assert_eq!(replicas.choose(SHARD, 0, 0, |_| false), None);
        assert_eq!(replicas.choose(ShardId(4), 0, 0, |_| true), None);
        let none = report(&[], Distance::SameZone);
        assert!(replicas.is_news("a", &none, |_| true));
        replicas.hear("a", none.clone(), |_| true);
        assert!(!replicas.is_news("a", &none, |_| true));
        assert_eq!(chosen(&replicas, 0), ["b"; 4]);
        assert!(replicas.is_news("a", &none, |address| address != "b"));
        replicas.hear("a", none, |address| address != "b");
        assert!(chosen(&replicas, 0).is_empty(), "one that is gone is forgotten");
    }
}
