//! Commands that come from the agenda: messages of other entities, and timers. They are decided like those of clients, and their
//! record says what that means for the agenda. What a kind fails to handle is set aside, so that it does not hold up others.

use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::telemetry::Traceparent;
use bytes::Bytes;
use smallvec::SmallVec;

use super::deciding::Undecided;
use super::{Draft, Executor, Loaded};
use crate::executor::command::{Action, Command, Errand};
use crate::executor::decide::{Verdict, View};
use crate::executor::in_flight::Decided;
use crate::executor::speculation::BatchNumber;
use crate::messaging::agenda::{self, Envelope, Sending};
use crate::messaging::chains::LOANS_MAX;
use berth_node_entity::{self as entity, erased};
use berth_node_storage::record::{Agenda, AgendaChange, MessageNumber, Outcome, Received, Record, Status};

/// Least time between two calls of one entity's timer.
const CALLS_MICROS_MIN: u64 = 100_000;
/// Interval at which a timer is tried while there is no room for its messages.
const NO_ROOM_MICROS: u64 = 5 * 1_000_000;

impl Executor {
    /// Returns a message that follows the last one decided from its shard. Others are refused, and are sent again if needed.
    pub(super) fn admit_message(&mut self, command: Command) -> Option<Command> {
        let Some(Received { from, previous, .. }) = command.received() else { return Some(command) };
        if planted::is(Bug::ReceiveTwice) {
            return Some(command);
        }
        let known = self.speculation.received(from);
        let last = known.unwrap_or_else(|| self.shard.machine().agenda.received(from));
        if previous == last {
            return Some(command);
        }
        command.answer.refuse(Code::InProgress, "the message does not follow the last one");
        None
    }

    /// The record for a message or a call that its receiver cannot handle; `None` if it stays where it is.
    pub(super) fn set_aside(&self, command: &Command) -> Option<Vec<AgendaChange>> {
        if command.is_timer() {
            return Some(self.put_off(command, agenda::FAILED_CALL_MICROS));
        }
        let parked = agenda::park(command.envelope()?, command.number());
        (command.settles() != Some(&parked.key)).then(|| command.settled_with(Some(parked)))
    }

    fn put_off(&self, command: &Command, interval_micros: u64) -> Vec<AgendaChange> {
        command.settled_with(Some(agenda::put_off(self.seams.clock.wall_micros(), interval_micros, &command.key)))
    }

    /// Refuses a command whose row is gone (rule M3). An operator, or the courier of an earlier term, may have read the same row.
    /// The owner can tell, because only its own records are applied in its term; replicas need not read the row.
    pub(super) fn check_unsettled(&self, command: &Command, loaded: &Loaded) -> Result<(), Undecided> {
        let Some(key) = command.settles() else { return Ok(()) };
        let exists = self.speculation.has_row(key).unwrap_or_else(|| loaded.agenda.contains_key(key));
        if exists { Ok(()) } else { Err(Undecided::Refused(Code::NotFound, "its row is settled already")) }
    }

    /// True if a message has waited while its receiver was erased. The courier drops those, but a retry may come first.
    pub(super) fn is_for_erased(&self, command: &Command, loaded: &Loaded) -> bool {
        let erased = || self.speculation.erased_micros(&command.key).max(loaded.erased.get(&command.key).copied());
        command.has_waited() && erased().is_some_and(|micros| command.number().time_micros() <= micros)
    }

    /// Keeps a message behind the parked ones between the same two entities.
    pub(super) fn check_order(&self, command: &Command) -> Result<(), Undecided> {
        let Some(envelope) = command.envelope() else { return Ok(()) };
        let between = agenda::parked_between(&envelope.to, &envelope.from);
        let first = self.speculation.first_parked(&self.shard.machine().agenda, &between);
        if first.is_some_and(|first| command.settles() != Some(&first)) {
            return Err(Undecided::Failed(Code::InProgress, "an earlier message is parked"));
        }
        Ok(())
    }

    /// Back-pressure holds up new work: clients and timers. Messages always go on, or two full shards would wait for each other.
    pub(super) fn check_room(&self, command: &Command, rows: &[AgendaChange]) -> Result<(), Undecided> {
        if command.envelope().is_some() || !self.shard.machine().agenda.lacks_room_for(rows) {
            return Ok(());
        }
        if command.is_timer() {
            return Err(Undecided::Rows(self.put_off(command, NO_ROOM_MICROS)));
        }
        Err(Undecided::Refused(Code::Overloaded, "the command sends messages, and too many wait already"))
    }

    /// Gives a timer the command for which its entity is due now, or corrects its row.
    pub(super) fn wake(&self, view: &View, command: &mut Command, time_micros: u64) -> Result<(), Undecided> {
        let due = if view.deleted { Ok(None) } else { command.kind.due(&view.state) };
        let due = due.map_err(|error| {
            tracing::error!(kind = command.key.kind(), %error, "a kind cannot say when it is due");
            Undecided::Failed(Code::Internal, "it cannot say when it is due")
        })?;
        // Both clocks must agree: a message may have put the shard's time ahead, and the wall clock may have jumped.
        let wall_micros = self.seams.clock.wall_micros();
        let due =
            due.map(|(at, run)| (if planted::is(Bug::RingAtOnce) { entity::Timestamp::default() } else { at }, run));
        let next_micros = match due {
            Some((at, _)) if at.as_micros() > wall_micros => Some(at.as_micros()),
            Some((at, _)) if at.as_micros() > time_micros => Some(wall_micros + CALLS_MICROS_MIN),
            Some((_, run)) => {
                command.action = Action::Run(run);
                return Ok(());
            }
            None => None,
        };
        Err(Undecided::Rows(command.settled_with(next_micros.map(|at| timer(at, &command.key)))))
    }

    /// True if a message may be parked or postponed in this shard. Only then does an erasure cost a row.
    pub(super) fn may_hold_messages(&self, loaded: &Loaded) -> bool {
        loaded.has_due || self.speculation.changes_rows() || self.shard.machine().agenda.parked() > 0
    }

    /// Lets later decisions see these rows, and counts them towards the size of the batch.
    pub(super) fn note_rows(&mut self, batch: BatchNumber, rows: &[AgendaChange], draft: &mut Draft) {
        self.speculation.change_rows(batch, rows);
        draft.bytes +=
            rows.iter().map(|change| change.key.len() + change.row.as_ref().map_or(0, Bytes::len)).sum::<usize>();
    }

    /// Adds a record that changes nothing but the agenda.
    pub(super) fn change_agenda(
        &mut self,
        batch: BatchNumber,
        command: Command,
        mut rows: Vec<AgendaChange>,
        draft: &mut Draft,
    ) {
        // An entity that never exists, so that nothing else changes its version.
        let Ok(key) = EntityKey::new("berth", "agenda") else { return };
        let time_micros = self.next_time();
        if matches!(command.action, Action::Discard) {
            rows.extend(self.given_up(&command, time_micros));
        }
        self.speculation.record(batch, &command, None);
        let outcome = Outcome { status: Status::Accepted, reply: "null".into(), reason: Bytes::new() };
        self.note_rows(batch, &rows, draft);
        draft.after.push(None);
        draft.records.push(Record {
            key,
            request: command.request,
            base_version: 0,
            time_micros,
            outcome: outcome.clone(),
            events: SmallVec::new(),
            metadata: Bytes::new(),
            agenda: Some(Box::new(Agenda { received: command.received(), rows })),
        });
        draft.decided.push(Decided { command, outcome, version: 0, json: Bytes::new() });
    }

    /// Settles a message that is given up, and tells its sender.
    fn given_up(&self, command: &Command, time_micros: u64) -> Vec<AgendaChange> {
        let Some(Errand { envelope: Some(envelope), settles: Some(key), .. }) = command.errand.as_deref() else {
            return Vec::new();
        };
        let (incarnation, shards) = (self.shard.machine().head().incarnation, self.config.shards);
        let sending = Sending {
            from: &command.key,
            version: 0,
            incarnation,
            time_micros,
            left: None,
            chain: envelope.chain,
            loans: envelope.loans,
            shards,
            trace: command.trace(),
        };
        let settled = AgendaChange { key: key.clone(), row: None };
        let told = sending.answer(envelope, &entity::Outcome::Rejected("failed".to_owned()));
        std::iter::once(settled).chain(told).collect()
    }

    /// Counts a message that forks, or that sends more than its share. One too many is left with too little, and so is parked.
    /// It is marked, or its retry or its answer would borrow again once the counts are forgotten.
    pub(super) fn charge_chain(&self, command: &mut Command, sent: usize) {
        let Some(envelope) = command.errand.as_mut().and_then(|errand| errand.envelope.as_mut()) else { return };
        let (is_fork, lacking) = (envelope.answer.is_some() && sent > 0, (sent as u32).saturating_sub(envelope.left));
        let Some(chain) = envelope.chain.filter(|_| is_fork || lacking > 0) else { return };
        let loans = envelope.loans.unwrap_or(0);
        if lacking > 0 && loans >= LOANS_MAX {
            return;
        }
        match (self.shard.residency.chains.lock().admit(chain, is_fork, lacking), lacking) {
            (true, 0) => {}
            (true, _) => (envelope.left, envelope.loans) = (sent as u32, Some(loans + 1)),
            (false, 0) => (envelope.left, envelope.loans) = (0, Some(LOANS_MAX)),
            (false, _) => envelope.loans = Some(LOANS_MAX),
        }
    }

    /// The changes of the agenda that belong to a decision. An error says why it cannot be carried out.
    pub(super) fn agenda_of(
        &self,
        view: &View,
        command: &Command,
        verdict: &Verdict,
        version: Version,
        time_micros: u64,
    ) -> Result<Option<Box<Agenda>>, &'static str> {
        let envelope = command.envelope();
        let incarnation = self.shard.machine().head().incarnation;
        let sending = Sending {
            from: &command.key,
            version,
            incarnation,
            time_micros,
            left: envelope.map(|envelope| envelope.left),
            chain: envelope.and_then(|envelope| envelope.chain),
            loans: envelope.and_then(|envelope| envelope.loans),
            shards: self.config.shards,
            trace: command.trace(),
        };
        let mut rows = command.settled_with(None);
        if let Some(question) = envelope.filter(|envelope| envelope.answer.is_some()) {
            rows.extend(sending.answer(question, &outcome_of(&verdict.outcome)));
        }
        if !verdict.messages.is_empty() {
            let sent = sending.rows(&verdict.messages);
            // Logged with the retries, which are few: a loop may park a million at once.
            let is_retry = command.settles().is_some_and(|key| agenda::is_parked(key));
            if let Some(envelope) = envelope.filter(|_| sent.is_none() && is_retry) {
                tracing::warn!(
                    id = envelope.id(),
                    to = envelope.to,
                    "a message stays parked: its budget is used up, as in a loop"
                );
            }
            rows.extend(sent.ok_or("it causes too many messages")?);
        }
        if !verdict.events.is_empty() {
            timers(view, command, verdict, self.present(time_micros), &mut rows).map_err(|error| {
                tracing::error!(kind = command.key.kind(), %error, "a kind cannot say when it is due");
                "it cannot say when it is due"
            })?;
        }
        let received = command.received();
        Ok((received.is_some() || !rows.is_empty()).then(|| Box::new(Agenda { received, rows })))
    }
}

fn timers(
    view: &View,
    command: &Command,
    verdict: &Verdict,
    time_micros: u64,
    rows: &mut Vec<AgendaChange>,
) -> Result<(), erased::Error> {
    let due = |is_deleted: bool, state| if is_deleted { Ok(None) } else { command.kind.due(state) };
    let before = due(view.deleted, &view.state)?.map(|(at, _)| at.as_micros());
    let after = due(verdict.deleted, &verdict.state)?.map(|(at, _)| at.as_micros());
    // A loop through timers is slow.
    let after = after.map(|at| if command.is_timer() { at.max(time_micros + CALLS_MICROS_MIN) } else { at });
    let outdated = before.filter(|before| after != Some(*before));
    rows.extend(outdated.map(|at| AgendaChange { key: agenda::timer(at, &command.key), row: None }));
    let after = after.map(|at| if planted::is(Bug::RingAtOnce) { time_micros } else { at });
    let after = after.filter(|_| !(planted::is(Bug::LoseMovedTimer) && outdated.is_some()));
    // Written even if it is the same: an entity from before its kind had timers has none.
    rows.extend(after.map(|at| timer(at, &command.key)));
    Ok(())
}

fn timer(at_micros: u64, entity: &EntityKey) -> AgendaChange {
    AgendaChange { key: agenda::timer(at_micros, entity), row: Some(Bytes::new()) }
}

/// The outcome as the sender of a message learns it.
fn outcome_of(outcome: &Outcome) -> entity::Outcome {
    let code = match outcome.status {
        Status::Accepted => {
            return entity::Outcome::Accepted(serde_json::from_slice(&outcome.reply).unwrap_or_default());
        }
        Status::Rejected => std::str::from_utf8(&outcome.reason).unwrap_or_default(),
        Status::TooLarge => "too-large",
        // Its only precondition is that the entity exists.
        Status::VersionMismatch | Status::NotFound => "not-found",
    };
    entity::Outcome::Rejected(code.to_owned())
}

impl Command {
    /// Keeps a message from being dated before its time. The wall clock may have stepped forward since the batch began.
    pub(super) fn check_time(&self, time_micros: u64) -> Result<(), Undecided> {
        let Some(envelope) = self.envelope() else { return Ok(()) };
        match envelope.at_micros.filter(|at| *at > time_micros && !planted::is(Bug::IgnoreMessageTime)) {
            None => Ok(()),
            // Its row stays, and the courier tries again.
            Some(_) if self.settles().is_some() => Err(Undecided::Refused(Code::InProgress, "its time has not come")),
            Some(at) => Err(Undecided::Rows(vec![agenda::postpone(envelope, at, self.number())])),
        }
    }

    pub(super) fn envelope(&self) -> Option<&Envelope> {
        self.errand.as_ref()?.envelope.as_ref()
    }

    pub(super) fn settles(&self) -> Option<&Bytes> {
        self.errand.as_ref()?.settles.as_ref()
    }

    /// True for a message that was parked or postponed.
    pub(super) fn has_waited(&self) -> bool {
        self.settles().is_some() && self.envelope().is_some()
    }

    pub(super) fn is_timer(&self) -> bool {
        self.settles().is_some() && self.envelope().is_none()
    }

    /// The command's span, if it is recorded.
    pub(super) fn trace(&self) -> Option<Traceparent> {
        self.answer.trace().filter(|trace| trace.is_sampled())
    }

    /// Removes the command's row, if it has one, and writes `next`.
    fn settled_with(&self, next: Option<AgendaChange>) -> Vec<AgendaChange> {
        self.settles().map(|key| AgendaChange { key: key.clone(), row: None }).into_iter().chain(next).collect()
    }

    fn received(&self) -> Option<Received> {
        self.errand.as_ref()?.received
    }

    /// Number of the message; 0 if it is none.
    fn number(&self) -> MessageNumber {
        let settled = || agenda::number_of(self.settles()?);
        self.received().map(|received| received.number).or_else(settled).unwrap_or_default()
    }
}
