//! Decides which snapshots a node receives, so that they fit on its disk beside the replicas that they replace. Pure.
//!
//! Nobody knows a snapshot's size in advance. So the store refuses the chunk that does not fit, and the shard then waits until there
//! is more room than that attempt had. While room is scarce, snapshots come one at a time, or each would keep the others from ending.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::ids::ShardId;
use berth_shared::seam::BootInstant;

/// After this time a snapshot is tried again in the same room, because its shard may have shrunk.
const RETRY_AFTER: Duration = Duration::from_mins(10);
/// A shard that no leader has offered for this long does not wait any more.
const OFFER_LIFETIME: Duration = Duration::from_secs(30);

/// The snapshots of all shards on one node.
#[derive(Debug, Default)]
pub(super) struct Intake(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    receiving: usize,
    /// Counts the snapshots that were admitted.
    admitted: u64,
    /// The shards whose last snapshot did not fit.
    waiting: BTreeMap<ShardId, Waiting>,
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
}

impl Intake {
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
            if room_bytes <= waiting.needed_bytes && now.since(waiting.failed_at) < RETRY_AFTER {
                return Err("the member's disk has no room for the snapshot");
            }
        }
        if state.receiving > 0 && (room_bytes < stored_bytes || !state.waiting.is_empty()) {
            return Err("the member has room for one snapshot at a time");
        }
        state.receiving += 1;
        state.admitted += 1;
        Ok(Turn { intake: self.clone(), shard, room_bytes, alone_as: (state.receiving == 1).then_some(state.admitted) })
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
            false => (
                "",
                "drain the node, so that others take its shards. Until then it also holds up the repair after a failure",
            ),
        };
        Some(format!(
            "its replica of shard {shard}{} cannot catch up, because a snapshot does not fit on its disk{beside}: {} MB are left \
             above store.reserve. Enlarge the disk, or else {otherwise}",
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
    }

    /// Records that the snapshot has arrived whole.
    pub(super) fn has_fit(&self) {
        self.intake.0.lock().waiting.remove(&self.shard);
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.intake.0.lock().receiving -= 1;
    }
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
    fn a_failed_snapshot_waits_for_room() {
        let intake = Arc::new(Intake::default());
        intake.admit(ShardId(3), 8_000_000, 0, NOW).unwrap().ran_out(true, NOW);
        assert!(intake.notice(NOW).unwrap().contains("shard 3 cannot catch up"));
        assert_eq!(intake.notice(NOW + OFFER_LIFETIME), None);
        let mut offers = (0..).map(|seconds| NOW + Duration::from_secs(seconds));
        assert_eq!(offers.find(|now| intake.admit(ShardId(3), 9_000_000, 0, *now).is_ok()), Some(NOW + RETRY_AFTER));

        intake.admit(ShardId(4), 8_000_000, 0, NOW).unwrap().ran_out(true, NOW);
        intake.admit(ShardId(4), 11_000_000, 0, NOW).unwrap().has_fit();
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
        assert!(returning.contains("empty data directory") && !returning.contains("drain"), "{returning}");
        assert!(new.contains("drain the node") && !new.contains("data"), "{new}");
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
}
