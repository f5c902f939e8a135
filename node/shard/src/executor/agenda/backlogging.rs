//! Decides which messages wait in their receiver's backlog, and keeps the order of each backlog (rule M4).
//!
//! The messages from one shard arrive as one ordered stream, so a message that runs on arrival holds up all behind it. That is
//! the cheapest way while messages are quick. The others are only stored, and the scheduler in [`crate::messaging`] gives
//! them their turns.

use berth_node_storage::record::{AgendaChange, Received, RowSort};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;

use super::costs::TURN;
use super::internal::OUT_OF_ORDER;
use super::internal_command::InternalCommand;
use crate::executor::batching::Undecided;
use crate::executor::command::Command;
use crate::executor::queued::Queued;
use crate::executor::speculation::BatchNumber;
use crate::executor::{Draft, Executor, Loaded};
use crate::state::agenda::Backlogs;

/// A stream lags if its messages are this old on arrival, while so many commands wait.
const LAG_MICROS_MIN: u64 = 1_000_000;
const WAITING_MIN: usize = 32;

impl Executor {
    /// True for a message that arrives or is due just now, and must wait for a turn.
    pub(in crate::executor) fn joins_backlog(&self, queued: &Queued, loaded: &Loaded) -> bool {
        match queued.internal() {
            Some(InternalCommand::Receive { envelope, held_up, .. }) => {
                let would_hold_up = |command: &Command| {
                    let waited = self.shard.executor.costs.lock().held_up.saturating_sub(*held_up);
                    command.ahead.prepared.is_none()
                        && self.config.version.allows(ClusterVersion::BACKLOGS)
                        && (waited > self.seams.time(TURN)
                            || self.is_lagging_script(command)
                            || self.would_be_slow(command, loaded))
                };
                self.has_backlog(&envelope.to) || queued.command().is_some_and(would_hold_up)
            }
            // An earlier postponed message may be waiting for its script, and has to join first.
            Some(InternalCommand::Retry { envelope, key }) if RowSort::of(key) == RowSort::Postponed => {
                self.has_backlog(&envelope.to)
                    && !queued.command().is_some_and(|command| self.scheduler.turns().has(&command.key))
            }
            _ => false,
        }
    }

    pub(in crate::executor) fn join_backlog(
        &mut self,
        batch: BatchNumber,
        queued: Queued,
        loaded: &Loaded,
        draft: &mut Draft,
    ) {
        let fate = self.backlog_rows(&queued, loaded).map_or_else(|other| other, Undecided::Rows);
        self.conclude(batch, queued, fate, draft);
    }

    /// Refuses a message of a backlog unless the one before it is decided.
    pub(super) fn check_backlog_order(&self, key: &[u8]) -> Result<(), Undecided> {
        let machine = self.shard.machine();
        if machine.agenda.backlogs.before(key).is_some_and(|before| self.speculation.has_row(before) != Some(false)) {
            return Err(Undecided::Refused(Code::InProgress, "an earlier message waits for its turn"));
        }
        Ok(())
    }

    /// True if the entity has a backlog once everything in flight is applied.
    pub(in crate::executor) fn has_backlog(&self, receiver: &str) -> bool {
        let machine = self.shard.machine();
        let backlogs = &machine.agenda.backlogs;
        if (backlogs.messages() == 0 && !self.speculation.changes_rows()) || planted::is(Bug::OvertakeBacklog) {
            return false;
        }

        let prefix = Backlogs::prefix(receiver);
        backlogs.of(receiver).next_back().is_some_and(|(last, _)| self.speculation.has_row(last) != Some(false))
            || self.speculation.rows_under(&prefix).next().is_some()
    }

    /// Even a quick script costs much more than storing its message, so a stream that lags catches up in this way.
    fn is_lagging_script(&self, command: &Command) -> bool {
        let age = |received: Received| self.seams.clock.wall_micros().saturating_sub(received.number.time_micros());
        command.kind.script().is_some()
            && self.queue.len() + self.scheduler.turns().len() >= WAITING_MIN
            && command.received().map_or(0, age) >= LAG_MICROS_MIN
    }

    fn backlog_rows(&mut self, queued: &Queued, loaded: &Loaded) -> Result<Vec<AgendaChange>, Undecided> {
        let time_micros = self.next_time();
        let message = queued.internal().and_then(|internal| Some((internal, self.to_store(internal, time_micros)?)));
        let is_next = queued.received().is_none_or(|received| self.is_next_message(received));
        let Some((internal, envelope)) = message.filter(|_| is_next) else {
            return Err(Undecided::Refused(Code::InProgress, OUT_OF_ORDER));
        };

        self.check_row(internal, loaded)?;
        queued.command().map_or(Ok(()), |command| command.check_time(time_micros))?;

        let row = self.shard.machine().agenda.backlogs.append(&envelope, time_micros, internal.number());
        Ok(internal.settled_with(Some(row)))
    }
}
