//! The executor's use of clocks: the times of records, and records that only let the shard's time pass.

use std::time::Duration;

use super::basis::Basis;
use super::config::BATCH_RECORDS_MAX;
use super::queue::CommandQueue;
use super::queued::Queued;
use crate::group::Group;
use crate::state::time::{JUMP_MICROS_MIN, SharedTrust, Trust, followed};
use crate::{SYSTEM_SHARD, Shard};

/// Time without commands after which an owner looks for expired keys.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// While commands are refused for lack of room, only the expiry of keys may end that.
const IDLE_INTERVAL_WITHOUT_ROOM: Duration = Duration::from_secs(5);
/// Fewer expired keys than this are not worth a record.
const EXPIRED_KEYS_MIN: usize = 1000;
/// A shard with keys writes a record at least this often. The next owner cannot know how much time has really passed since the
/// last record, and keeps all keys that much longer.
const RECORD_INTERVAL_MICROS: u64 = 60 * 60 * 1_000_000;

/// Reads the clock for the next batch. False if it is far from the shard's time, and not trusted yet.
pub(super) fn read_clock(basis: &mut Basis, trust: &SharedTrust, group: &dyn Group, queue: &CommandQueue) -> bool {
    let is_trusted = match trust.get() {
        Trust::Checked => true,
        // Nothing depends on its time, and a node learns from it whether there are other nodes at all.
        _ if basis.shard.id() == SYSTEM_SHARD => true,
        // An operator has said that the other nodes are lost.
        Trust::Isolated => basis.shard.seen().incarnation > 0 && group.status().voters.len() <= 1,
        Trust::Unchecked => false,
    };

    let (now, wall_micros) = (basis.seams.clock.now(), basis.seams.clock.wall_micros());
    let applied_micros = basis.shard.time_micros();
    if !is_trusted && wall_micros.abs_diff(applied_micros) > JUMP_MICROS_MIN {
        return false;
    }

    // A record is later than its cause in another shard.
    let causes = queue.upcoming(BATCH_RECORDS_MAX).filter_map(Queued::internal);
    let after_micros = causes.map(|cause| followed(cause.after_micros(), wall_micros)).max().unwrap_or(0);
    basis.time.begin_batch(now, wall_micros, applied_micros, after_micros);
    basis.skew_micros = trust.skew_micros();
    true
}

/// True if the shard has keys, and has written nothing for [`RECORD_INTERVAL_MICROS`].
pub(super) fn is_record_overdue(basis: &Basis) -> bool {
    let machine = basis.shard.machine();
    let idle_micros = basis.time.reached().saturating_sub(machine.head().shard_time_micros);
    !machine.window.is_empty() && idle_micros >= RECORD_INTERVAL_MICROS && basis.speculation.in_flight_len() == 0
}

/// The time without work after which [`time_to_pass`] is asked.
pub(super) fn idle_interval(shard: &Shard) -> Duration {
    if shard.lacks_room() { IDLE_INTERVAL_WITHOUT_ROOM } else { IDLE_INTERVAL }
}

/// The time for a record that lets replicas forget expired keys, if one is worth writing. Without it, their space would be
/// taken until the next command.
pub(super) fn time_to_pass(basis: &mut Basis) -> Option<u64> {
    let time_micros = basis.next_time();
    let expired = {
        let window = &basis.shard.machine().window;
        window.len() - window.len_at(time_micros)
    };

    // While memory or room is short, each key counts.
    let least = if basis.shard.is_full_of_keys() || basis.shard.lacks_room() { 1 } else { EXPIRED_KEYS_MIN };
    (expired >= least || is_record_overdue(basis)).then_some(time_micros)
}
