//! The rules for removing an entity: when its guard objects, and which commands erase it after its deletion. Pure, except that a
//! kind's script blocks.

use super::{Halt, Life, Member};
use crate::EntityKey;
use crate::erased::{Accepted, Command, Error, Kind, Rejected, State, Verdict};
use crate::script::ScriptCommand;

/// Code of the rejection for a deletion or an erasure that a guard does not allow.
pub const NOT_DELETABLE: &str = "not-deletable";

/// The state that a deleted entity had before its tombstone.
#[derive(Clone, Debug)]
pub enum LastState {
    NotLoaded,
    /// Its events are gone or unreadable.
    Lost,
    Known(State),
}

/// The rejection for a client's deletion or erasure, if the kind's `deletable` objects.
pub fn refuse_deletion(kind: &dyn Kind, life: Life, state: &State) -> Result<Option<Rejected>, Error> {
    let detail = "the entity's kind does not allow a deletion in its present state";
    let objects = life == Life::Exists && !kind.deletable(state)?;
    Ok(objects.then(|| Rejected { reason: NOT_DELETABLE, detail: detail.to_owned() }))
}

/// The same for an entity with a pending call, which an erasure or the deletion of an ancestor would take along. The text names no
/// id, because the caller may have no right to that entity.
pub fn refuse_while_waiting(kind: &dyn Kind, life: Life, state: &State) -> Result<Option<Rejected>, Error> {
    Ok(refuse_deletion(kind, life, state)?.map(|rejected| {
        let kind = kind.name();
        let detail = format!(
            "this would remove an entity of the kind {kind} that waits for the result of a call, and is not deletable"
        );
        Rejected { detail, ..rejected }
    }))
}

/// True if the kind lists the command as erasing.
pub fn may_erase(kind: &dyn Kind, command: &Command) -> bool {
    command.may_erase || ScriptCommand::of(command).is_some_and(|own| kind.erasing().contains(&own.name))
}

/// The state on which an erasing command is decided if its entity or an ancestor is deleted. `None` if nothing is left to erase, or
/// if the erasure of an ancestor covers the entity.
pub fn state_to_erase(
    kind: &dyn Kind,
    key: &EntityKey,
    entity: Member,
    mut ancestors: impl Iterator<Item = Life>,
) -> Result<Option<State>, Halt> {
    if !ancestors.all(|life| matches!(life, Life::Exists | Life::Deleted)) {
        return Ok(None);
    }
    let is_current = |state: &State| kind.script().is_none_or(|script| !script.is_outdated(state));
    match (entity.life, entity.last) {
        // The sweep of a deleted ancestor has not reached it yet.
        (Life::Exists, _) if is_current(&entity.state) => Ok(Some(entity.state)),
        (Life::Exists, _) => Err(Halt::Outdated(key.clone())),
        (Life::Deleted, LastState::Known(state)) if is_current(&state) => Ok(Some(state)),
        (Life::Deleted, LastState::Known(_) | LastState::NotLoaded) => {
            Err(Halt::MissingLastState(key.clone(), entity.version))
        }
        _ => Ok(None),
    }
}

/// Returns a decision that erases its entity, and does nothing else. Only such a one counts if it is made on the
/// [last state](state_to_erase). Any other could give a user what the deletion has taken away, as by accepting a withdrawn invitation.
pub fn only_erases(decided: Result<Verdict, Error>) -> Result<Option<Accepted>, Error> {
    let accepted = match decided {
        Ok(Verdict::Accepted(accepted)) => accepted,
        Ok(Verdict::Rejected(_)) | Err(Error::Asks(_) | Error::TooLarge { .. } | Error::Invalid { .. }) => {
            return Ok(None);
        }
        Err(error) => return Err(error),
    };
    let erases = matches!(accepted.events.as_slice(), [only] if only.is_erasure());
    let does_more = accepted.reply != "null" || !accepted.messages.is_empty() || !accepted.calls.is_empty();
    Ok((erases && !does_more).then_some(accepted))
}
