//! Refuses a command whose name or body does not fit its kind. That happens only after the checks of its key and sequence number, because
//! an earlier attempt may have been applied: by a release of the kind that accepted the body, or with another body. A client
//! would take a 400 for proof that it was not, and send the command again under a new key.

use berth_node_entity::erased;
use berth_shared::ids::Term;
use berth_shared::problem::Code;

use super::command::{Action, Command};
use super::undecided::Stop;
use crate::group::Group;

impl Command {
    /// Answers an admitted command whose body is invalid, and stores nothing for it. Returns any other.
    pub(super) fn check_body(self, group: &dyn Group, term: Term) -> Option<Self> {
        // A message is answered or parked when it is decided.
        if self.internal.is_some() {
            return Some(self);
        }

        // A library such as zod judges the body only when the script runs.
        let own = self.ahead.prepared.as_ref().and_then(|prepared| prepared.own.as_ref());
        let scripted = own.and_then(|own| own.result.as_ref().err());
        let (code, detail, violations) = match (&self.action, scripted) {
            (Action::Invalid { detail, violations }, _)
            | (_, Some(Stop::Failed(erased::Error::Invalid { detail, violations }))) => {
                (Code::InvalidRequest, detail, &violations[..])
            }
            (Action::Unknown(detail), _) => (Code::UnknownCommand, detail, &[][..]),
            _ => return Some(self),
        };

        // A former owner may not know of the earlier attempt.
        if !group.holds_lease(term) {
            self.answer.refuse_as_not_owner();
            return None;
        }

        self.answer.refuse_body(code, detail, violations);
        None
    }
}
