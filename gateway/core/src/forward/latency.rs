//! Selects the attempts whose latency says something about a node's load. Pure.

use berth_shared::problem::Code;

use super::verdict::{Attempt, Operation};

/// Properties that decide whether an attempt's latency counts.
#[derive(Clone, Copy, Debug)]
pub(super) struct AttemptTraits {
    pub(super) operation: Operation,
    /// False if the node may have waited before it answered: for an event, or for its replica to catch up.
    pub(super) is_timed: bool,
    /// True for a command to a node that limits its own queue.
    pub(super) is_shed_by_node: bool,
}

/// Classifies an attempt for the adaptive limit: true if it was answered, so that its duration is that of the node's work, and
/// false if it was given up, so that its duration is a lower bound. `None` if the duration says nothing about load, because the
/// node may have waited, the read is long by nature, or nobody has worked on it.
pub(super) fn classify(traits: AttemptTraits, attempt: Attempt) -> Option<bool> {
    match traits.operation {
        _ if !traits.is_timed => return None,
        Operation::Command
        | Operation::SequencedCommand
        | Operation::Creation
        | Operation::Read
        | Operation::SharedRead
        | Operation::ReplicaRead
        | Operation::UpcastRead
        | Operation::Survival
        | Operation::Merge => {}
        Operation::LongRead | Operation::Presence => return None,
    }
    match attempt {
        // An immediate refusal says nothing about the latency of other requests.
        Attempt::Refused {
            code: Code::Overloaded | Code::Unavailable | Code::NeedsUpdate | Code::UnknownOutcome,
            ..
        }
        | Attempt::Shed { .. }
        | Attempt::WrongOwner
        | Attempt::NoOwner
        | Attempt::NodeBusy
        | Attempt::NotExecuted => None,
        Attempt::Answered | Attempt::Refused { .. } => Some(true),
        Attempt::MaybeExecuted => Some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_nodes_have_worked_on_is_timed() {
        let refused = |code| Attempt::Refused { code, decided: false };
        for (attempt, expected) in [
            (Attempt::Answered, Some(true)),
            (refused(Code::Rejected), Some(true)),
            (refused(Code::NotFound), Some(true)),
            (refused(Code::Overloaded), None),
            (refused(Code::Unavailable), None),
            (Attempt::MaybeExecuted, Some(false)),
            (Attempt::NodeBusy, None),
            (Attempt::NoOwner, None),
            (Attempt::WrongOwner, None),
            (Attempt::NotExecuted, None),
        ] {
            let traits = |operation| AttemptTraits { operation, is_timed: true, is_shed_by_node: false };
            assert_eq!(classify(traits(Operation::Command), attempt), expected, "{attempt:?}");
            assert_eq!(classify(traits(Operation::Read), attempt), expected, "{attempt:?}");
            assert_eq!(classify(traits(Operation::LongRead), attempt), None, "{attempt:?}");
            let waiting = AttemptTraits { is_timed: false, ..traits(Operation::Read) };
            assert_eq!(classify(waiting, attempt), None, "{attempt:?}");
        }
    }
}
