//! Decides whether requests can be routed: the gateway has started, and a node is connected. Losing all nodes counts only after
//! a second, because they usually come back at once.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;

use super::Connections;
use super::startup::Patience;

/// Interval between checks for connected nodes.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);
/// Time without a connected node after which all nodes count as lost.
const LOST_AFTER: TimeLimit = TimeLimit::from_secs(1).plus_trips(5);

impl Connections {
    /// Follows whether requests can be routed.
    pub(crate) fn routable(&self) -> tokio::sync::watch::Receiver<bool> {
        self.routable.subscribe()
    }

    pub(super) fn judge_routable(&self) {
        let routable = self.snapshot.load().has_started() && !self.lost.load(Ordering::Relaxed);
        self.routable.send_if_modified(|known| std::mem::replace(known, routable) != routable);
    }
}

/// Checks for connected nodes until the connections are dropped.
pub(super) async fn watch(connections: Weak<Connections>, seams: Seams) {
    let (mut connected_at, mut patience) = (seams.clock.now(), Patience::default());
    loop {
        seams.spawner.sleep(LOOK_INTERVAL).await;
        let Some(connections) = connections.upgrade() else { return };
        patience.look(&connections).await;
        let now = seams.clock.now();
        if connections.snapshot.load().reaches_cluster() {
            connected_at = now;
        }
        let lost = now.since(connected_at) >= seams.time(LOST_AFTER);
        if connections.lost.swap(lost, Ordering::Relaxed) != lost {
            if lost {
                tracing::warn!("no node connected; the gateway is not ready");
            }
            connections.judge_routable();
        }
    }
}
