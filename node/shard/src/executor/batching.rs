//! Decides one command, and adds its record to the batch that is being filled. A command may be decided again, so its action
//! must stay usable.

use berth_node_entity::erased;
use berth_node_entity::family::Life;
use berth_shared::ids::{Term, Version};
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::protocol::access::WOULD_CREATE;
use berth_shared::replicated;
use berth_shared::telemetry::AUDIT;
use bytes::Bytes;
use smallvec::SmallVec;

use super::agenda::lifecycle::report_start;
use super::facts::Fact;
use super::family::families::NOT_YET;
use super::family::grouping::{RECORD_BYTES, RecordGroup};
use super::family::kin::Stop;
use super::family::queried::Place;
use super::loading::Missing;
use super::scripts::computing::Computed;
use super::{Draft, Executor, Loaded, expiry};
use crate::executor::agenda::calls::CallRules;
use crate::executor::agenda::costs::Meter;
use crate::executor::command::{Action, Command};
use crate::executor::decide::{Verdict, View, decide};
use crate::executor::in_flight::{Decided, Recorded};
use crate::executor::speculation::BatchNumber;
use crate::state::agenda::Envelope;
use crate::state::machine::After;
use crate::state::{dropped_results, updated};
use berth_node_storage::record::{Agenda, AgendaChange, EventBody, KeyOrigin, Record, metadata};

pub(super) const KIND_FAILED: &str = "the entity's code failed; nothing was written";

/// The decision of an entity, with all that its record needs.
pub(super) struct Decision {
    verdict: Verdict,
    /// The version that the verdict's events follow.
    base_version: Version,
    /// Set if the entity begins above a floor: the event that leads to `base_version`.
    opening: Option<EventBody>,
    time_micros: u64,
    agenda: Option<Box<Agenda>>,
    group: RecordGroup,
    /// Set if a job has decided, and the family may query.
    place: Option<Place>,
    has_queried: bool,
    /// Set for a migration: the value of `@updated` that the entity keeps.
    kept_micros: Option<u64>,
}

/// The fate of a command that gets no decision of its entity.
pub(super) enum Undecided {
    /// Only these rows of the agenda change.
    Rows(Vec<AgendaChange>),
    /// The message that arrives is stored until this time.
    Postponed(u64),
    /// The message is dropped, and its sender is told.
    Discarded,
    /// Likewise, because its receiver refuses its body for this reason.
    Invalid(String),
    /// The entity cannot handle it now. A message is parked, a timer is put off, and a client is refused.
    Failed(Code, &'static str),
    /// Likewise, for an obstacle that passes by itself, so the command is tried again soon.
    Delayed(&'static str),
    /// Likewise, for the seconds after a script has passed a limit, or until a sweep has ended. Waiting for that would use up the
    /// request's time.
    Penalized(&'static str),
    /// Likewise, until a relative's migration is repaired.
    Unmigrated(&'static str),
    /// Likewise, until this relative has its index rows again.
    Unindexed(EntityKey),
    Refused(Code, &'static str),
    /// A client is refused with this text, and a timer is put off, because too much of the work that it causes is waiting.
    HeldBack(String),
    /// This is loaded, and the command is decided again before any other.
    Missing(Missing),
    /// The command gets this fact, and is decided again before any other.
    Lacks(Fact),
    /// The command is decided again with the next batch.
    Later,
    /// The command is decided again before any other, once the batches in flight are applied.
    Unsettled,
}

impl Executor {
    pub(super) fn decide_one(
        &mut self,
        (term, batch): (Term, BatchNumber),
        command: Command,
        loaded: &Loaded,
        draft: &mut Draft,
    ) {
        let Some(command) = self.admit(term, command, loaded) else { return };
        let Some(command) = command.check_body(&*self.group, term) else { return };
        if command.key.has_parent() && !self.allows_families() {
            return self.conclude(batch, command.into(), Undecided::Failed(Code::NeedsUpdate, NOT_YET), draft);
        }
        if self.awaits_quota(&command, loaded) {
            return self.conclude(batch, command.into(), Undecided::Refused(Code::NotFound, WOULD_CREATE), draft);
        }
        let Some(command) = self.take_turn(command, loaded) else { return };
        let Some(mut command) = self.replay_before(batch, command, loaded, draft) else { return };
        let meter = Meter::start(&command, &self.seams);
        let (migration, computed) =
            command.ahead.prepared.take().map_or((None, None), |prepared| (prepared.migration, prepared.own));
        if let Some(mut erasure) = self.erasure_before(&command, loaded) {
            match self.decision(&mut erasure, None, loaded) {
                Ok(decision) => self.record(term, batch, erasure, decision, draft),
                Err(undecided) => return self.conclude(batch, command.into(), undecided, draft),
            }
        }
        if let Some(migration) = migration
            && let Err(undecided) = self.migrate_before((term, batch), &command, migration, loaded, draft)
        {
            return self.conclude(batch, command.into(), undecided, draft);
        }
        let decision = self.decision(&mut command, computed, loaded);
        if let Some(meter) = meter {
            meter.charge(&command, decision.as_ref().err(), &self.shard, &self.seams);
        }
        match decision {
            Ok(decision) => {
                draft.first_arrival = draft.first_arrival.into_iter().chain(command.answer.start()).min();
                self.count_for_family(&command.key);
                self.record(term, batch, command, decision, draft);
            }
            // At once, so that it shares a job with the other commands of this round.
            Err(Undecided::Lacks(Fact::NeedsJob)) => {
                command.ahead.facts.add(Fact::NeedsJob);
                if let Some(command) = self.take_turn(command, loaded) {
                    self.queue.resume(command);
                }
            }
            Err(undecided) => self.conclude(batch, command.into(), undecided, draft),
        }
    }

    /// True if the command may create its entity, and the gateway wants to charge its caller before it is decided. A decision that
    /// is thrown away would also void those that a job has computed on top of it.
    fn awaits_quota(&self, command: &Command, loaded: &Loaded) -> bool {
        command.client.as_ref().is_some_and(|client| client.asks_first)
            && !self.scheduler.turns().has(&command.key)
            && matches!(self.view(command, loaded), Some(Ok(view)) if view.version == 0)
    }

    /// Checks that a message or a timer is still to be run, and that it is its turn.
    pub(super) fn check_internal(&self, command: &Command, loaded: &Loaded) -> Result<(), Undecided> {
        let Some(internal) = &command.internal else { return Ok(()) };
        self.check_row(internal, loaded)?;
        self.check_order(internal)
    }

    /// `computed` has the results of the command's scripts.
    pub(super) fn decision(
        &mut self,
        command: &mut Command,
        mut computed: Option<Computed>,
        loaded: &Loaded,
    ) -> Result<Decision, Undecided> {
        self.check_internal(command, loaded)?;
        if let Action::Invalid { detail, .. } = &command.action {
            return Err(Undecided::Invalid(detail.clone()));
        }
        if computed.is_none() {
            command.check_penalty(&self.shard)?;
        }
        let _note = self.shard.penalties().note(&command.key, command.name());
        let _deciding = command.answer.report().map(|report| report.deciding(computed.is_none()));
        let origin = self.origin_for(command)?;
        let view =
            self.view(command, loaded).ok_or_else(|| Undecided::Missing(Missing::Entity(command.key.clone())))?;
        // The background pass would repeat a migration for ever after any other code.
        let code = if matches!(command.action, Action::Migrate(_)) { Code::Internal } else { Code::Unavailable };
        let view = view.map_err(|detail| Undecided::Failed(code, detail))?;
        self.link_timer(command, view.version);
        let kept_micros = self.kept_time(&view, command, loaded);
        let mut time_micros = self.next_time();
        let (place, has_queried) = computed.as_mut().map_or((None, false), |it| (it.place.take(), it.has_queried));
        let (mut verdict, timers) =
            if self.families.needs_job(command) && !matches!(command.action, Action::PassTime(_)) {
                let (verdict, timers) = self.script_verdict(&view, command, computed, time_micros)?;
                (verdict, Some(timers))
            } else {
                (self.direct_verdict(&view, command, time_micros, origin, loaded)?, None)
            };
        self.erase_forgotten(&view, command, &mut verdict)?;
        command.check_undeletion(&view, &verdict, &self.shard)?;
        CallRules::of(self).check_unswept_result(&view, command, &verdict)?;
        self.check_family_version(command, &verdict)?;
        self.check_waiting(&view, command, &verdict)?;
        let mut relatives = std::mem::take(&mut verdict.relatives);
        if has_queried {
            self.add_witnesses(command, &mut relatives)?;
        }
        let mut verdict = self.check_messages(&view, command, verdict)?;
        CallRules::of(self).check_refused_result(command, &verdict)?;
        CallRules::of(self).check_calls(&view, command, &mut verdict)?;
        if view.version == 0
            && !verdict.events.is_empty()
            && command.client.as_ref().is_some_and(|client| client.no_creation)
        {
            return Err(Undecided::Refused(Code::NotFound, WOULD_CREATE));
        }
        self.check_lifecycle_version(command, &verdict)?;
        let mut group = RecordGroup::default();
        if !relatives.is_empty() {
            group = self.group_of((&view, command, &mut verdict), relatives)?;
            time_micros = self.schedule(&mut group, command, time_micros, loaded)?;
        }
        let mut agenda = self.effects_of((&view, command, &verdict), timers, time_micros, command, loaded)?;
        let may_be_large = agenda.is_some() || group.has_changes();
        if may_be_large && group.refuse_if_too_large((&view, command, &mut verdict), agenda.as_deref()) {
            agenda = self.effects_of((&view, command, &verdict), timers, time_micros, command, loaded)?;
        }
        self.check_disks(command, verdict.deleted || group.deletes())?;
        self.check_chain(command, verdict.messages.len() + verdict.calls.len() + group.sent())?;
        if let Some(agenda) = &agenda {
            self.check_room(command, &agenda.rows)?;
        }
        self.check_limit(command, &verdict)?;
        self.report_unheard(command, &verdict);
        report_start(&view, command, &verdict);

        let base_version = self.version_before(&view, &command.key, &verdict);
        let opening = self.opening((&view, command, &verdict), base_version)?;
        Ok(Decision { verdict, base_version, opening, time_micros, agenda, group, place, has_queried, kept_micros })
    }

    /// The verdict of a kind whose code runs on the executor's task.
    fn direct_verdict(
        &mut self,
        view: &View,
        command: &mut Command,
        time_micros: u64,
        origin: Option<replicated::Origin>,
        loaded: &Loaded,
    ) -> Result<Verdict, Undecided> {
        command.check_time(time_micros)?;
        let expired = expiry::verdict(view, command, self.present(time_micros));
        if let Some(mut verdict) = expired.map_err(|stop| self.stopped(command, stop))? {
            command.set_expiring();
            self.add_reactions(view, command, &mut verdict).map_err(|error| self.stopped(command, error.into()))?;
            return Ok(verdict);
        }
        if command.is_timer() {
            self.wake(view, command, time_micros)?;
        }
        if matches!(command.action, Action::PassTime(passed) if time_micros <= passed) {
            let detail = "the time is not yet in the past by the clock of the entity's shard; try again later";
            return Err(Undecided::Refused(Code::InvalidRequest, detail));
        }
        self.verdict(view, command, time_micros, origin, loaded).map_err(|stop| self.stopped(command, stop))
    }

    /// The entity's verdict, with the messages that follow from it.
    fn verdict(
        &mut self,
        view: &View,
        command: &Command,
        time_micros: u64,
        origin: Option<replicated::Origin>,
        loaded: &Loaded,
    ) -> Result<Verdict, Stop> {
        if let Some(verdict) = self.verdict_without_kind(view, command)? {
            return Ok(verdict);
        }
        // Replicated kinds have neither guards nor erasing commands.
        let may_remove =
            origin.is_none() && (matches!(command.action, Action::Delete | Action::Erase) || command.is_erasing());
        let mut verdict = match self.families.has(&command.key) || may_remove || command.revival().is_some() {
            true => self.decide_with_kin(view, command, time_micros, loaded)?,
            false => match decide(view, command, time_micros, origin) {
                // The family's rules say what is wrong with that.
                Err(erased::Error::Asks(_)) if origin.is_none() => {
                    self.decide_with_kin(view, command, time_micros, loaded)?
                }
                decided => decided?,
            },
        };
        self.add_reactions(view, command, &mut verdict)?;
        Ok(verdict)
    }

    pub(super) fn record(
        &mut self,
        term: Term,
        batch: BatchNumber,
        command: Command,
        decision: Decision,
        draft: &mut Draft,
    ) {
        let Decision {
            verdict,
            mut base_version,
            opening,
            time_micros,
            agenda,
            mut group,
            place,
            has_queried,
            kept_micros,
        } = decision;
        let (version, changed) = (base_version + verdict.events.len() as Version, !verdict.events.is_empty());
        let stored = changed
            || !matches!(command.request.origin, KeyOrigin::Gateway { .. } | KeyOrigin::Internal)
            || matches!(command.action, Action::PassTime(_))
            || (command.attempt > 1 && !matches!(command.action, Action::Merge(_)))
            || agenda.is_some()
            || group.has_changes();
        if !stored {
            let (json, outcome) = (verdict.served_json(&command), verdict.outcome);
            return self.answer_without_record(term, Decided { command, outcome, version, json }, &group);
        }
        let next = changed.then(|| self.view_after(&command, version, &verdict));
        self.speculation.record(batch, &command, next);
        if !self.speculation.queried.is_empty()
            && let Some(key) = changed.then_some(&command.key).or_else(|| group.first_changed())
        {
            self.speculation.queried.note_change(key, place.as_ref(), has_queried);
        }
        if let Some(sequence) = &command.sequence {
            self.senders.record(batch, sequence.key.clone());
        }
        let (first, mut rest) = (draft.records.len(), None);
        if group.keys().next().is_some() {
            rest = Some(group.after_own());
            self.record_group(batch, &command, group, draft);
        }
        let is_erased = verdict.deleted && command.is_run() && verdict.erases();
        let (outcome, json) = (verdict.outcome.clone(), if is_erased { None } else { verdict.served_json(&command) });
        let metadata = if changed { self.own_metadata(&command, kept_micros) } else { Bytes::new() };
        let mut events = self.note_effects(batch, &command, verdict, agenda.as_deref(), draft);
        if let Some(opening) = opening {
            draft.bytes += opening.data.len();
            events.insert(0, opening);
            base_version -= 1;
        }
        draft.bytes += outcome.reply.len() + metadata.len();
        draft.records.push(Record {
            key: command.key.clone(),
            request: command.request,
            base_version,
            time_micros,
            outcome: outcome.clone(),
            events,
            metadata,
            agenda,
            is_joined: false,
        });
        let Some(rest) = rest else {
            return draft.decided.push(Recorded::Entity(Decided { command, outcome, version, json }));
        };
        let own = draft.decided.len();
        self.record_group(batch, &command, rest, draft);
        draft.decided.insert(own, Recorded::Entity(Decided { command, outcome, version, json }));
        draft.records[first + 1..].iter_mut().for_each(|record| record.is_joined = true);
    }

    /// The metadata of the events of the command's own entity. The command's rows must not be noted yet.
    fn own_metadata(&self, command: &Command, kept_micros: Option<u64>) -> Bytes {
        let metadata = metadata_of(command);
        if let Some(micros) = kept_micros {
            return updated::mark(&metadata, micros);
        }
        if CallRules::of(self).drops_result(command) { dropped_results::mark(&metadata) } else { metadata }
    }

    /// The entity after a verdict with events, which leads to `version`.
    pub(super) fn view_after(&self, command: &Command, version: Version, verdict: &Verdict) -> View {
        let if_erased = match verdict.deleted && self.allows_families() {
            true if self.begins_sweep(command) => Life::Sweeping,
            true => Life::Erased,
            false => Life::Deleted,
        };
        View::after(version, verdict, if_erased)
    }

    /// Lets later decisions and the machine know the effects of the next record, and counts its size. Returns its events.
    pub(super) fn note_effects(
        &mut self,
        batch: BatchNumber,
        command: &Command,
        verdict: Verdict,
        agenda: Option<&Agenda>,
        draft: &mut Draft,
    ) -> SmallVec<[EventBody; 1]> {
        if verdict.deleted && command.is_run() && verdict.erases() {
            // Before the commit, so that no crash can keep an erasure out of the log.
            let (principal, entity) = (command.principal.as_str(), command.key.as_str());
            tracing::info!(target: AUDIT, principal, entity, "erasure decided by a command");
        }
        if verdict.deleted && verdict.erases() {
            self.last_states.forget(&command.key);
        }
        let Verdict { events, state, json, wanted, .. } = verdict;
        self.speculation.wanted_since.note(&command.key, wanted);
        if let Some(agenda) = agenda {
            self.note_rows(batch, &agenda.rows, draft);
            if planted::is(Bug::CallBeforeCommit) {
                self.shard.machine().agenda.calls.report_early(&agenda.rows);
            }
        }
        let changed = !events.is_empty();
        draft.bytes += RECORD_BYTES + command.key.as_str().len();
        if changed {
            draft.bytes += events.iter().map(|event| event.data.len()).sum::<usize>();
            draft.state_bytes += json.as_ref().map_or(0, Bytes::len) + state.memory_bytes();
        }
        draft.after.push(json.filter(|_| changed).map(|json| After { state, json }));
        events
    }
}

pub(super) fn metadata_of(command: &Command) -> Bytes {
    if let Some(revival) = command.revival() {
        return revival.metadata.clone();
    }
    let cause = match command.action {
        Action::Expire => metadata::EXPIRED.to_owned(),
        _ => command.envelope().map(Envelope::id).unwrap_or_default(),
    };
    let traceparent = command.answer.sampled_trace().map(|trace| trace.text().as_str().to_owned()).unwrap_or_default();
    metadata::encode(&metadata::Fields {
        principal: command.principal.as_str().into(),
        cause: cause.into(),
        traceparent: traceparent.into(),
    })
}
