//! Checks and records the sequence numbers of commands (rule Q1). A command runs only if its number is higher than its sender's
//! stored one, and every decision of the entity, a rejection too, stores the number.

pub(super) mod senders;

use berth_node_storage::record::{AgendaChange, Outcome, SequenceRow, Status};
use berth_shared::ids::{Term, Version};
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Refusal, Response};
use berth_shared::protocol::sequence::Number;

use super::admission::JOINED_MAX;
use super::{Executor, Loaded};
use crate::executor::command::Command;

/// Stands in for the detail of a refusal, which the row does not keep.
const REFUSED_BEFORE: &str = "the command with this sequence number was refused when it first arrived";

impl Executor {
    /// Returns the command, unless it must wait because a record of its sender is under way.
    pub(super) fn wait_for_sender(&mut self, mut command: Command) -> Option<Command> {
        let waiting = command.sequence.as_ref().and_then(|sequence| self.senders.waiting_for(&sequence.key));
        let Some(waiting) = waiting else { return Some(command) };
        if command.is_expired(self.seams.clock.now()) {
            command.answer.expire();
        } else if waiting.len() >= JOINED_MAX {
            command.answer.refuse(Code::Overloaded, "too many commands of this sender wait for the entity");
        } else {
            command.answer.exempt();
            waiting.push(command);
        }
        None
    }

    /// Answers a command whose number is not higher than the stored one. Returns any other.
    pub(super) fn check_sequence(&mut self, term: Term, command: Command, loaded: &Loaded) -> Option<Command> {
        let Some(sequence) = &command.sequence else { return Some(command) };
        let stored = match loaded.sequences.get(&sequence.key) {
            Some(Some(stored)) => stored,
            Some(None) => return Some(command),
            // Its row is read with the next batch.
            None => {
                self.queue.defer(command);
                return None;
            }
        };
        match SequenceRow::decode(stored.clone()) {
            Some(row) if sequence.number > row.number => return Some(command),
            Some(SequenceRow { number, version, status, reason })
                if sequence.number == number && !self.may_be_forgotten(&command, version, loaded) =>
            {
                let reply = if status == Status::Accepted { "null" } else { REFUSED_BEFORE };
                self.answer_again(term, command, Outcome { status, reply: reply.into(), reason }, version, None);
            }
            Some(row) => self.refuse_passed(term, command, row.number),
            None => {
                tracing::error!(shard = %self.shard.id(), "cannot decode a stored sequence number");
                command.answer.refuse(Code::Unavailable, "the node cannot read the sender's sequence number");
            }
        }
        None
    }

    /// True if this version of the command's entity may be that of a forgotten one, whose outcome must not pass for the next one's.
    fn may_be_forgotten(&self, command: &Command, version: Version, loaded: &Loaded) -> bool {
        self.shard.floor(command.key.kind()).is_some_and(|floor| version <= floor.version)
            && self.applied_view(&command.key, &*command.kind, loaded).is_none_or(|view| view.version != version)
    }

    /// The outcome of a lower number is not kept, and a success in its place could hide a rejection.
    fn refuse_passed(&self, term: Term, command: Command, highest: Number) {
        if !self.group.holds_lease(term) {
            return command.answer.send(Response::WrongOwner { owner: None });
        }
        command.answer.send(Response::Refused(Refusal {
            code: Code::Repeated,
            detail: &format!(
                "this sender has reached the sequence number {highest} at this entity; lower numbers are not run, and their \
                 outcomes are not kept"
            ),
            reason: None,
            current_version: None,
            replayed: true,
            seen: Some(self.shard.seen()),
            violations: Vec::new(),
        }));
    }
}

impl Command {
    /// The row that stores the command's sequence number, if it has one.
    pub(super) fn sequence_row(&self, outcome: &Outcome, version: Version) -> Option<AgendaChange> {
        let sequence = self.sequence.as_ref()?;
        if outcome.status != Status::Accepted && planted::is(Bug::RejectionLeavesNoSequence) {
            return None;
        }
        let Outcome { status, reason, .. } = outcome.clone();
        let row = SequenceRow { number: sequence.number, version, status, reason };
        Some(AgendaChange { key: sequence.key.clone(), row: Some(row.encode()) })
    }
}
