//! The executor's use of clocks: the times of records, and records that only let the shard's time pass.

use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Term;
use berth_shared::protocol::message::ATTEMPT_OF_RETURNED_KEY;

use super::{BATCH_RECORDS_MAX, Draft, Executor, IDLE_INTERVAL};
use crate::SYSTEM_SHARD;
use crate::executor::command::Command;
use crate::executor::queued::Queued;
use crate::state::time::{JUMP_MICROS_MIN, Trust, followed, present};
use berth_node_storage::record::{Fingerprint, KeyOrigin, Record, RequestKey, Scope, SystemRecord};

/// While commands are refused for lack of room, only the expiry of keys may end that.
const IDLE_INTERVAL_WITHOUT_ROOM: Duration = Duration::from_secs(5);
/// Fewer expired keys than this are not worth a record.
const EXPIRED_KEYS_MIN: usize = 1000;
/// A shard with keys writes a record at least this often. The next owner cannot know how much time has really passed since the
/// last record, and keeps all keys that much longer.
const RECORD_INTERVAL_MICROS: u64 = 60 * 60 * 1_000_000;

impl Executor {
    /// Reads the clock for the next batch. False if it is far from the shard's time, and not trusted yet.
    pub(super) fn read_clock(&mut self) -> bool {
        let is_trusted = match self.config.clock_trust.get() {
            Trust::Checked => true,
            // Nothing depends on its time, and a node learns from it whether there are other nodes at all.
            _ if self.shard.id() == SYSTEM_SHARD => true,
            // An operator has said that the other nodes are lost.
            Trust::Isolated => self.shard.seen().incarnation > 0 && self.group.status().voters.len() <= 1,
            Trust::Unchecked => false,
        };
        let (now, mut wall_micros) = (self.seams.clock.now(), self.seams.clock.wall_micros());
        let applied_micros = self.shard.time_micros();
        if !is_trusted && wall_micros.abs_diff(applied_micros) > JUMP_MICROS_MIN {
            return false;
        }
        if !self.config.version.allows(ClusterVersion::KEYLESS_RECORDS_AND_GAPS) {
            wall_micros = self.time.without_jump(now, wall_micros);
        }
        // A record is later than its cause in another shard.
        let causes = self.queue.upcoming(BATCH_RECORDS_MAX).filter_map(Queued::internal);
        let after_micros = causes.map(|cause| followed(cause.after_micros(), wall_micros)).max().unwrap_or(0);
        self.time.begin_batch(now, wall_micros, applied_micros, after_micros);
        true
    }

    /// The time of the next record of the batch that [`Self::read_clock`] has begun.
    pub(super) fn next_time(&mut self) -> u64 {
        self.time.next(self.seams.clock.now(), self.seams.clock.wall_micros())
    }

    /// The present, for a record at `time_micros`: that time, or the wall clock if the shard's time is ahead.
    pub(super) fn present(&self, time_micros: u64) -> u64 {
        present(time_micros, self.seams.clock.wall_micros())
    }

    /// The time by which the age of a gateway's key is judged (rule G1). A gateway's own attempts end long before the outcome is
    /// forgotten, so the wall clock will do for them. For a key that a client sends back, only the shard's time tells whether its
    /// outcome may be forgotten.
    pub(super) fn time_for_key(&self, command: &Command, time_micros: u64) -> u64 {
        if command.attempt == ATTEMPT_OF_RETURNED_KEY { time_micros } else { self.present(time_micros) }
    }

    /// True if the shard has keys, and has written nothing for [`RECORD_INTERVAL_MICROS`].
    pub(super) fn is_record_overdue(&self) -> bool {
        let machine = self.shard.machine();
        let idle_micros = self.time.reached().saturating_sub(machine.head().shard_time_micros);
        !machine.window.is_empty() && idle_micros >= RECORD_INTERVAL_MICROS && self.speculation.in_flight_len() == 0
    }

    /// The time without work after which [`Self::let_time_pass`] is due.
    pub(super) fn idle_interval(&self) -> Duration {
        if self.shard.lacks_room() { IDLE_INTERVAL_WITHOUT_ROOM } else { IDLE_INTERVAL }
    }

    /// Lets the time of an idle shard pass, so that its replicas forget keys that have expired. Without it, their space would be
    /// taken until the next command.
    pub(super) async fn let_time_pass(&mut self) {
        let Some(term) = self.term.filter(|term| self.group.holds_lease(*term)) else { return };
        if !self.read_clock() {
            return;
        }
        let time_micros = self.next_time();
        let expired = {
            let window = &self.shard.machine().window;
            window.len() - window.len_at(time_micros)
        };
        // While commands are refused for it, each key counts.
        let least = if self.shard.is_full_of_keys() || self.shard.lacks_room() { 1 } else { EXPIRED_KEYS_MIN };
        if expired < least && !self.is_record_overdue() {
            return;
        }
        self.propose_time(term, time_micros).await;
    }

    /// Proposes a record that changes nothing but the shard's time.
    pub(super) async fn propose_time(&mut self, term: Term, time_micros: u64) {
        let number = self.seams.random.next_u128().to_le_bytes();
        let request =
            RequestKey { scope: Scope(number), fingerprint: Fingerprint(number), origin: KeyOrigin::Internal };
        let record = Record::of_system(SystemRecord::Time, request, time_micros);
        let draft = Draft { records: vec![record], after: vec![None], ..Draft::default() };
        self.propose(term, self.pipeline.next_batch(), draft).await;
    }
}
