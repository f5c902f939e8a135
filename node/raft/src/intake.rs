//! Decides which snapshots and entries a node receives, so that they fit on its disk. Pure.
//!
//! Nobody knows a snapshot's size in advance. So the store refuses the chunk that does not fit, and the shard then waits until there
//! is more room than that attempt had. While room is scarce, snapshots come one at a time, or each would keep the others from ending.
//!
//! On a low disk, a snapshot that replaces old data may use a part of the reserve. Otherwise an erasure could never free room there,
//! because the replica would have to store all earlier entries first.
//!
//! A node with data takes an additional replica only if that leaves headroom for commands. A node that is being filled needs none: it
//! takes the place of another, whose replicas it must hold however full that one was.
//!
//! Entries count against an allowance, which the node renews whenever it looks at its disk. A replica that is refused falls behind
//! like one whose node is away, which is better than a full disk: that ends the process, and may keep it from starting again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_shard::SYSTEM_SHARD;
use berth_shared::ids::ShardId;
use berth_shared::seam::BootInstant;

/// The answer to entries that are not admitted. Leaders of all releases get this text, so it must not change.
pub(super) const NO_ROOM: &str = "the disk of this replica has no room for the entries";

/// A snapshot is tried again in the same room, because its shard may have shrunk. The pause lets failed attempts write this much
/// on average, within its bounds.
const RETRY_BYTES_PER_SECOND: u64 = 1 << 20;
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(30);
const RETRY_PAUSE_MAX: Duration = Duration::from_mins(10);
/// A shard that no leader has offered for this long does not wait any more.
const OFFER_LIFETIME: Duration = Duration::from_secs(30);

/// A node is being filled until no snapshot was admitted or has arrived for this long.
const FILLING_PAUSE_MAX: Duration = Duration::from_mins(10);

/// The incoming data of all shards on one node.
#[derive(Debug, Default)]
pub struct Intake(Mutex<State>);

/// Bytes of entries that a node may still receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Allowance {
    pub bytes: u64,
    /// The same for the system shard, and for shards that cannot commit without this node. It is no less.
    pub urgent_bytes: u64,
    /// True if only urgent entries may exceed the allowance. The others would take the room that rebuilding a replica needs.
    pub is_strict: bool,
}

#[derive(Debug, Default)]
struct State {
    receiving: usize,
    /// Counts the snapshots that were admitted.
    admitted: u64,
    /// The time of the last progress, if the present series of snapshots began on a mostly empty node.
    filled_at: Option<BootInstant>,
    /// The shards whose last snapshot did not fit.
    waiting: BTreeMap<ShardId, Waiting>,
    /// The room in which each of those is worth another try. It outlasts the offers, which end when the plan changes.
    too_large: BTreeMap<ShardId, u64>,
    /// Since when replicas have been behind for lack of room.
    behind: BTreeMap<ShardId, BootInstant>,
    /// `None` while the disk's space is not known.
    allowance: Option<Allowance>,
    urgent: BTreeSet<ShardId>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    needed_bytes: u64,
    room_bytes: u64,
    has_old_data: bool,
    failed_at: BootInstant,
    offered_at: BootInstant,
}

/// The permission to receive one snapshot.
#[derive(Debug)]
pub(super) struct Turn {
    intake: Arc<Intake>,
    shard: ShardId,
    room_bytes: u64,
    /// Its number among the admitted snapshots, if no other one was being received then.
    alone_as: Option<u64>,
    /// True if the node is being filled.
    pub(super) is_filling: bool,
}

impl Intake {
    /// Replaces what is left of the allowance.
    pub fn allow(&self, allowance: Allowance) {
        self.0.lock().allowance = Some(allowance);
    }

    /// True if the disk has room for this many more bytes of entries.
    pub(super) fn has_room_for(&self, bytes: u64) -> bool {
        self.0.lock().allowance.is_none_or(|left| left.bytes >= bytes)
    }

    /// True if the disk is below its reserve.
    pub(super) fn is_low(&self) -> bool {
        self.0.lock().allowance.is_some_and(|left| left.is_strict)
    }

    /// Names the shards that cannot commit without this node.
    pub fn set_urgent(&self, shards: BTreeSet<ShardId>) {
        self.0.lock().urgent = shards;
    }

    /// True if a snapshot has not fit, and the room has not grown enough since.
    pub fn has_refused(&self) -> bool {
        !self.0.lock().too_large.is_empty()
    }

    /// Forgets the refused snapshots that are worth another try in `room_bytes`.
    pub fn note_room(&self, room_bytes: u64) {
        self.0.lock().too_large.retain(|_, needed_bytes| room_bytes <= *needed_bytes);
    }

    /// The replicas that lack entries for want of room, each with the time at which that began.
    pub fn behind(&self) -> BTreeMap<ShardId, BootInstant> {
        self.0.lock().behind.clone()
    }

    /// Starts that list anew, once the disk has room.
    pub fn forget_behind(&self) {
        self.0.lock().behind.clear();
    }

    /// Forgets a replica that has stopped. Its old data is no longer in the way of a snapshot, if it is deleted.
    pub(super) fn stopped(&self, shard: ShardId) {
        let mut state = self.0.lock();
        if state.behind.remove(&shard).is_some() {
            state.waiting.remove(&shard);
            state.too_large.remove(&shard);
        }
    }

    /// True if entries of this size may be stored. Unless the allowance is strict, the last ones may exceed it, or a large one would
    /// wait for ever.
    pub(super) fn admit_entries(&self, shard: ShardId, bytes: u64, now: BootInstant) -> bool {
        let state = &mut *self.0.lock();
        let Some(left) = &mut state.allowance else { return true };
        let is_urgent = || shard == SYSTEM_SHARD || state.urgent.contains(&shard);
        let fits = if left.is_strict { bytes <= left.bytes } else { left.bytes > 0 };
        if !fits && (left.urgent_bytes == 0 || !is_urgent()) {
            state.behind.entry(shard).or_insert(now);
            return false;
        }
        (left.bytes, left.urgent_bytes) = (left.bytes.saturating_sub(bytes), left.urgent_bytes.saturating_sub(bytes));
        true
    }

    /// Records that admitted entries are stored. Admission alone shows nothing, because they may come after a gap.
    pub(super) fn note_stored(&self, shard: ShardId) {
        self.0.lock().behind.remove(&shard);
    }

    /// `room_bytes` may still be written to a store that has `stored_bytes`. The error says what the snapshot waits for.
    pub(super) fn admit(
        self: &Arc<Self>,
        shard: ShardId,
        room_bytes: u64,
        stored_bytes: u64,
        now: BootInstant,
    ) -> Result<Turn, &'static str> {
        let mut state = self.0.lock();
        state.waiting.retain(|_, waiting| now.since(waiting.offered_at) < OFFER_LIFETIME);
        if let Some(waiting) = state.waiting.get_mut(&shard) {
            (waiting.room_bytes, waiting.offered_at) = (room_bytes, now);
            if room_bytes <= waiting.needed_bytes && now.since(waiting.failed_at) < retry_pause(room_bytes) {
                return Err("the member's disk has no room for the snapshot");
            }
        }
        if state.receiving > 0 && (room_bytes < stored_bytes || !state.waiting.is_empty()) {
            return Err("the member has room for one snapshot at a time");
        }
        state.receiving += 1;
        state.admitted += 1;
        let alone_as = (state.receiving == 1).then_some(state.admitted);

        let is_mostly_empty = stored_bytes < room_bytes / 3;
        let is_filling = is_mostly_empty || state.filled_at.is_some_and(|at| now.since(at) < FILLING_PAUSE_MAX);
        state.filled_at = is_filling.then_some(now);
        Ok(Turn { intake: self.clone(), shard, room_bytes, alone_as, is_filling })
    }

    /// The sentence for `berth status`, if a shard waits for room.
    pub(super) fn notice(&self, now: BootInstant) -> Option<String> {
        let state = self.0.lock();
        let mut waiting = state.waiting.iter().filter(|(_, waiting)| now.since(waiting.offered_at) < OFFER_LIFETIME);
        let (shard, first) = waiting.next()?;
        let others = Some(waiting.count()).filter(|count| *count > 0).map(|count| format!(" (like {count} more)"));
        let (beside, otherwise) = match first.has_old_data {
            true => (
                " beside the old data",
                "restart the node with an empty data directory, if the other replicas are healthy",
            ),
            false => ("", "start a node that has room, if no other can take the replica"),
        };
        Some(format!(
            "its replica of shard {shard}{} cannot catch up, because a snapshot does not fit on its disk{beside}: only {} MB are \
             left for it. Enlarge the disk, or else {otherwise}",
            others.unwrap_or_default(),
            first.room_bytes / 1_000_000
        ))
    }
}

impl Turn {
    /// Records that the snapshot did not fit. If others took room meanwhile, it may try again alone.
    pub(super) fn ran_out(self, has_old_data: bool, now: BootInstant) {
        let mut state = self.intake.0.lock();
        let had_all_room = self.alone_as == Some(state.admitted);
        let needed_bytes = if had_all_room { self.room_bytes.saturating_add(self.room_bytes / 4) } else { 0 };
        let waiting =
            Waiting { needed_bytes, room_bytes: self.room_bytes, has_old_data, failed_at: now, offered_at: now };
        state.waiting.insert(self.shard, waiting);
        if had_all_room {
            state.too_large.insert(self.shard, needed_bytes);
            if has_old_data {
                state.behind.entry(self.shard).or_insert(now);
            }
        }
    }

    /// Records that the snapshot has arrived whole.
    pub(super) fn has_fit(&self, now: BootInstant) {
        let mut state = self.intake.0.lock();
        if self.is_filling {
            state.filled_at = Some(now);
        }
        state.waiting.remove(&self.shard);
        state.too_large.remove(&self.shard);
        state.behind.remove(&self.shard);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.intake.0.lock().receiving -= 1;
    }
}

fn retry_pause(room_bytes: u64) -> Duration {
    Duration::from_secs(room_bytes / RETRY_BYTES_PER_SECOND).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootInstant = BootInstant(0);

    #[test]
    fn scarce_room_admits_one_at_a_time() {
        let intake = Arc::new(Intake::default());
        let first = intake.admit(ShardId(0), 10, 100, NOW).unwrap();
        assert!(intake.admit(ShardId(1), 10, 100, NOW).is_err());
        drop((intake.admit(ShardId(1), 100, 100, NOW).unwrap(), first));
        assert!(intake.admit(ShardId(1), 10, 100, NOW).is_ok());
    }

    #[test]
    fn a_new_node_is_filled_until_its_snapshots_end() {
        let (intake, later) = (Arc::new(Intake::default()), NOW + Duration::from_hours(1));
        let is_filling = |now| intake.admit(ShardId(1), 20, 80, now).unwrap().is_filling;
        assert!(!is_filling(NOW));

        intake.admit(ShardId(0), 100, 0, NOW).unwrap().has_fit(later);
        assert!(is_filling(later));
        assert!(!is_filling(later + FILLING_PAUSE_MAX));
    }

    #[test]
    fn a_failed_snapshot_waits_for_room() {
        let intake = Arc::new(Intake::default());
        intake.admit(ShardId(3), 8_000_000, 0, NOW).unwrap().ran_out(true, NOW);
        assert!(intake.notice(NOW).unwrap().contains("shard 3 cannot catch up"));
        assert_eq!(intake.notice(NOW + OFFER_LIFETIME), None);
        let mut offers = (0..).map(|seconds| NOW + Duration::from_secs(seconds));
        let retried = offers.find(|now| intake.admit(ShardId(3), 9_000_000, 0, *now).is_ok());
        assert_eq!(retried, Some(NOW + RETRY_PAUSE_MIN));
        assert_eq!(retry_pause(1 << 40), RETRY_PAUSE_MAX);

        intake.admit(ShardId(4), 8_000_000, 0, NOW).unwrap().ran_out(true, NOW);
        intake.admit(ShardId(4), 11_000_000, 0, NOW).unwrap().has_fit(NOW);
        assert!(!intake.notice(NOW).unwrap().contains("more)"));
    }

    #[test]
    fn only_a_node_with_old_data_is_advised_to_remove_it() {
        let notice = |has_old_data| {
            let intake = Arc::new(Intake::default());
            intake.admit(ShardId(0), 100, 0, NOW).unwrap().ran_out(has_old_data, NOW);
            intake.notice(NOW).unwrap()
        };
        let (returning, new) = (notice(true), notice(false));
        assert!(returning.contains("empty data directory") && !returning.contains("start a node"), "{returning}");
        assert!(new.contains("start a node") && !new.contains("data"), "{new}");
    }

    #[test]
    fn a_refusal_lasts_until_the_room_has_grown() {
        let intake = Arc::new(Intake::default());
        intake.admit(ShardId(3), 800, 0, NOW).unwrap().ran_out(false, NOW);
        intake.stopped(ShardId(3));
        intake.note_room(1000);
        assert!(intake.has_refused() && intake.behind().is_empty());
        intake.note_room(1001);
        assert!(!intake.has_refused());
    }

    #[test]
    fn urgent_entries_get_the_last_room() {
        let (intake, later) = (Intake::default(), NOW + Duration::from_secs(1));
        intake.allow(Allowance { bytes: 10, urgent_bytes: 30, is_strict: false });
        intake.set_urgent([ShardId(1)].into());
        let offers = [(ShardId(0), NOW), (ShardId(0), NOW), (ShardId(0), later), (ShardId(1), later)];
        assert_eq!(offers.map(|(shard, now)| intake.admit_entries(shard, 12, now)), [true, false, false, true]);
        assert_eq!(intake.behind(), [(ShardId(0), NOW)].into());
        assert_eq!([SYSTEM_SHARD, ShardId(1)].map(|shard| intake.admit_entries(shard, 12, later)), [true, false]);
    }

    #[test]
    fn snapshots_that_shared_room_retry_alone() {
        let intake = Arc::new(Intake::default());
        let turns = [0, 1].map(|shard| intake.admit(ShardId(shard), 100, 0, NOW).unwrap());
        for turn in turns {
            turn.ran_out(true, NOW);
        }
        let _first = intake.admit(ShardId(0), 100, 0, NOW).unwrap();
        assert!(intake.admit(ShardId(1), 100, 0, NOW).is_err());
    }

    #[test]
    fn a_strict_allowance_refuses_larger_entries() {
        let (intake, shard, now) = (Intake::default(), ShardId(1), BootInstant(0));
        intake.allow(Allowance { bytes: 10, urgent_bytes: 30, is_strict: true });
        assert!(!intake.admit_entries(shard, 11, now) && intake.behind().contains_key(&shard));
        assert!(intake.admit_entries(shard, 10, now) && intake.behind().contains_key(&shard));
        intake.note_stored(shard);
        assert!(intake.behind().is_empty());
        assert!(intake.admit_entries(SYSTEM_SHARD, 100, now));
    }
}
