//! Lets the running attempts of calls finish before a node stops, so that the next owner need not repeat them. Hand-offs wait in
//! the same way, each for its own shard.

use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::seam::Seams;
use berth_shared::views::report::NodeState;

use super::hand_over::HEARD_AFTER;
use super::standing::Standing;
use crate::cluster::membership::Member;
use crate::shard::messaging::calls::Endpoints;
use crate::shard::table::ShardTable;

/// Interval between checks of the progress.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);
/// Time for which no attempt starts afterwards. It covers the hand-over of the shards and the stop.
const PAUSE: Duration = Duration::from_secs(30);

/// Starts no more attempts, and waits for the running ones. Each ends within its endpoint's `timeout`; the wait ends at `deadline`.
pub(crate) async fn finish(shard_tables: &[&ShardTable], deadline: Duration, seams: &Seams) {
    let (began, mut has_said) = (seams.clock.now(), false);
    loop {
        let now = seams.clock.now();
        let busy =
            |table: &&ShardTable| table.all().iter().filter(|hosted| !hosted.shard.attempts.pause(now, PAUSE)).count();
        let shards: usize = shard_tables.iter().map(busy).sum();
        if shards == 0 {
            return;
        }
        if now.since(began) >= deadline {
            tracing::warn!(shards, "calls still run after cluster.drain_deadline; the next owner repeats them");
            return shard_tables.iter().copied().for_each(abandon);
        }
        if !std::mem::replace(&mut has_said, true) {
            tracing::info!(shards, "waiting for running calls before the stop");
        }
        seams.spawner.sleep(LOOK_INTERVAL).await;
    }
}

/// Like [`finish`], but announces the stop, and also waits for the attempts of nodes that stop at the same time. They may need this
/// node's vote to store their results.
pub(crate) async fn finish_together(standing: &Standing, deadline: Duration, seams: &Seams) {
    let (links, began) = (&standing.links, seams.clock.now());
    standing.stops.store(true, Ordering::Relaxed);
    standing.facts_changed.notify_one();
    let mut busy_at = began;
    loop {
        finish(&[&links.shard_table], deadline.saturating_sub(seams.clock.now().since(began)), seams).await;
        let (members, now) = (links.gossip.members().borrow().clone(), seams.clock.now());
        let others: Vec<_> =
            members.iter().filter(|member| member.node != links.node && member.suspected.is_none()).collect();
        // A node that only drains still starts attempts, as long as another one stays.
        let all_go = !others.iter().any(|member| member.stays());
        let is_busy = |member: &Member| {
            let stops = member.facts.is_stopping || (all_go && member.facts.state == NodeState::Leaving);
            stops && Endpoints::are_running(&member.facts.calls)
        };
        if others.iter().any(|member| is_busy(member)) {
            busy_at = now;
        }
        // The quiet time lets the others' stops be heard, and their last results be stored.
        if others.is_empty() || now.since(busy_at) >= seams.time(HEARD_AFTER) || now.since(began) >= deadline {
            return;
        }
        seams.spawner.sleep(LOOK_INTERVAL).await;
    }
}

/// Lets hand-offs proceed although attempts are running.
pub(crate) fn abandon(shard_table: &ShardTable) {
    shard_table.all().iter().for_each(|hosted| hosted.shard.attempts.abandon());
}
