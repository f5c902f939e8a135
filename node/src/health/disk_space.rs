//! Watches the free space on the disks, and keeps a cluster readable when they fill up. A node whose disk is full ends. So the
//! owner of a shard refuses commands before a majority of its nodes would, and accepts them again when there is room. Free pages in
//! the store's file count as room. Deletions and erasures may use most of the reserve, because they are the way out.
//!
//! The refusal takes effect with a delay, which fast writes must not turn into a full disk. So changes that are still in memory
//! count as written, a node looks more often the less room it has, and it slows down writes that would use up its room before
//! the other nodes can hear of it. It also looks whenever it has written a small part of the reserve, because something else may
//! have taken the room that it saw last.
//!
//! A node that alone is low cannot stop the others. It stores their entries until a quarter of its reserve is used, and then
//! falls behind. It keeps voting, so if another node fails, the shard still has a leader that serves reads.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::seam::{BootInstant, Seams};
use parking_lot::Mutex;

use super::disk_trend::Trend;
use super::shortage::{Level, Shortage};
use crate::cluster::membership::{GossipState, Member, Members};
use crate::disk::{Disk, Space};
use crate::links::Links;
use crate::raft::Allowance;
use crate::store::{Statistics, Store};

/// Bounds of the interval between looks.
const INTERVAL_MAX: Duration = Duration::from_secs(1);
const INTERVAL_MIN: Duration = Duration::from_millis(25);
/// Writes of this speed use up no more than the room between two looks.
const BYTES_PER_SECOND_MAX: f64 = 1e9;
/// Changes of this fraction of the reserve cause a look, unless they have fewer than [`BYTES_PER_LOOK_MIN`].
const LOOKS_PER_RESERVE: u64 = 16;
const BYTES_PER_LOOK_MIN: u64 = 64 << 10;
/// Bytes on the disk per byte of a change, at most: the store's pages may be half empty, and the journal has it too.
const STORE_BYTES_PER_BYTE: u64 = 2;
const DISK_BYTES_PER_BYTE: f64 = 3.0;
/// The same for a received entry. The journal prepares its next file at twice the pace of its writes.
const DISK_BYTES_PER_ENTRY_BYTE: u64 = 4;
/// Time within which the other nodes hear that a disk is low.
const NEWS_DELAY: Duration = Duration::from_secs(1);

/// Judges a disk from one look to the next. Pure.
#[derive(Debug, Default)]
struct Gauge {
    /// True if less than the reserve is left once the store has written what it holds.
    is_low: bool,
    /// True if too little is left even for deletions and erasures.
    is_full: bool,
    /// True if the node stores only the entries that others cannot commit without it.
    is_paused: bool,
    /// True if writes at their present speed would reach far into the reserve within [`NEWS_DELAY`].
    is_too_fast: bool,
    /// Bytes of changes in about the last [`NEWS_DELAY`]; older ones fade out.
    recent_bytes: f64,
    /// Time of the last look, and the store's count of queued bytes then.
    last: Option<(BootInstant, u64)>,
}

/// The disk to watch, and where the findings go.
pub(crate) struct Watched {
    pub(crate) disk: Weak<dyn Disk>,
    pub(crate) store: Store,
    /// Space that is kept free.
    pub(crate) reserve: u64,
    pub(crate) is_low: Arc<AtomicBool>,
    /// Set while the disk is low, and not full.
    pub(crate) takes_removals: Arc<AtomicBool>,
    pub(crate) trend: Arc<Mutex<Trend>>,
}

/// Looks at this node's disk until dropped. `announce` tells the other nodes at once.
pub(crate) async fn watch(links: Links, watched: Watched, mut shortage: Shortage, announce: impl Fn(), seams: Seams) {
    let Watched { disk, store, reserve, is_low, takes_removals, trend } = watched;
    let (mut gauge, mut reserve_bytes) = (Gauge::default(), 0);
    let (mut members, mut decided) = (links.gossip.members(), None);
    loop {
        let (disk, bytes_queued) = (disk.clone(), store.statistics().bytes_queued);
        let mut look = pin!(seams.spawner.blocking(move || disk.upgrade().and_then(|disk| disk.space().ok())));
        let space = tokio::select! {
            biased;
            space = &mut look => space,
            // Writes must not outrun a slow look either. They are refused until it ends.
            () = store.until_queued(bytes_queued + 2 * bytes_per_look(reserve_bytes)), if reserve_bytes > 0 => {
                for hosted in links.shard_table.all() {
                    hosted.shard.set_full(true);
                }
                decided = None;
                look.await
            }
        };
        let (now, mut interval) = (seams.clock.now(), INTERVAL_MAX);
        if let Some(space) = space {
            trend.lock().note(now, space.free);
            let (was_low, free) = (gauge.is_low, space.free);
            let statistics = store.statistics();
            interval = gauge.look(now, space, reserve, &statistics);
            let allowed = allowance(space, reserve, &statistics, gauge.is_low);
            let refuses = allowed.bytes == 0 || !shortage.intake.behind().is_empty();
            (gauge.is_paused, reserve_bytes) = (gauge.is_low && refuses, space.reserve(reserve));
            shortage.intake.allow(allowed);
            match (was_low, gauge.is_low) {
                (false, true) => tracing::error!(free, "the disk is nearly full"),
                (true, false) => tracing::info!(free, "the disk has room again"),
                _ => {}
            }
            let lacks_room = gauge.is_low || gauge.is_too_fast;
            let removes = lacks_room && !gauge.is_full && !gauge.is_too_fast;
            let before = (is_low.swap(lacks_room, Ordering::Relaxed), takes_removals.swap(removes, Ordering::Relaxed));
            if before != (lacks_room, removes) {
                announce();
            }
        }
        let low = low_nodes(&members.borrow());
        let facts = (gauge.is_low, gauge.is_full, gauge.is_paused, gauge.is_too_fast, low.clone());
        // Going through all shards is too much work for every look.
        if decided.as_ref().is_none_or(|(at, before)| *before != facts || now.since(*at) >= INTERVAL_MAX / 2) {
            let urgent = refuse_or_accept(&links, &gauge);
            // Where all nodes are low, none is a better owner.
            let is_paused = gauge.is_paused && (urgent.is_empty() || urgent.len() < links.shard_table.all().len());
            shortage.intake.set_urgent(urgent);
            if shortage.look(&links, &store, Level { is_low: gauge.is_low, is_paused, reserve_bytes }, now).await {
                announce();
            }
            decided = Some((now, facts));
        }
        let gossip = async { members.wait_for(|members| low_nodes(members) != low).await.is_ok() };
        let news = async {
            tokio::select! {
                biased;
                is_running = gossip => is_running,
                () = store.until_queued(bytes_queued + bytes_per_look(reserve_bytes)), if reserve_bytes > 0 => true,
            }
        };
        if seams.spawner.timeout(interval, news).await == Some(false) {
            // Gossip has stopped, and so does the node.
            return;
        }
    }
}

/// The bytes of changes after which the next look is due, however little time has passed.
fn bytes_per_look(reserve_bytes: u64) -> u64 {
    (reserve_bytes / LOOKS_PER_RESERVE).max(BYTES_PER_LOOK_MIN)
}

/// The nodes with a low disk, each with whether it still takes removals.
fn low_nodes(members: &Members) -> Vec<(NodeId, bool)> {
    let low = members.iter().filter(|member| member.facts.disk_is_low);
    low.map(|member| (member.node, member.facts.disk_takes_removals)).collect()
}

impl Gauge {
    /// Takes in a look at the disk and the store, and returns the time until the next one.
    fn look(&mut self, now: BootInstant, space: Space, reserve: u64, store: &Statistics) -> Duration {
        if let Some((at, queued)) = self.last.replace((now, store.bytes_queued)) {
            let kept = (-now.since(at).div_duration_f64(NEWS_DELAY)).exp();
            self.recent_bytes = self.recent_bytes * kept + (store.bytes_queued - queued) as f64;
        }
        let free = space.free.saturating_sub(STORE_BYTES_PER_BYTE * store.pending_bytes);
        let left = Space { free, ..space };
        self.is_low = is_low_on(left.with_reusable(store.reusable_bytes), reserve, self.is_low);
        self.is_full = !left.allows_removals(reserve);
        let reserve = space.reserve(reserve);
        if reserve == 0 {
            return INTERVAL_MAX;
        }
        // Never less than half of the reserve, so that slow writes go on where only this disk of three is low.
        // If free pages stand in for a part of the reserve, the writes must also fit without them.
        let room = if self.is_low { reserve / 2 } else { free.saturating_sub(reserve) + free.min(reserve) / 2 } as f64;
        self.is_too_fast = self.recent_bytes * DISK_BYTES_PER_BYTE > room;
        Duration::from_secs_f64((room / BYTES_PER_SECOND_MAX).min(INTERVAL_MAX.as_secs_f64())).max(INTERVAL_MIN)
    }
}

/// A disk that was low must have a quarter more than the reserve, so that the answer does not change all the time.
pub(crate) fn is_low_on(space: Space, reserve: u64, was_low: bool) -> bool {
    let reserve = space.reserve(reserve);
    space.free < if was_low { reserve + reserve / 4 } else { reserve }
}

/// The entries that a node may receive until its next look. A low disk keeps three quarters of the reserve really free, because
/// the pages of a deleted replica count as room only in proportion to that. Urgent entries leave less than removals do, so that the
/// owner refuses those first.
pub(crate) fn allowance(space: Space, reserve: u64, store: &Statistics, is_low: bool) -> Allowance {
    let reserve = space.reserve(reserve);
    if reserve == 0 {
        return Allowance { bytes: u64::MAX, urgent_bytes: u64::MAX, is_strict: false };
    }
    let left = Space { free: space.free.saturating_sub(STORE_BYTES_PER_BYTE * store.pending_bytes), ..space };
    let room = if is_low { left.free } else { left.with_reusable(store.reusable_bytes).free };
    let urgent_bytes = left.free.saturating_sub(reserve / 16) / DISK_BYTES_PER_ENTRY_BYTE;
    let bytes = room.saturating_sub(reserve - reserve / 4) / DISK_BYTES_PER_ENTRY_BYTE;
    Allowance { bytes: bytes.min(urgent_bytes), urgent_bytes, is_strict: is_low }
}

/// Returns the shards whose nodes with room are no majority.
fn refuse_or_accept(links: &Links, gauge: &Gauge) -> BTreeSet<ShardId> {
    let members = links.gossip.members().borrow().clone();
    let heard = |node: NodeId| members.get(node).filter(|member| member.suspected.is_none());
    let mut urgent = BTreeSet::new();
    for hosted in links.shard_table.all() {
        // A replica that has long been behind stores no new entry, however small.
        let follows = |facts: &GossipState| facts.full.as_ref().is_none_or(|full| full.holds(hosted.shard.id()));
        let room = |node: &NodeId| match heard(*node) {
            _ if *node == links.node => Some(!gauge.is_low),
            member => member.map(|Member { facts, .. }| follows(facts) && !facts.disk_is_low),
        };
        let removes = |node: &NodeId| match heard(*node) {
            _ if *node == links.node => Some(!gauge.is_full),
            member => {
                member.map(|Member { facts, .. }| follows(facts) && (!facts.disk_is_low || facts.disk_takes_removals))
            }
        };

        let voters = hosted.group.status().voters;
        let lacks_room = lacks_majority(voters.iter().map(room));
        let others = voters.iter().filter(|node| **node != links.node && room(node) == Some(true));
        hosted.shard.set_others_have_room(others.count() > voters.len() / 2);
        // An owner stores every entry that it proposes.
        hosted.shard.set_lacks_room(gauge.is_too_fast || gauge.is_paused || lacks_room);
        hosted.shard.set_full(gauge.is_too_fast || gauge.is_full || lacks_majority(voters.iter().map(removes)));
        urgent.extend(lacks_room.then(|| hosted.shard.id()));
    }
    urgent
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

    /// Writes at a steady speed for a minute whenever the gauge allows it. A low disk stops them only after [`NEWS_DELAY`], as
    /// in a cluster. Returns the least free space, and the megabytes that were taken.
    fn write(megabytes_per_second: u64, free: u64, reserve: u64) -> (u64, u64) {
        let (mut gauge, mut store) = (Gauge::default(), Statistics::default());
        let (mut now, mut space, mut low_since) = (BootInstant(0), Space { free, total: u64::MAX }, None);
        while now.since(BootInstant(0)) < Duration::from_mins(1) {
            let interval = gauge.look(now, space, reserve, &store);
            low_since = low_since.or(Some(now)).filter(|_| gauge.is_low);
            if !gauge.is_too_fast && low_since.is_none_or(|since| now.since(since) < NEWS_DELAY) {
                let bytes = megabytes_per_second * interval.as_micros() as u64;
                store.bytes_queued += bytes;
                space.free = space.free.saturating_sub(2 * bytes);
            }
            now = now + interval;
        }
        (space.free / 1_000_000, store.bytes_queued / 1_000_000)
    }

    #[test]
    fn writes_of_any_speed_stop_near_the_reserve() {
        for speed in [10, 100, 300] {
            let (free, _) = write(speed, 900_000_000, 45_000_000);
            assert!((20..=45).contains(&free), "{free} MB are left at {speed} MB/s");
        }
        assert_eq!(write(300, 100_000_000_000, 512_000_000).1, 18_000, "a disk with room slows nothing down");
        assert_eq!(write(300, 900_000_000, 0).1, 18_000, "no reserve, no refusals");
    }

    #[test]
    fn free_pages_stand_in_for_most_of_the_reserve() {
        let look = |free, reusable_bytes| {
            let (mut gauge, store) = (Gauge::default(), Statistics { reusable_bytes, ..Statistics::default() });
            gauge.look(BootInstant(0), Space { free, total: u64::MAX }, 1000, &store);
            (gauge.is_low, gauge.is_full)
        };
        assert_eq!([look(900, 99), look(900, 100)], [(true, false), (false, false)]);
        assert_eq!([look(250, 9000), look(249, 9000), look(124, 9000)], [(false, false), (true, false), (true, true)]);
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
