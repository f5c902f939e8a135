//! Leaves a node's shards to nodes that are better off: if it cannot use its disk, or if [`super::worse_off`] finds it unreachable or
//! slow. It announces that it is slow, transfers its shards, and stands for no election while the others have a majority. It
//! keeps voting.
//!
//! A node announces a slow disk well before it gives way, and nobody gives way to such a node. So if all disks are slow, every shard
//! stays where it is. Time is counted in checks, so a pause of the whole machine counts as one.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::seam::Seams;
use berth_shared::views::report::NodeState;

use super::comparing::Comparison;
use super::standing::Standing;
use super::worse_off::Verdict;
use crate::cluster::membership::{DiskHealth, Member};
use crate::disk::Disk;
use crate::fatal;
use crate::health::disk_faults::Fault;
use crate::repair::history::History;
use crate::shard::table::Replica;
use crate::transport::poll::Cause;

const INTERVAL: Duration = Duration::from_millis(250);
/// Durations of one operation after which the disk is announced as slow, the node gives way, and its process ends.
const SLOW_AFTER: Duration = Duration::from_secs(2);
const HANGS_AFTER: Duration = Duration::from_secs(5);
const ENDS_AFTER: Duration = Duration::from_secs(60);
/// Time for which a disk stays announced as slow, so that shards do not return between two slow operations.
const SLOW_FOR: Duration = Duration::from_secs(15);
/// A voter that lacks at most this many entries of the furthest one is as good a successor.
const LAG_MAX: u64 = 64;

const HANGS: &str =
    "an operation on its disk has not returned for over 5 s, so it leaves its shards to nodes whose disks work";
const WORN_OUT: &str =
    "its files were damaged three times within a day, so it leaves its shards to other nodes. Replace its disk";

/// Runs until dropped.
pub(crate) async fn run(
    standing: Arc<Standing>,
    disk: Weak<dyn Disk>,
    history: History,
    mut comparison: Comparison,
    seams: Seams,
) {
    let (faults, links) = (&standing.faults, &standing.links);
    let mut slow_until = seams.clock.now();
    while let Some(stalled) = disk.upgrade().map(|disk| INTERVAL * disk.check_progress()) {
        let (now, is_worn_out) = (seams.clock.now(), history.is_worn_out(seams.clock.wall_micros()));
        faults.set(Fault::Hangs, (stalled >= HANGS_AFTER).then(|| HANGS.to_owned()));
        faults.set(Fault::WornOut, is_worn_out.then(|| WORN_OUT.to_owned()));
        if stalled >= SLOW_AFTER || faults.is_unusable() {
            slow_until = now + SLOW_FOR;
        }
        let verdict = comparison.verdict(&standing);
        let health = match (now < slow_until || verdict.cause == Some(Cause::Slow), is_worn_out) {
            (true, _) => DiskHealth::Slow,
            (false, true) => DiskHealth::WornOut,
            (false, false) => DiskHealth::Fine,
        };
        if std::mem::replace(&mut *faults.health.lock(), health) != health {
            standing.facts_changed.notify_one();
        }
        let mut left = if faults.is_unusable() { give_way(&standing, &seams) } else { BTreeSet::new() };
        let is_needless = || !left.is_empty() && links.hosted().all(|hosted| left.contains(&hosted.shard.id()));
        if stalled >= ENDS_AFTER && !faults.has(Fault::FilesMissing) && is_needless() {
            return fatal::end(
                "an operation on the disk has not returned for a minute; the process ends, and other nodes serve",
            );
        }
        if !faults.is_unusable() {
            left = follow(verdict, &standing, &seams);
        }
        standing.groups.stand_aside(left);

        let due = seams.clock.now() + INTERVAL;
        seams.spawner.sleep(INTERVAL).await;
        comparison.note_timer(seams.clock.now().since(due));
    }
}

/// Offers each owned shard to a voter whose disk works. Returns the shards that have a ready majority without this node.
///
/// An ordinary hand-off would wait for running commands, which may be waiting for the disk.
fn give_way(standing: &Standing, seams: &Seams) -> BTreeSet<ShardId> {
    let links = &standing.links;
    let members = links.gossip.members().borrow().clone();
    let better = |node: NodeId| {
        let works = |member: &&Member| member.stays() && member.facts.disk_health != DiskHealth::Slow;
        members.get(node).filter(works).filter(|_| node != links.node && links.peers.is_connected(node))
    };
    let mut left = BTreeSet::new();
    for hosted in links.hosted() {
        let voters = hosted.group.status().voters;
        let others = voters.iter().filter_map(|voter| better(*voter));
        if others.filter(|member| member.facts.state == NodeState::Ready).count() > voters.len() / 2 {
            left.insert(hosted.shard.id());
        }
        if let Some(successor) = successor(standing, &hosted, |node| better(node).is_some()) {
            tracing::warn!(shard = %hosted.shard.id(), %successor, "giving up a shard, because this node cannot use its disk");
            seams.spawner.spawn(async move { hosted.group.transfer(successor).await });
        }
    }
    left
}

/// Offers each owned shard that the verdict leaves to others. Returns all those shards.
fn follow(verdict: &Verdict, standing: &Standing, seams: &Seams) -> BTreeSet<ShardId> {
    for (shard, takers) in &verdict.left {
        let Some(hosted) = standing.links.shard_table.any(*shard) else { continue };
        if let Some(successor) = successor(standing, &hosted, |node| takers.contains(&node)) {
            tracing::info!(%shard, %successor, "giving up a shard, because other nodes are better off");
            seams.spawner.spawn(async move { hosted.group.transfer(successor).await });
        }
    }
    verdict.left.keys().copied().collect()
}

/// A voter that `is_better` and is up to date, if this node owns the shard. It is the one that would stand first in an election, so
/// the shards spread as if this node had failed.
fn successor(standing: &Standing, hosted: &Replica, is_better: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let observed = hosted.group.observe()?;
    let able = observed
        .followers
        .iter()
        .filter(|(node, follower)| observed.is_voter(**node) && is_better(**node) && follower.absent.is_none());
    let able: Vec<(NodeId, u64)> = able.filter_map(|(node, follower)| Some((*node, follower.matched?))).collect();

    let furthest = able.iter().map(|(_, matched)| *matched).max()?;
    let close: Vec<NodeId> =
        able.iter().filter(|(_, matched)| furthest - matched <= LAG_MAX).map(|(node, _)| *node).collect();
    standing.groups.first_candidate(hosted.shard.id(), &close)
}
