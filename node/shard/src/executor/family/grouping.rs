//! Turns the relatives of a decision into the other records of its group. A relative that changes gets all that a command of its own
//! would: reactions, claims, messages, calls and its timer. One that was only read gets a record without events, so that the group
//! is dropped if that entity is at another version (rule W1).

use berth_node_entity::erased;
use berth_node_storage::record::{Agenda, EventBody, Fingerprint, KeyOrigin, Outcome, Record, RequestKey, Status};
use berth_shared::ids::Version;
use berth_shared::key::{EntityKey, segments_of};
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::protocol::message::Precondition;
use bytes::Bytes;

use super::kin::{Relative, Seen};
use crate::executor::agenda::calls::CallRules;
use crate::executor::batching::{Undecided, metadata_of};
use crate::executor::command::{Action, Ahead, Command};
use crate::executor::decide::{Verdict, View};
use crate::executor::in_flight::Recorded;
use crate::executor::scripts::computing::Timers;
use crate::executor::speculation::BatchNumber;
use crate::executor::{Draft, Executor, Loaded};
use crate::reports::failure_with;

/// Limit on the records of one command, encoded. A frame between nodes has 4 MiB, and the batch may be nearly full already.
const ENCODED_BYTES_MAX: usize = 3328 * 1024;
/// Upper bounds on the fixed fields of an encoded record, and on its metadata without the principal.
pub(in crate::executor) const RECORD_BYTES: usize = 80;
const METADATA_BYTES: usize = 768;

/// The records of a command besides that of its own entity. The entities that change come first, parents before their children and
/// tombstones last, so that readers of the feed never see a child without its parent.
#[derive(Default)]
pub(in crate::executor) struct RecordGroup {
    parts: Vec<Part>,
    /// The number of parts that come before the command's own record.
    pub(in crate::executor) before_own: usize,
}

struct Part {
    /// A stand-in for the relative's commands.
    command: Command,
    view: View,
    verdict: Verdict,
    timers: Option<Timers>,
    time_micros: u64,
    agenda: Option<Box<Agenda>>,
    /// The version that the verdict's events follow.
    base_version: Version,
    /// Set if the relative begins above a floor: the event that leads to `base_version`.
    opening: Option<EventBody>,
}

impl RecordGroup {
    pub(in crate::executor) fn has_changes(&self) -> bool {
        self.parts.iter().any(Part::changes)
    }

    pub(in crate::executor) fn deletes(&self) -> bool {
        self.parts.iter().any(|part| part.changes() && part.verdict.deleted)
    }

    pub(in crate::executor) fn first_changed(&self) -> Option<&EntityKey> {
        self.parts.iter().find(|part| part.changes()).map(|part| &part.command.key)
    }

    pub(in crate::executor) fn keys(&self) -> impl Iterator<Item = &EntityKey> {
        self.parts.iter().map(|part| &part.command.key)
    }

    /// The number of messages and calls.
    pub(in crate::executor) fn sent(&self) -> usize {
        self.parts.iter().map(|part| part.verdict.messages.len() + part.verdict.calls.len()).sum()
    }

    /// Leaves only read records.
    fn drop_changes(&mut self) {
        for part in &mut self.parts {
            (part.verdict, part.agenda) = (Verdict::without_events(&part.view, Outcome::done()), None);
            (part.base_version, part.opening) = (part.view.version, None);
        }
    }

    /// Refuses the command if its records would not fit into a message to the other replicas, and returns true then. The limits of a
    /// decision do not ensure that, because they leave out reactions, ids and envelopes.
    pub(in crate::executor) fn refuse_if_too_large(
        &mut self,
        (view, command, own): (&View, &Command, &mut Verdict),
        agenda: Option<&Agenda>,
    ) -> bool {
        let bytes = |key, verdict, agenda| encoded_bytes(key, verdict, agenda) + command.principal.len();
        let parts = self.parts.iter().map(|part| bytes(&part.command.key, &part.verdict, part.agenda.as_deref()));
        let openings = self.parts.iter().filter_map(|part| part.opening.as_ref()).map(event_bytes);
        let size = parts.chain(openings).sum::<usize>() + bytes(&command.key, own, agenda);
        if size <= ENCODED_BYTES_MAX {
            return false;
        }
        let (kind, what) = (command.kind.name(), "the events, messages and reactions of a command");
        let detail = erased::Error::TooLarge { kind, what, size, size_max: ENCODED_BYTES_MAX }.to_string();
        *own = Verdict::refused(view, Status::TooLarge, detail, "");
        self.drop_changes();
        true
    }

    /// Splits off the parts that follow the command's own record.
    pub(in crate::executor) fn after_own(&mut self) -> Self {
        Self { parts: self.parts.split_off(self.before_own), before_own: 0 }
    }
}

impl Part {
    fn changes(&self) -> bool {
        !self.verdict.events.is_empty()
    }
}

impl Executor {
    /// Checks the changes of the relatives like those of any command. If one is refused, so is `own`, and nothing changes.
    pub(in crate::executor) fn group_of(
        &mut self,
        (view, command, own): (&View, &Command, &mut Verdict),
        relatives: Vec<Relative>,
    ) -> Result<RecordGroup, Undecided> {
        let mut parts = Vec::with_capacity(relatives.len());
        for Relative { seen, change, timers } in relatives {
            let follower = follower(command, &seen);
            let verdict = match change.filter(|_| own.outcome.status == Status::Accepted) {
                Some(change) => self.check_change(&seen.view, &follower, change, command)?,
                None => Verdict::without_events(&seen.view, Outcome::done()),
            };
            if verdict.outcome.status != Status::Accepted {
                *own = Verdict::without_events(view, verdict.outcome.clone());
            }
            parts.push(Part {
                command: follower,
                base_version: seen.view.version,
                view: seen.view,
                verdict,
                timers,
                time_micros: 0,
                agenda: None,
                opening: None,
            });
        }
        if own.outcome.status != Status::Accepted {
            parts.iter_mut().for_each(|part| part.verdict = Verdict::without_events(&part.view, Outcome::done()));
        }
        parts.sort_by_key(|part| rank(&part.command.key, &part.verdict));
        if planted::is(Bug::OmitReadRecord) {
            parts.retain(Part::changes);
        }
        if planted::is(Bug::HalfAGroup) && parts.first().is_some_and(Part::changes) {
            parts.remove(0);
        }
        let own_rank = rank(&command.key, own);
        let before_own = parts.partition_point(|part| rank(&part.command.key, &part.verdict) < own_rank);
        Ok(RecordGroup { parts, before_own })
    }

    fn check_change(
        &mut self,
        view: &View,
        follower: &Command,
        mut change: Verdict,
        command: &Command,
    ) -> Result<Verdict, Undecided> {
        self.add_reactions(view, follower, &mut change).map_err(|error| self.stopped(follower, error.into()))?;
        let mut change = self.check_messages(view, follower, change)?;
        CallRules::of(self).check_calls(view, follower, &mut change)?;
        if change.outcome.status != Status::Accepted && !command.is_heard() {
            let error = &*String::from_utf8_lossy(&change.outcome.reply);
            let summary =
                format!("the messages or calls of a relative of kind {} do not allow it", follower.key.kind());
            command.answer.note_failure(failure_with(summary, error));
            return Err(Undecided::Failed(Code::Internal, "the messages or calls of a relative do not allow it"));
        }
        Ok(change)
    }

    /// Gives each part its time, from `first_micros` on, its versions and its changes of the agenda. Returns the time of
    /// the command's own record.
    pub(in crate::executor) fn schedule(
        &mut self,
        group: &mut RecordGroup,
        command: &Command,
        first_micros: u64,
        loaded: &Loaded,
    ) -> Result<u64, Undecided> {
        let mut times = vec![first_micros];
        times.extend(group.parts.iter().map(|_| self.next_time()));
        let own_micros = times.remove(group.before_own);
        for (part, time_micros) in group.parts.iter_mut().zip(times) {
            part.time_micros = time_micros;
            if part.changes() {
                let decided = (&part.view, &part.command, &part.verdict);
                part.agenda = self.effects_of(decided, part.timers, time_micros, command, loaded)?;
                if !planted::is(Bug::RelativeIgnoresFloor) {
                    part.base_version = self.version_before(&part.view, &part.command.key, &part.verdict);
                    part.opening = self.opening(decided, part.base_version)?;
                }
            }
            if let Some(agenda) = &part.agenda {
                self.check_room(command, &agenda.rows)?;
            }
        }
        Ok(own_micros)
    }

    /// Adds the records of `group` to the batch. Their events have the metadata of `command`.
    pub(in crate::executor) fn record_group(
        &mut self,
        batch: BatchNumber,
        command: &Command,
        group: RecordGroup,
        draft: &mut Draft,
    ) {
        let metadata = if group.has_changes() { metadata_of(command) } else { Bytes::new() };
        for Part { command: follower, verdict, time_micros, agenda, base_version, opening, .. } in group.parts {
            let changed = !verdict.events.is_empty();
            if changed {
                let version = base_version + verdict.events.len() as Version;
                let next = self.view_after(&follower, version, &verdict);
                self.speculation.change_relative(batch, command, follower.key.clone(), next);
            }
            let metadata = if changed { metadata.clone() } else { Bytes::new() };
            let mut events = self.note_effects(batch, &follower, verdict, agenda.as_deref(), draft);
            let base_version = base_version - Version::from(opening.is_some());
            if let Some(opening) = opening {
                draft.bytes += opening.data.len();
                events.insert(0, opening);
            }
            draft.bytes += metadata.len();
            draft.records.push(Record {
                key: follower.key,
                request: follower.request,
                base_version,
                time_micros,
                outcome: Outcome::done(),
                events,
                metadata,
                agenda,
                is_joined: false,
            });
            draft.decided.push(Recorded::Relative);
        }
    }
}

/// An upper bound on the size of an entity's record, without the principal.
fn encoded_bytes(key: &EntityKey, verdict: &Verdict, agenda: Option<&Agenda>) -> usize {
    let events = verdict.events.iter().map(event_bytes);
    let rows = agenda.iter().flat_map(|agenda| &agenda.rows);
    let rows = rows.map(|change| 7 + change.key.len() + change.row.as_ref().map_or(0, Bytes::len));
    let metadata = if verdict.events.is_empty() { 0 } else { METADATA_BYTES };
    RECORD_BYTES + key.as_str().len() + verdict.outcome.reply.len() + metadata + events.chain(rows).sum::<usize>()
}

fn event_bytes(event: &EventBody) -> usize {
    5 + event.event_type.len() + event.data.len()
}

/// The place of an entity's record in its group.
fn rank(key: &EntityKey, verdict: &Verdict) -> (u8, isize) {
    let depth = segments_of(key.kind()).cast_signed();
    match (verdict.events.is_empty(), verdict.deleted) {
        (false, false) => (0, depth),
        (false, true) => (1, -depth),
        (true, _) => (2, 0),
    }
}

fn follower(command: &Command, Seen { key, kind, .. }: &Seen) -> Command {
    Command {
        key: key.clone(),
        kind: kind.clone(),
        action: Action::Follow,
        precondition: Precondition::None,
        // Only the audit log reads it.
        principal: if kind.erasing().is_empty() { String::new() } else { command.principal.clone() },
        client: None,
        request: RequestKey { fingerprint: Fingerprint([0; 16]), origin: KeyOrigin::Internal, ..command.request },
        other_scope: None,
        other_fingerprint: None,
        answer: command.answer.stand_in(),
        internal: None,
        sequence: None,
        ahead: Ahead::default(),
        ..*command
    }
}
