//! Selects the log objects that a restore reads first, so that its work does not grow with the other nodes' writes. Pure.
//!
//! A shard's entries fall into two groups, and a selection can lose neither unnoticed:
//!
//! - **Up to its furthest position**, they are usually in the objects of the nodes whose positions name the shard. That is only a
//!   hint, but a shard that does not reach the position is not whole, and the restore then reads all objects.
//! - **After that position**, nothing tells that they exist: a new owner may have written them and no position. They are later than
//!   the position's times, so the objects of all nodes are read from then on.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::part::Part;

use crate::coverage;
use crate::folder::Positions;
use crate::names::Log;
use crate::positions::Position;
use crate::prune::SKEW_MICROS;

/// A part to restore, with the incarnation and the time of its base.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) part: Part,
    pub(super) incarnation: u32,
    pub(super) taken_micros: u64,
}

/// The default selects everything.
#[derive(Debug, Default)]
pub(super) struct Selection {
    /// Nodes whose objects are skipped …
    skipped: BTreeSet<NodeId>,
    /// … if they are older than this.
    before_micros: u64,
}

impl Selection {
    pub(super) fn new(positions: &Positions, wanted: &[Wanted]) -> Self {
        if positions.fault.is_some() {
            return Self::default();
        }
        let mut by_shard: BTreeMap<ShardId, Vec<&Position>> = BTreeMap::new();
        positions.all.iter().for_each(|(shard, at)| by_shard.entry(*shard).or_default().push(at));
        let (mut needed_since, mut stated_micros) = (BTreeMap::<ShardId, u64>::new(), u64::MAX);
        for &Wanted { part, incarnation, taken_micros } in wanted {
            let mut latest_micros = 0;
            for shard in coverage::shards_on_path(part) {
                let since = needed_since.entry(shard).or_insert(taken_micros);
                *since = taken_micros.min(*since);
                let stored = by_shard.get(&shard).into_iter().flatten();
                let covering =
                    stored.filter(|at| at.incarnation == incarnation && coverage::covers(shard, at.count, part));
                // A deposed owner's clock goes on, and the shard's own time may be ahead of all clocks.
                latest_micros = covering.map(|at| at.whole_micros.min(at.reached())).fold(latest_micros, u64::max);
            }
            stated_micros = stated_micros.min(latest_micros);
        }
        let is_needed = |(shard, until_micros): &(ShardId, u64)| {
            needed_since.get(shard).is_some_and(|since| until_micros.saturating_add(SKEW_MICROS) >= *since)
        };
        let others = positions.archived_by.iter().filter(|(_, shards)| !shards.iter().any(is_needed));
        Self {
            skipped: others.map(|(node, _)| *node).collect(),
            before_micros: stated_micros.saturating_sub(SKEW_MICROS),
        }
    }

    pub(super) fn has(&self, log: Log) -> bool {
        log.micros >= self.before_micros || !self.skipped.contains(&log.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60 * 1_000_000;
    const NODES: u16 = 100;
    /// Bases are taken at this minute, and the cluster is lost three hours later.
    const TAKEN: u64 = 600;
    const LOST: u64 = TAKEN + 180;

    fn at(minute: u64) -> Position {
        Position { whole_micros: minute * MINUTE, reached_micros: minute * MINUTE, ..Position::default() }
    }

    /// Node n owns shard n, but for shard 0 only the positions of these nodes exist.
    fn positions(of_shard_0: &[(u64, Position)]) -> Positions {
        let mut positions = Positions::default();
        let others = (1..NODES).map(|number| (number.into(), ShardId(number), at(LOST)));
        for (node, shard, position) in of_shard_0.iter().map(|(node, at)| (*node, ShardId(0), *at)).chain(others) {
            positions.all.push((shard, position));
            positions.archived_by.entry(NodeId(node)).or_default().push((shard, position.whole_micros));
        }
        positions
    }

    /// For how many minutes the objects of each of these nodes are read.
    fn minutes_read<const N: usize>(positions: &Positions, count: u16, shard: u16, nodes: [u64; N]) -> [usize; N] {
        let part = Part::new(NODES, count, ShardId(shard)).unwrap();
        let selection = Selection::new(positions, &[Wanted { part, incarnation: 0, taken_micros: TAKEN * MINUTE }]);
        let log = |node, minute| Log { micros: minute * MINUTE, node: NodeId(node), part: 0 };
        nodes.map(|node| (TAKEN..LOST).filter(|minute| selection.has(log(node, *minute))).count())
    }

    #[test]
    fn only_the_end_is_read_of_nodes_that_have_not_owned_the_shard() {
        let positions = positions(&[(0, at(LOST)), (1, at(TAKEN + 5)), (2, at(TAKEN - 60))]);
        let without_positions = 777;
        assert_eq!(minutes_read(&positions, NODES, 0, [0, 1, 2, 3, without_positions]), [180, 180, 10, 10, 180]);
    }

    #[test]
    fn all_nodes_are_read_from_the_last_time_that_a_position_vouches_for() {
        for (position, minutes) in [
            (at(LOST - 60), 70),
            (Position { reached_micros: (LOST - 60) * MINUTE, ..at(LOST) }, 70),
            (Position { whole_micros: (LOST - 60) * MINUTE, ..at(LOST) }, 70),
            (Position { incarnation: 1, ..at(LOST) }, 180),
            // Programs before release 0.1.0 stored no time.
            (at(0), 180),
        ] {
            assert_eq!(minutes_read(&positions(&[(0, position)]), NODES, 0, [3]), [minutes], "{position:?}");
        }
        assert_eq!(minutes_read(&positions(&[]), NODES, 0, [3]), [180]);
    }

    #[test]
    fn a_half_relies_on_its_parent_only_up_to_the_split() {
        let positions = positions(&[(0, Position { count: 2 * NODES, ..at(LOST) }), (1, at(LOST - 60))]);
        assert_eq!(minutes_read(&positions, 2 * NODES, NODES, [0, 1, 3]), [180, 180, 70]);
        assert_eq!(minutes_read(&positions, 2 * NODES, 0, [0, 1, 3]), [180, 180, 10]);
    }
}
