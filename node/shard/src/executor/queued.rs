//! The items of the executor's queue: commands that an entity decides, and commands that only change the agenda.

use berth_node_storage::record::{Received, RequestKey};
use berth_shared::seam::BootInstant;

use super::command::{Answer, Command};
use super::internal_command::InternalCommand;
use crate::Shard;
use crate::state::agenda::Envelope;

/// Both sorts share one queue, because the messages of a delivery must stay in order whether they are run or stored.
#[derive(Debug)]
pub enum Queued {
    Entity(Command),
    Agenda(AgendaCommand),
}

/// An internal command for which no entity is loaded or run. If it is a message or timer that this program cannot run, it is
/// parked or put off.
#[derive(Debug)]
pub struct AgendaCommand {
    pub internal: InternalCommand,
    pub request: RequestKey,
    /// Nobody waits for the answer after this time.
    pub deadline: BootInstant,
    pub answer: Answer,
}

impl Queued {
    pub(super) fn command(&self) -> Option<&Command> {
        match self {
            Self::Entity(command) => Some(command),
            Self::Agenda(_) => None,
        }
    }

    pub(super) fn internal(&self) -> Option<&InternalCommand> {
        match self {
            Self::Entity(command) => command.internal.as_deref(),
            Self::Agenda(command) => Some(&command.internal),
        }
    }

    /// True if a split has given the command's entity to another shard.
    pub(super) fn has_left(&self, shard: &Shard) -> bool {
        match self {
            Self::Entity(command) => shard.has_lost(&command.key),
            Self::Agenda(_) if shard.part().is_founding() => false,
            Self::Agenda(command) => match &command.internal {
                InternalCommand::Timer { entity, .. } => shard.has_lost(entity),
                internal => internal.envelope().and_then(Envelope::receiver).is_some_and(|key| shard.has_lost(&key)),
            },
        }
    }

    pub(super) fn request(&self) -> RequestKey {
        let (Self::Entity(Command { request, .. }) | Self::Agenda(AgendaCommand { request, .. })) = self;
        *request
    }

    pub(super) fn received(&self) -> Option<Received> {
        self.internal()?.received()
    }

    pub(super) fn is_expired(&self, now: BootInstant) -> bool {
        match self {
            Self::Entity(command) => command.is_expired(now),
            Self::Agenda(command) => now > command.deadline,
        }
    }

    pub(super) fn answer(&self) -> &Answer {
        let (Self::Entity(Command { answer, .. }) | Self::Agenda(AgendaCommand { answer, .. })) = self;
        answer
    }

    pub(super) fn into_answer(self) -> Answer {
        let (Self::Entity(Command { answer, .. }) | Self::Agenda(AgendaCommand { answer, .. })) = self;
        answer
    }
}

impl From<Command> for Queued {
    fn from(command: Command) -> Self {
        Self::Entity(command)
    }
}
