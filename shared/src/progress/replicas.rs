//! Judges a node that drains or receives replicas by the copies that serve it. Pure.
//!
//! The node itself can count only whole replicas, each of which may take many minutes. Other nodes send them, so only the reports
//! of all nodes together tell whether it advances, and how fast.

use super::{Progress, Unit, Work};
use crate::views::report::NodeReport;

/// Returns the work of all nodes, in the order of [`Work::OF_NODES`].
pub fn follow_copies(reported: &[Progress], reports: &[NodeReport]) -> Vec<Progress> {
    let mut all = reported.to_vec();
    // Replicas cannot arrive before they are restored.
    if all.iter().any(Progress::is_restore) {
        all.retain(|progress| !progress.is(Work::Receive));
    }

    for progress in &mut all {
        let Some(report) = reports.iter().find(|report| progress.node.as_ref() == Some(&report.address)) else {
            continue;
        };
        let id = Some(report.node.to_string());
        let serves = |copy: &&Progress| match progress.is(Work::Drain) {
            true => report.replicas.iter().any(|replica| Some(replica.shard.0) == copy.shard),
            false => progress.is(Work::Receive) && copy.target == id,
        };
        let advancing = reported.iter().filter(|copy| copy.is(Work::Copy) && !copy.is_stalled());
        let copies: Vec<&Progress> = advancing.filter(serves).collect();
        if !copies.is_empty() {
            progress.stalled_seconds = None;
            progress.seconds_left = seconds_left(progress, &copies).or(progress.seconds_left);
        }
    }

    all.sort_by_cached_key(|progress| {
        let place = Work::OF_NODES.iter().position(|work| progress.is(*work));
        (place.unwrap_or(usize::MAX), progress.shard, progress.node.clone())
    });
    all
}

/// Assumes that the other replicas have the average size of the measured copies, and will move at their joint rate.
fn seconds_left(replicas: &Progress, copies: &[&Progress]) -> Option<u64> {
    let measure = |copy: &&Progress| Some([copy.done, copy.total?, copy.per_second?].map(u128::from));
    let measured: Vec<_> = copies.iter().filter(|copy| copy.unit == Unit::Bytes.as_str()).filter_map(measure).collect();
    let [done, total, per_second] = [0, 1, 2].map(|place| measured.iter().map(|copy| copy[place]).sum::<u128>());

    let others = u128::from(replicas.left()?).saturating_sub(measured.len() as u128);
    let bytes = others.saturating_mul(total.checked_div(measured.len() as u128)?);
    u64::try_from(bytes.saturating_add(total.saturating_sub(done)).checked_div(per_second)?.max(1)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{NodeId, ShardId};
    use crate::progress::Count;
    use crate::views::cluster_view::tests::{replica, report};

    /// The stall and the estimate of node 1, which holds shard 0 and has three replicas left.
    fn judged(work: Work, shard: u16, target: u64, stalled_seconds: Option<u64>) -> (bool, Option<u64>) {
        let own = Progress { stalled_seconds: Some(60), ..work.count(Unit::Replicas, 1, Some(4)).progress() };
        let copy = Count::of_copy(ShardId(shard), NodeId(target), Unit::Bytes, (400, Some(1000))).progress();
        let copy = Progress { per_second: Some(10), stalled_seconds, ..copy };
        let all = follow_copies(&[copy.at("n2:1"), own.at("n1:1")], &[report(1, vec![replica(0, false, 1, 1)])]);
        (all[0].is_stalled(), all[0].seconds_left)
    }

    #[test]
    fn a_node_advances_with_its_copies() {
        assert_eq!([judged(Work::Drain, 0, 4, None), judged(Work::Receive, 5, 1, None)], [(false, Some(260)); 2]);
    }

    #[test]
    fn stalled_and_unrelated_copies_do_not_count() {
        let judged =
            [judged(Work::Drain, 0, 4, Some(20)), judged(Work::Drain, 5, 4, None), judged(Work::Receive, 0, 4, None)];
        assert_eq!(judged, [(true, None); 3]);
    }
}
