//! Leaves the shards of a node that cannot use its disk to nodes that are better off.
//!
//! A node announces a slow disk well before it gives way, and nobody gives way to such a node. So if all disks are slow, every shard
//! stays where it is. Time is counted in checks, so a pause of the whole machine counts as one.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::seam::Seams;
use berth_shared::views::report::NodeState;

use super::standing::Standing;
use crate::cluster::membership::{DiskHealth, Member};
use crate::disk::Disk;
use crate::fatal;
use crate::health::disk_faults::Fault;
use crate::links::Links;
use crate::repair::history::History;
use crate::shard::table::Replica;

const INTERVAL: Duration = Duration::from_millis(250);
/// Durations of one operation after which the disk is announced as slow, the node gives way, and its process ends.
const SLOW_AFTER: Duration = Duration::from_secs(2);
const HANGS_AFTER: Duration = Duration::from_secs(5);
const ENDS_AFTER: Duration = Duration::from_secs(60);
/// Time for which a disk stays announced as slow, so that shards do not return between two slow operations.
const SLOW_FOR: Duration = Duration::from_secs(15);

const HANGS: &str =
    "an operation on its disk has not returned for over 5 s, so it leaves its shards to nodes whose disks work";
const WORN_OUT: &str =
    "its files were damaged three times within a day, so it leaves its shards to other nodes. Replace its disk";

/// Runs until dropped.
pub(crate) async fn run(standing: Arc<Standing>, disk: Weak<dyn Disk>, history: History, seams: Seams) {
    let (faults, links) = (&standing.faults, &standing.links);
    let mut slow_until = seams.clock.now();
    while let Some(stalled) = disk.upgrade().map(|disk| INTERVAL * disk.check_progress()) {
        let (now, is_worn_out) = (seams.clock.now(), history.is_worn_out(seams.clock.wall_micros()));
        faults.set(Fault::Hangs, (stalled >= HANGS_AFTER).then(|| HANGS.to_owned()));
        faults.set(Fault::WornOut, is_worn_out.then(|| WORN_OUT.to_owned()));
        if stalled >= SLOW_AFTER || faults.is_unusable() {
            slow_until = now + SLOW_FOR;
        }
        let health = match (now < slow_until, is_worn_out) {
            (true, _) => DiskHealth::Slow,
            (false, true) => DiskHealth::WornOut,
            (false, false) => DiskHealth::Fine,
        };
        if std::mem::replace(&mut *faults.health.lock(), health) != health {
            standing.facts_changed.notify_one();
        }
        let left = if faults.is_unusable() { give_way(links, &seams) } else { BTreeSet::new() };
        let is_needless = || !left.is_empty() && links.hosted().all(|hosted| left.contains(&hosted.shard.id()));
        if stalled >= ENDS_AFTER && !faults.has(Fault::FilesMissing) && is_needless() {
            return fatal::end(
                "an operation on the disk has not returned for a minute; the process ends, and other nodes serve",
            );
        }
        standing.groups.stand_aside(left);
        seams.spawner.sleep(INTERVAL).await;
    }
}

/// Offers each owned shard to a voter whose disk works. Returns the shards that have a ready majority without this node.
///
/// An ordinary hand-off would wait for running commands, which may be waiting for the disk.
fn give_way(links: &Links, seams: &Seams) -> BTreeSet<ShardId> {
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
        if let Some(successor) = successor(&hosted, |node| better(node).is_some()) {
            tracing::warn!(shard = %hosted.shard.id(), %successor, "giving up a shard, because this node cannot use its disk");
            seams.spawner.spawn(async move { hosted.group.transfer(successor).await });
        }
    }
    left
}

/// The furthest voter that `is_better`, if this node owns the shard.
fn successor(hosted: &Replica, is_better: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let observed = hosted.group.observe()?;
    let able = observed.followers.iter().filter(|(node, follower)| {
        observed.is_voter(**node) && is_better(**node) && follower.absent.is_none() && follower.matched.is_some()
    });
    able.max_by_key(|(_, follower)| follower.matched).map(|(node, _)| *node)
}
