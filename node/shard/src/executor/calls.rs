//! The executor's rules for calls: which decisions may make them, and what becomes of them when their entity is deleted.

use std::collections::BTreeSet;

use bytes::Bytes;

use berth_node_entity::call;
use berth_node_storage::record::{AgendaChange, EventBody, Status};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;

use super::Executor;
use super::batching::Undecided;
use crate::executor::command::{Action, Command};
use crate::executor::decide::{Verdict, View};
use crate::messaging::agenda::{self, CallKey, Removal, calls_of};
use crate::messaging::internal::InternalCommand;

impl Executor {
    /// Refuses a decision with an invalid call, and one by which an entity deletes itself although a result is to come. A caller that
    /// learns the outcome gets a rejection; otherwise a message is parked and a timer is put off.
    pub(super) fn check_calls(&self, view: &View, command: &Command, verdict: &mut Verdict) -> Result<(), Undecided> {
        let deletes_itself = verdict.deleted && !verdict.events.is_empty() && matches!(command.action, Action::Run(_));
        if verdict.calls.is_empty() && !deletes_itself {
            return Ok(());
        }
        if verdict.events.is_empty() {
            // It deletes an entity that does not exist, which writes nothing.
            verdict.calls.clear();
        }
        if !verdict.calls.is_empty() && !self.config.version.allows(ClusterVersion::CALLS) {
            let detail = "the command makes a call, which is possible once all nodes and gateways are updated";
            return Err(Undecided::Failed(Code::Unavailable, detail));
        }
        let (reason, detail) = match call::refuse_invalid(&verdict.calls) {
            Some(rejected) => (rejected.reason, rejected.detail),
            None if deletes_itself && self.awaits_call(command, verdict) => {
                ("not-deletable", call::PENDING_AT_DELETION.to_owned())
            }
            None => return Ok(()),
        };
        if command.internal.is_none() || command.envelope().is_some_and(|envelope| envelope.answer.is_some()) {
            *verdict = Verdict::refused(view, Status::Rejected, detail, reason);
            return Ok(());
        }
        tracing::error!(kind = command.key.kind(), error = detail, "a kind failed to handle a command");
        Err(Undecided::Failed(Code::Internal, "its calls do not allow it"))
    }

    /// The row that tells an entity's calls about its deletion or erasure, if it has any.
    pub(super) fn removal_row(&self, entity: &EntityKey, verdict: &Verdict, time_micros: u64) -> Option<AgendaChange> {
        let last = verdict.events.last().filter(|_| verdict.deleted)?;
        let has_calls = !verdict.calls.is_empty()
            || self.call_keys(entity, 1).iter().any(|key| CallKey::read(key).is_some())
            || self.shard.machine().agenda.has_parked_result(entity)
            || self
                .speculation
                .rows_under(&agenda::parked_between(entity.as_str(), entity.as_str()))
                .any(|key| agenda::is_of_call(key));
        let removal = if EventBody::is_erasure(last) { Removal::Erased } else { Removal::Deleted };
        has_calls.then(|| removal.row(entity, time_micros))
    }

    /// Drops the result of a call whose entity was deleted, so that it never reaches a successor under that id.
    pub(super) fn check_result(&self, internal: &InternalCommand) -> Result<(), Undecided> {
        let InternalCommand::Retry { envelope, key } = internal else { return Ok(()) };
        let Some(entity) = agenda::is_of_call(key).then(|| envelope.receiver()).flatten() else { return Ok(()) };
        let Some(removal) = Removal::since(internal.number().time_micros(), self.call_keys(&entity, 0).iter()) else {
            return Ok(());
        };
        if removal == Removal::Deleted {
            self.batches.orphaned_results.increment();
            tracing::warn!(id = envelope.id(), "the result of a call is dropped, because its entity was deleted");
        }
        Err(Undecided::Discarded)
    }

    /// True if the entity has a call besides the one that is being answered, or if this decision waits for another one.
    fn awaits_call(&self, command: &Command, verdict: &Verdict) -> bool {
        let (keys, answered) =
            (self.call_keys(&command.key, usize::MAX), command.internal.as_ref().and_then(|of| of.settles()));
        let others = keys.iter().filter(|key| Some(*key) != answered).filter_map(|key| CallKey::read(key));
        verdict.calls.iter().any(|call| call.answer.is_some())
            || others.into_iter().any(|call| Removal::since(call.made_micros, keys.iter()).is_none())
    }

    /// The keys of an entity in the lane of calls, once everything in flight is applied: all removals, and of its applied calls the
    /// first `calls_max`.
    fn call_keys(&self, entity: &EntityKey, calls_max: usize) -> BTreeSet<Bytes> {
        let (prefix, machine) = (calls_of(entity), self.shard.machine());
        let kept = || machine.agenda.calls.under(&prefix).filter(|key| self.speculation.has_row(key) != Some(false));
        let is_removal = |key: &&Bytes| Removal::read(key).is_some();
        let applied = kept().take_while(is_removal).chain(kept().skip_while(is_removal).take(calls_max));
        applied.chain(self.speculation.rows_under(&prefix)).cloned().collect()
    }
}
