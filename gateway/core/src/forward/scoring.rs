//! Counts the first attempt of a request towards the [results](berth_shared::protocol::results) of its owner.
//!
//! Later attempts do not count, or one request that keeps failing would outweigh dozens that succeed. The wait at the
//! owner's gate counts, and so does a refusal there: a slow node gets a small window, within which it looks healthy.

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::problem::Code;
use berth_shared::protocol::results::Tally;
use berth_shared::seam::BootInstant;

use super::target::{Target, Time};
use super::verdict::{Attempt, Operation};
use super::{ATTEMPT_TRIPS, Forward};
use crate::nodes::Nodes;

/// A running attempt. It is counted on drop, so also if its client leaves.
pub(super) struct Score<'a, N: Nodes> {
    forward: &'a Forward<N>,
    node: NodeId,
    shard: ShardId,
    family: u64,
    began: BootInstant,
    /// `None` unless the attempt has ended while the node was still the known owner.
    end: Option<Attempt>,
}

impl<'a, N: Nodes> Score<'a, N> {
    /// `None` for a request that needs no owner, or that may rightly take long.
    pub(super) fn begin(
        forward: &'a Forward<N>,
        operation: Operation,
        target: Target<'_>,
        time: Time<'_>,
    ) -> Option<Self> {
        let Target::Owner(key) = target else { return None };
        if time.load.is_none() || time.wait_until.is_some() || operation == Operation::LongRead {
            return None;
        }

        let (table, family) = (forward.nodes.table(), key.hash64());
        let shard = table.map()?.part_of(family).shard();
        Some(Self { forward, node: table.owner(shard)?.node, shard, family, began: forward.now(), end: None })
    }

    pub(super) fn end(mut self, attempt: Attempt, has_moved: bool) {
        self.end = (!has_moved).then_some(attempt);
    }
}

impl<N: Nodes> Drop for Score<'_, N> {
    fn drop(&mut self) {
        let Forward { nodes, seams, admission, .. } = self.forward;
        let allowed = seams.round_trip.get().extend(admission.latency_target(), ATTEMPT_TRIPS);
        let is_late = seams.clock.now().since(self.began) > allowed;

        if let Some(tally) = tally(self.end, is_late, self.family) {
            nodes.count_result(self.node, self.shard, tally);
        }
    }
}

/// `None` if the attempt says nothing about the node. Pure.
fn tally(end: Option<Attempt>, is_late: bool, family: u64) -> Option<Tally> {
    let harmed = Tally { harmed_families: 1 << (family % 64), ..Tally::default() };
    let failed = Tally { failed: 1, ..harmed };

    match end {
        // The limits of a family or a backlog would be the same on any other node.
        Some(Attempt::NoOwner | Attempt::Refused { code: Code::Overloaded | Code::NeedsUpdate, .. }) => None,
        // A hand-off or an impatient client may have cut it short.
        None | Some(Attempt::MaybeExecuted) => is_late.then_some(failed),
        Some(
            Attempt::WrongOwner
            | Attempt::NotExecuted
            | Attempt::Shed { .. }
            | Attempt::Refused { code: Code::Unavailable | Code::UnknownOutcome, decided: false },
        ) => Some(failed),
        Some(Attempt::NodeBusy | Attempt::Excess) => Some(Tally { refused: 1, ..harmed }),
        Some(Attempt::Answered | Attempt::Refused { .. }) => {
            Some(if is_late { Tally { late: 1, ..harmed } } else { Tally { timely: 1, ..Tally::default() } })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_count_by_their_end() {
        let refusal = |code, decided| Some(Attempt::Refused { code, decided });
        for (end, is_late, expected) in [
            (Some(Attempt::Answered), false, [1, 0, 0, 0]),
            (refusal(Code::Unavailable, true), false, [1, 0, 0, 0]),
            (Some(Attempt::Answered), true, [0, 1, 0, 0]),
            (Some(Attempt::Excess), false, [0, 0, 1, 0]),
            (Some(Attempt::NotExecuted), false, [0, 0, 0, 1]),
            (None, true, [0, 0, 0, 1]),
            (None, false, [0; 4]),
            (refusal(Code::Overloaded, false), false, [0; 4]),
        ] {
            let counted = tally(end, is_late, 66).unwrap_or_default();
            assert_eq!([counted.timely, counted.late, counted.refused, counted.failed], expected, "{end:?}");
            assert_eq!(counted.harmed_families, 4 * u64::from(counted.harmed()));
        }
    }
}
