//! The executor's part in forgetting: the record that forgets deleted entities, and the versions of the entities that begin later.
//!
//! A kind's code sees a forgotten id as unused, at version 0. Only the records, and the messages and calls that name a version, are
//! moved above the kind's [`Floor`].

use bytes::Bytes;

use berth_node_storage::record::{EventBody, RowSort, SUMMARY, Status};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Precondition;

use super::basis::Basis;
use super::command::{Action, Command};
use super::decide;
use super::failures::kind_failed;
use super::pipeline::Pipeline;
use super::undecided::Undecided;
use super::verdict::{Verdict, View};
use crate::Shard;
use crate::state::agenda::{Floor, forgotten};

/// The entities must be of one kind, and each comes with its own tombstone. The record ends its batch, and nothing is decided until
/// it is applied. So no decision rests on an entity that is gone, or on a floor that has risen.
pub(super) fn decide_forgetting(
    shard: &Shard,
    pipeline: &mut Pipeline,
    tombstones: &[(EntityKey, Floor)],
) -> Undecided {
    let Some((first, _)) = tombstones.first() else { return Undecided::Rows(Vec::new()) };
    let before = shard.floor(first.kind()).unwrap_or_default();
    let floor = tombstones.iter().map(|(_, own)| *own).fold(before, Floor::covering);

    pipeline.begin_settling();
    let rows = tombstones.iter().map(|(key, own)| forgotten(key, own.version));
    Undecided::Rows(rows.chain([floor.row(first.kind())]).collect())
}

/// The summary that must precede the events of a verdict, if those follow the version `before`.
pub(super) fn opening(
    basis: &Basis,
    view: &View,
    command: &Command,
    verdict: &Verdict,
    before: Version,
) -> Result<Option<EventBody>, Undecided> {
    if before == view.version || verdict.erases() {
        return Ok(None);
    }
    let data = command.kind.state_json(&command.kind.initial()).map_err(|error| kind_failed(basis, command, error))?;
    Ok(Some(EventBody { event_type: SUMMARY.into(), data }))
}

/// Lets the erasure of an unused id write its tombstone, if the id may be forgotten. The archive and mirrors may still have its data.
/// It also does so if messages wait for the id, because only a tombstone drops those.
pub(super) fn erase_forgotten(
    basis: &Basis,
    view: &View,
    command: &Command,
    verdict: &mut Verdict,
) -> Result<(), Undecided> {
    if verdict.outcome.status != Status::NotFound
        || view.version > 0
        || !matches!(command.action, Action::Erase)
        || command.precondition != Precondition::None
    {
        return Ok(());
    }

    let may_be_forgotten = command.kind.forget_after().is_some() || basis.shard.floor(command.key.kind()).is_some();
    if may_be_forgotten || (!command.kind.is_replicated() && has_waiting_messages(basis, &command.key)) {
        let erasure = decide::delete(view, command, EventBody::erasure());
        *verdict = erasure.map_err(|error| kind_failed(basis, command, error))?;
    } else {
        // Its first command may have failed.
        basis.shard.forget_reports(&command.key);
    }
    Ok(())
}

/// True if a message for this entity is parked, postponed, or in its backlog.
fn has_waiting_messages(basis: &Basis, key: &EntityKey) -> bool {
    let prefix = [RowSort::Parked.prefix(), key.as_str().as_bytes(), &[0]].concat();
    let is_kept = |key: &Bytes| basis.speculation.has_row(key) != Some(false);
    let has_parked = basis.shard.machine().agenda.parked_under(&prefix).any(is_kept)
        || basis.speculation.rows_under(&prefix).next().is_some();
    let has_postponed = basis.shard.machine().agenda.postponed_tally().is_some_and(|tally| tally.has_receiver(key));
    has_parked || has_postponed || basis.has_backlog(key.as_str())
}
