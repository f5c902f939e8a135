//! The fate of a message or timer whose command exceeds a limit. A caller that learns the outcome is refused. For any
//! other, the limit counts as a failure of the kind, so that the work is kept for repaired code.

use berth_node_entity::erased;
use berth_node_entity::script::Failure;
use berth_node_storage::record::Status;
use berth_shared::problem::Code;

use crate::executor::agenda::internal::to_store;
use crate::executor::basis::Basis;
use crate::executor::command::Command;
use crate::executor::failures::script_failed;
use crate::executor::undecided::Undecided;
use crate::executor::verdict::Verdict;
use crate::metrics::Batches;
use crate::state::agenda::{self, Envelope};

/// Fails if the verdict is a refusal for a limit, and the command must be parked or put off instead.
pub(in crate::executor) fn check_limit(
    basis: &Basis,
    batches: &Batches,
    command: &Command,
    verdict: &Verdict,
    time_micros: u64,
) -> Result<(), Undecided> {
    let Some(internal) = command.internal.as_ref().filter(|_| verdict.outcome.status == Status::TooLarge) else {
        return Ok(());
    };
    let (entity, cause) = (command.key.as_str(), &*String::from_utf8_lossy(&verdict.outcome.reply));
    let (id, row) = (command.envelope().map(Envelope::id), internal.settles().map(|key| &key[..]));

    if command.is_heard() {
        batches.stopped_messages.increment();
        tracing::warn!(id, entity, cause, "a message is refused, because of a limit");
        return Ok(());
    }

    if command.kind.script().is_some() {
        // This only lists it among the errors of scripts.
        let failure = Box::new(Failure::invalid(cause.to_owned()));
        script_failed(basis, command, erased::Error::Script { kind: command.kind.name(), failure });
    }

    if let Some(envelope) = command.envelope() {
        basis.shard.machine().agenda.note_stopped(&command.key, envelope);
    }
    if id.is_some() && !row.is_some_and(agenda::is_parked) {
        batches.stopped_messages.increment();
    }

    // A later message may be the one that makes room in the entity.
    let must_yield = verdict.overfills_entity && row.is_none_or(agenda::is_in_order);
    if let Some(envelope) = to_store(internal, time_micros).filter(|_| must_yield) {
        tracing::warn!(
            id,
            entity,
            cause,
            "a message is parked until an operator retries it, because its receiver is full"
        );
        return Err(Undecided::Rows(internal.settled_with(Some(agenda::shelve(&envelope, internal.number())))));
    }
    tracing::warn!(id, entity, cause, "a message is parked or a timer is put off, because of a limit");
    Err(Undecided::Failed(Code::Internal, "it exceeds a limit"))
}
