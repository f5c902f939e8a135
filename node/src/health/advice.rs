//! Says what to do about replicas that wait for other nodes. It only writes sentences.
//!
//! While nodes start, such a wait ends by itself, and a recovery would lose the writes of a node that is merely late. So the advice
//! names `berth recover` only once no node has come or gone for a while.

use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::seam::{BootInstant, Seams};
use parking_lot::Mutex;

use crate::transport::peers::Peers;

/// Time for which a wait must last with the same nodes connected, before a recovery is named.
const RECOVERY_AFTER: Duration = Duration::from_mins(2);

const WAIT: &str = "Start any missing nodes and wait, because that loses nothing";
const RECOVER: &str = "Only if no node with the missing writes can return, `berth recover` continues without them";

/// The advice of one finding.
pub(crate) struct Advice {
    peers: Peers,
    seams: Seams,
    /// While replicas wait: the connected nodes, and when the wait was first seen with exactly those.
    seen: Mutex<Option<(Vec<NodeId>, BootInstant)>>,
}

impl Advice {
    pub(crate) fn new(peers: &Peers, seams: &Seams) -> Self {
        Self { peers: peers.clone(), seams: seams.clone(), seen: Mutex::default() }
    }

    /// Appends the advice to the description of a wait. `None` means that no replica waits.
    pub(crate) fn append_to(&self, wait: Option<String>) -> Option<String> {
        let (connected, now) = (self.peers.connected(), self.seams.clock.now());
        let mut seen = self.seen.lock();
        let before = seen.take();
        let wait = wait?;

        let since = before.filter(|(nodes, _)| *nodes == connected).map_or(now, |(_, since)| since);
        *seen = Some((connected, since));
        let has_lasted = now.since(since) >= RECOVERY_AFTER;
        Some(if has_lasted { format!("{wait}. {WAIT}. {RECOVER}") } else { format!("{wait}. {WAIT}") })
    }
}
