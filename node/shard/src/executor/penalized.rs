//! Keeps the executor from running a command that has hung or crashed a node. The check comes after that of the idempotency key, so a
//! retry still gets the outcome of an attempt that has ended.

use berth_shared::views::penalty_view::Scope;

use super::command::{Action, Command};
use super::undecided::Undecided;
use crate::Shard;
use crate::state::kinds::penalties::{self, Ruling};

const HELD: &str = "this command is still running on another node, and this attempt has written nothing; try again";
const OF_ENTITY: &str = "this command has hung or crashed a node, so it is refused on this entity for up to an hour, and this \
                         attempt has written nothing; an operator can allow it with `berth penalties`";
const OF_FAMILY: &str = "this command has hung or crashed nodes, so it is refused in this family for up to an hour, and this \
                         attempt has written nothing; an operator can allow it with `berth penalties`";
const OF_KIND: &str = "this command has hung or crashed nodes, so it is refused on all entities for up to five minutes, and \
                       this attempt has written nothing; an operator can allow it with `berth penalties`";

impl Command {
    pub(super) fn check_penalty(&self, shard: &Shard) -> Result<(), Undecided> {
        let ruling = match self.action {
            Action::Penalized(ruling) => Some(ruling),
            _ => shard.penalties().ruling(&self.key, self.name()),
        };
        match ruling {
            None => Ok(()),
            Some(Ruling::Held) => Err(Undecided::Delayed(HELD)),
            Some(Ruling::Refused(Scope::Entity)) => Err(Undecided::Penalized(OF_ENTITY)),
            Some(Ruling::Refused(Scope::Family)) => Err(Undecided::Penalized(OF_FAMILY)),
            Some(Ruling::Refused(Scope::Kind)) => Err(Undecided::Penalized(OF_KIND)),
        }
    }

    /// The name under which the command is watched and penalized. Each way to remove an entity has its own, so the penalty of another
    /// command never stands in its way.
    pub(super) fn name(&self) -> &'static str {
        match &self.action {
            _ if self.is_timer() => penalties::TIMER,
            Action::Run(own) => own.name(),
            Action::Delete | Action::Erase if self.is_forced() => penalties::FORCED_REMOVAL,
            Action::Delete => penalties::DELETION,
            Action::Erase => penalties::ERASURE,
            Action::Merge(_) => penalties::MERGE,
            _ => penalties::UPKEEP,
        }
    }
}
