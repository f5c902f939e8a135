//! Follows the nodes of a local cluster while they start: shows their long work, and tells a slow start from one that is stuck.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_node::app::Handle;
use berth_shared::progress::{Bar, Progress, Unit, Work, follow_copies};
use berth_shared::seam::Seams;
use berth_shared::views::report::NodeReport;

use crate::nodes::Nodes;

const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// Returns once the nodes have made no progress for `silence_max`.
pub(crate) async fn until_stuck(nodes: &Nodes, silence_max: Duration, mut bar: Option<Bar>, seams: &Seams) {
    let (mut advanced, mut applied, mut stage) = (seams.clock.now(), 0, Stage::default());
    while seams.clock.now().since(advanced) < silence_max {
        seams.spawner.sleep(LOOK_PAUSE).await;
        let (mut reports, mut work) = (Vec::new(), Vec::new());
        for (node, report) in nodes.handles().filter_map(|node| Some((node, node.report()?))) {
            work.extend(node.progress().into_iter().map(|progress| progress.at(&report.address)));
            reports.push(report);
        }
        let work = follow_copies(&work, &reports);

        // Only the replica that is furthest behind counts, because the others of its shard may go on without it.
        let before = std::mem::replace(&mut applied, least_applied(&reports));
        let is_working = work.iter().any(|progress| !progress.is_stalled() && !progress.is(Work::Rewrite));
        if is_working || applied > before || nodes.handles().any(Handle::is_opening) {
            advanced = seams.clock.now();
        }

        match (&mut bar, stage.follow(&work)) {
            (Some(bar), Some(progress)) => bar.show(&progress),
            (Some(bar), None) => bar.wait(Work::Start),
            (None, _) => {}
        }
    }
}

/// The sum, over all shards, of the lowest index that a replica has applied.
fn least_applied(reports: &[NodeReport]) -> u64 {
    let mut least = BTreeMap::new();
    for replica in reports.iter().flat_map(|report| &report.replicas) {
        let applied = least.entry(replica.shard).or_insert(replica.applied);
        *applied = replica.applied.min(*applied);
    }
    least.values().sum()
}

/// The earliest sort of work that any node has. It remembers the nodes that have finished, so that the bar does not fall back.
#[derive(Default)]
struct Stage(BTreeMap<Option<String>, Progress>);

impl Stage {
    fn follow(&mut self, work: &[Progress]) -> Option<Progress> {
        // Copies are part of the work of the nodes that receive them.
        let mut sorts = Work::OF_NODES.into_iter().filter(|sort| ![Work::Copy, Work::Rewrite].contains(sort));
        let sort = sorts.find(|sort| work.iter().any(|progress| progress.is(*sort)))?;

        self.0.retain(|_, progress| progress.is(sort));
        for known in self.0.values_mut() {
            let total = known.total.filter(|_| known.unit == Unit::Replicas.as_str()).unwrap_or(known.done);
            (known.done, known.total) = (total, Some(total));
            (known.per_second, known.seconds_left, known.stalled_seconds) = (Some(0), Some(0), None);
        }
        self.0.extend(
            work.iter().filter(|progress| progress.is(sort)).map(|progress| (progress.node.clone(), progress.clone())),
        );
        Progress::together(self.0.values())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_nodes_stay_in_the_sum() {
        let restored = |node, done| Work::Restore.count(Unit::Bytes, done, Some(10)).progress().at(node);
        let mut stage = Stage::default();
        let mut figures = |work: &[Progress]| stage.follow(work).map(|progress| (progress.done, progress.total));
        assert_eq!(figures(&[restored("a", 10), restored("b", 2)]), Some((12, Some(20))));
        assert_eq!(figures(&[restored("b", 3)]), Some((13, Some(20))));
        assert_eq!(figures(&[]), None);
    }
}
