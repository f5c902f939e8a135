//! Watches the free space on the disks, and keeps a cluster readable when they fill up. A node whose disk is full ends. So the
//! owner of a shard refuses commands before a majority of its nodes would, and accepts them again when there is room.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::seam::Seams;

use super::context::NodeContext;
use crate::disk::{Disk, Space};

/// Protocol version of the first release that reads records with an agenda. A replica of an earlier one would stop at them.
const AGENDA_VERSION: u16 = 6;

/// Interval between looks.
const INTERVAL: Duration = Duration::from_secs(1);
/// The reserve is at most one part in this many of the disk, so that small disks can be used too.
const RESERVE_PART: u64 = 20;

/// Looks at this node's disk until dropped. `reserve` is the space that is kept free.
pub(super) async fn watch(context: Arc<NodeContext>, disk: Weak<dyn Disk>, reserve: u64, seams: Seams) {
    let (mut is_low, trend) = (false, Arc::default());
    context.notices.of_disk(disk.clone(), reserve, Arc::clone(&trend));
    loop {
        let disk = disk.clone();
        let space = seams.spawner.blocking(move || disk.upgrade().and_then(|disk| disk.space().ok())).await;
        if let Some(space) = space {
            trend.lock().note(seams.clock.now(), space.free);
            let was_low = is_low;
            is_low = is_low_on(space, reserve, was_low);
            if is_low != was_low {
                let free = space.free;
                match is_low {
                    true => tracing::error!(free, "the disk is nearly full"),
                    false => tracing::info!(free, "the disk has room again"),
                }
            }
            context.disk_is_low.store(is_low, Ordering::Relaxed);
        }
        refuse_or_accept(&context, is_low);
        seams.spawner.sleep(INTERVAL).await;
    }
}

/// A disk that was low must have a quarter more than the reserve, so that the answer does not change all the time.
pub(super) fn is_low_on(Space { free, total }: Space, reserve: u64, was_low: bool) -> bool {
    let reserve = reserve.min(total / RESERVE_PART);
    free < if was_low { reserve + reserve / 4 } else { reserve }
}

fn refuse_or_accept(context: &NodeContext, is_low_here: bool) {
    let members = context.gossip.members().borrow().clone();
    let room = |node: &NodeId| match members.get(*node) {
        _ if *node == context.identity.node => Some(!is_low_here),
        Some(member) if member.suspected.is_none() => Some(!member.facts.disk_is_low),
        _ => None,
    };
    for hosted in context.shard_table.all() {
        let voters = hosted.group.status().voters;
        hosted.shard.set_lacks_room(lacks_majority(voters.iter().map(room)));
        hosted.shard.set_may_send(voters.iter().all(|voter| context.peers.may_understand(*voter, AGENDA_VERSION)));
    }
}

/// True if a disk is low, and those with room are no majority. `None` stands for a silent node, which cannot help out.
fn lacks_majority(room: impl Iterator<Item = Option<bool>>) -> bool {
    let room: Vec<Option<bool>> = room.collect();
    let with_room = room.iter().filter(|room| **room == Some(true)).count();
    room.contains(&Some(false)) && with_room <= room.len() / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_full_disk_of_three_stops_no_writes() {
        let (room, low, silent) = (Some(true), Some(false), None);
        for (voters, is_lacking) in [
            (&[room][..], false),
            (&[low], true),
            (&[room, low], true),
            (&[room, room, low], false),
            (&[room, low, low], true),
            (&[room, low, silent], true),
            (&[room, silent, silent], false),
            (&[room, room, room, low, low], false),
        ] {
            assert_eq!(lacks_majority(voters.iter().copied()), is_lacking, "{voters:?}");
        }
    }

    #[test]
    fn a_disk_is_low_below_the_reserve_until_it_has_some_more() {
        let space = |free| Space { free, total: 100_000 };
        let low = [(999, false), (1000, false), (1249, true), (1250, true)];
        let low = low.map(|(free, was_low)| is_low_on(space(free), 1000, was_low));
        assert_eq!(low, [true, false, true, false]);
        assert!(!is_low_on(Space { free: 600, total: 10_000 }, 1000, false), "a twentieth of a small disk is enough");
    }
}
