//! Remembers the nodes that this node has found to lack data that they once had, so that operators learn of it. The replicas
//! are repaired within seconds, but the cause is outside the cluster, and may recur.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::ids::NodeId;
use berth_shared::seam::BootInstant;

/// Time for which a finding is shown.
const SHOWN_FOR: Duration = Duration::from_hours(1);

/// The time of the last finding for each node.
#[derive(Debug, Default)]
pub struct OlderCopies(Mutex<BTreeMap<NodeId, BootInstant>>);

impl OlderCopies {
    /// Records a finding, and logs it unless the node is shown already.
    pub fn note(&self, node: NodeId, at: BootInstant) {
        let mut found = self.0.lock();
        let last = found.get(&node).copied();
        if last.is_none_or(|last| at.since(last) >= SHOWN_FOR) {
            tracing::warn!(%node, "a node has started from an older copy of its disk, or with damaged files; its replicas are rebuilt from the others");
        }
        found.insert(node, last.map_or(at, |last| last.max(at)));
    }

    /// The sentence for `berth status`, if there is a recent finding.
    pub fn notice(&self, now: BootInstant) -> Option<String> {
        let found = self.0.lock();
        let recent = found.iter().filter(|(_, at)| now.since(**at) < SHOWN_FOR);
        let nodes: Vec<String> = recent.map(|(node, _)| format!("node {node}")).collect();
        (!nodes.is_empty()).then(|| {
            format!(
                "{} lacked acknowledged data, as after a start from an older copy of its disk or with damaged files. Unless a \
                 critical finding says otherwise, its replicas are rebuilt from the others. Replace a lost disk with an \
                 empty one, never with a copy",
                nodes.join(" and ")
            )
        })
    }
}
