//! Decides a command of an entity in a family: against its ancestors, and with the relatives that it runs and reads. It notes every
//! entity that it looks at, because the decision holds only while they stay as they were. Pure, except that scripts and
//! queries block.

use bytes::Bytes;

use berth_node_entity::Registry;
use berth_node_entity::erased::{self, Kind, State};
use berth_node_entity::family::{self, Deciding, Halt, Life, Member, NO_PARENT_DETAIL, OnLastState, Question, RunStep};
use berth_node_storage::record::{Outcome, Status};
use berth_shared::key::{EntityKey, NO_PARENT};
use berth_shared::kind_log;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::Precondition;

use crate::executor::command::{Action, Command};
use crate::executor::decide;
use crate::executor::family::guards;
use crate::executor::family::scanning::Scanner;
use crate::executor::family::supplying::{Effort, Supplier};
use crate::executor::migration_step::Step;
use crate::executor::undecided::Stop;
use crate::executor::verdict::{Relative, Seen, Verdict, View};
use crate::state::agenda::Sweep;

/// A decision that misses a relative after this many moves to a job, which does not start over for each.
const RESTARTS_MAX: usize = 8;

/// Returns an entity of this kind as the next decision must see it; `None` if it is not at hand.
pub(in crate::executor) type Source<'a> = &'a dyn Fn(&EntityKey, &dyn Kind) -> Option<View>;

/// Returns the descendants of an entity whose guards its [survey](super::surveys) is not sure of.
pub(in crate::executor) type Suspects<'a> = &'a dyn Fn(&EntityKey) -> Vec<EntityKey>;

/// Says whether an entity has stored descendants; `None` if the store cannot be read. Blocks.
type Descendants<'a> = &'a dyn Fn(&EntityKey) -> Option<bool>;

/// The relatives of one command's entity.
pub(in crate::executor) struct Kin<'a> {
    pub(super) registry: &'a Registry,
    pub(super) source: Source<'a>,
    pub(super) suspects: Suspects<'a>,
    has_descendants: Descendants<'a>,
    /// False on the executor's task.
    may_block: bool,
    /// The time with which expiries are compared.
    pub(in crate::executor) present_micros: u64,
    /// At most [`family::ENTITIES_MAX`].
    pub(in crate::executor) seen: Vec<Seen>,
    /// Set in a job, if the family may query.
    pub(in crate::executor) scanner: Option<Scanner<'a>>,
    /// The states that queries may have shown, with their kinds. Only the command of an end user keeps them.
    pub(in crate::executor) found: Vec<(&'static str, State)>,
    pub(in crate::executor) effort: Effort,
}

impl<'a> Kin<'a> {
    pub(in crate::executor) fn new(
        registry: &'a Registry,
        source: Source<'a>,
        suspects: Suspects<'a>,
        may_block: bool,
        present_micros: u64,
    ) -> Self {
        let (seen, scanner, found, effort) = Default::default();
        Self {
            registry,
            source,
            suspects,
            has_descendants: &|_| Some(false),
            may_block,
            present_micros,
            seen,
            scanner,
            found,
            effort,
        }
    }

    /// For a look at the same family on which the command's decision does not rest.
    pub(in crate::executor) fn afresh(&self) -> Self {
        Self::new(self.registry, self.source, self.suspects, self.may_block, self.present_micros)
    }

    /// Only a job needs this, because only script kinds stay in a family once they are removed.
    pub(in crate::executor) fn with_descendants(self, has_descendants: Descendants<'a>) -> Self {
        Self { has_descendants, ..self }
    }

    /// Decides a command. `first` is the result of its kind's `decide`, if that has run already.
    pub(in crate::executor) fn decide(
        &mut self,
        view: &View,
        command: &Command,
        time_micros: u64,
        first: Option<Result<erased::Verdict, erased::Error>>,
    ) -> Result<Verdict, Stop> {
        let mut changes = Vec::new();
        let refusal = match self.refusal(view, command)? {
            None => guards::ask_own(view, command)?.map(|objection| objection.into_verdict(view)),
            refusal => refusal,
        };
        let mut verdict = match refusal {
            Some(mut refusal) => match self.decide_on_last_state(view, command, time_micros)? {
                OnLastState::Erases(erasure) => {
                    decide::conclude_run(view, command, Ok(erased::Verdict::Accepted(erasure)), None)?
                }
                OnLastState::DoesMore => {
                    refusal.outcome.reply = family::DOES_MORE_DETAIL.into();
                    refusal
                }
                OnLastState::Refused => refusal,
            },
            None => {
                let decided = match first {
                    Some(first) => decide::conclude_run(view, command, first, None),
                    None => decide::decide_admitted(view, command, time_micros, None),
                };
                match decided {
                    Err(erased::Error::Asks(ask)) => {
                        let verdict = self.drive(view, command, time_micros, ask, &mut changes)?;
                        let is_idle = verdict.events.is_empty() && changes.iter().all(|it| it.accepted.is_none());
                        if is_idle && command.is_timer() && verdict.outcome.status != Status::TooLarge {
                            let is_own = verdict.outcome.status == Status::Accepted
                                || verdict.refuser.as_ref() == Some(&command.key);
                            return Err(if is_own { Stop::Waits } else { Stop::obstructed_by(&verdict) });
                        }
                        verdict
                    }
                    decided => decide::within_indexes(self.registry, view, command, decided?)?,
                }
            }
        };
        self.hide_newer_fields(view, command, &mut verdict.outcome);
        let relative = |seen: &Seen| {
            let changed = changes.iter_mut().find(|changed| changed.key == seen.key);
            let change = changed.and_then(|changed| changed.accepted.take().zip(changed.json.take()));
            let change = change.map(|(accepted, json)| Verdict::accepted(&seen.view, accepted, json, false));
            Relative { seen: seen.clone(), change, timers: None }
        };
        verdict.relatives = self.seen.iter().map(relative).collect();
        match self.ask_guards(view, command, &verdict)? {
            Some(objection) if command.is_timer() => return Err(Stop::obstructed_by(&objection.into_verdict(view))),
            Some(_) if !command.is_heard() => return Err(Stop::Guarded),
            Some(objection) => verdict = objection.into_verdict(view),
            None => {}
        }
        let unchanged = self.seen[verdict.relatives.len()..].iter().cloned();
        verdict.relatives.extend(unchanged.map(|seen| Relative { seen, change: None, timers: None }));
        Ok(verdict)
    }

    /// Code that was rolled back to cannot know the fields that a later deployment has added, so it cannot keep them from end users.
    fn hide_newer_fields(&self, view: &View, command: &Command, outcome: &mut Outcome) {
        if outcome.status != Status::Accepted || command.client.as_ref().is_none_or(|it| it.audience.is_none()) {
            return;
        }
        let seen = self.seen.iter().map(|seen| (&seen.kind, &seen.view.state));
        let found = self.found.iter().filter_map(|(kind, state)| Some((self.registry.get(kind)?, state)));
        for (kind, state) in seen.chain(found).chain([(&command.kind, &view.state)]) {
            if let Some(reply) = kind.script().and_then(|script| script.without_newer(state, &outcome.reply)) {
                outcome.reply = reply.into();
            }
        }
    }

    /// The verdict that needs no `decide`, if there is one.
    pub(in crate::executor) fn refusal(&mut self, view: &View, command: &Command) -> Result<Option<Verdict>, Stop> {
        if let Some(sweep) = command.sweep() {
            return Ok(self.is_spared(view, sweep)?.then(|| Verdict::without_events(view, Outcome::done())));
        }
        if let Some(revival) = command.revival() {
            return self.revive(view, command, revival).map(Some);
        }
        let mut is_orphan = false;
        // An entity can be erased whatever has become of its ancestors.
        if matches!(command.action, Action::Run(_) | Action::Delete) {
            for ancestor in command.key.ancestors() {
                is_orphan |= self.look(&ancestor)?.view.life != Life::Exists;
            }
        }
        if view.life == Life::Sweeping && command.is_run() {
            // The command waits, unless it would be refused after the sweep too.
            let swept = View { life: Life::Erased, ..view.clone() };
            return self.refusal(&swept, command)?.map(Some).ok_or(Stop::Sweeping);
        }
        // Before all that depends on the entity, so that a stranger learns nothing about it.
        let is_allowed = decide::is_allowed(view, command, |ancestor| self.state_for_rules(ancestor))?;
        if !is_allowed && !self.was_allowed_until_expiry(view, command)? {
            return Ok(Some(Verdict::forbidden(view)));
        }
        if is_orphan {
            return Ok(Some(Verdict::refused(view, Status::NotFound, NO_PARENT_DETAIL, NO_PARENT)));
        }
        let is_retired = view.life == Life::Deleted && command.is_run() && self.retires_id(command)?;
        let retirement = || is_retired.then(family::retirement);
        Ok(decide::refusal_by_version(view, command, || (!is_allowed).then(family::too_late).or_else(retirement)))
    }

    /// True if the command's entity cannot begin again after a deletion. A removed kind gets no new entities, so the store has all.
    fn retires_id(&self, command: &Command) -> Result<bool, Stop> {
        Ok(family::retires_ids(self.registry, &*command.kind)
            || (self.has_descendants)(&command.key).ok_or(Stop::Unreadable)?)
    }

    /// Decides a refused command again, if it may erase a deleted entity.
    fn decide_on_last_state(&mut self, view: &View, command: &Command, time_micros: u64) -> Result<OnLastState, Stop> {
        let (kind, Action::Run(own)) = (&*command.kind, &command.action) else { return Ok(OnLastState::Refused) };
        let ancestors = || self.seen.iter().map(|ancestor| ancestor.view.life);
        let is_deleted = ancestors().chain([view.life]).any(|life| life == Life::Deleted);
        // Where the id is free again, the command is meant for its next life.
        let is_retired = is_deleted && self.retires_id(command)?;
        if !is_retired || !command.is_erasing() || command.is_timer() || command.precondition != Precondition::None {
            return Ok(OnLastState::Refused);
        }
        let state = family::state_to_erase(kind, &command.key, view.member(&command.key, command), ancestors());
        let Some(state) = state.map_err(|halt| Stop::of(halt, command))? else {
            return Ok(OnLastState::Refused);
        };
        let last = View { deleted: false, life: Life::Exists, state, json: None, ..view.clone() };
        if !decide::is_allowed(&last, command, |ancestor| self.state_for_rules(ancestor))? {
            return Ok(OnLastState::Refused);
        }
        let decided =
            decide::with_context(&last, command, time_micros, |context| kind.decide(&last.state, own, context));
        Ok(family::only_erases(decided)?)
    }

    /// True if the sweep no longer counts, or the entity is gone already. So a step can be repeated.
    fn is_spared(&mut self, view: &View, sweep: &Sweep) -> Result<bool, Stop> {
        let is_gone = if sweep.erases { matches!(view.life, Life::Sweeping | Life::Erased) } else { view.deleted };
        Ok(is_gone || self.look(&sweep.ancestor)?.view.version != sweep.version)
    }

    /// Completes the decision, which has asked for a relative.
    fn drive(
        &mut self,
        view: &View,
        command: &Command,
        time_micros: u64,
        ask: Box<Question>,
        changes: &mut Vec<family::Relative>,
    ) -> Result<Verdict, Stop> {
        let Action::Run(own) = &command.action else { return Err(erased::Error::Asks(ask).into()) };
        let deciding = Deciding {
            registry: self.registry,
            kind: &command.kind,
            own: view.member(&command.key, command),
            command: own,
            context: decide::context_of(view, command, time_micros),
            ambient: decide::ambient_of(command),
            first: Some(ask),
            may_block: self.may_block,
        };
        if command.kind.script().is_none() {
            // A decision in Rust begins again, and repeats its lines.
            kind_log::take_lines();
        }
        let mut observer = |step: RunStep<'_>| command.answer.report().into_iter().for_each(|it| it.note_run(step));
        let mut supplier = Supplier::new(self, command);
        let decided = family::decide_observed(deciding, &mut observer, &mut supplier);
        let stop = supplier.into_stop();
        let (decided, refuser) = match decided {
            Ok(group) => {
                if planted::is(Bug::TryRunForgetsReads) {
                    self.seen.retain(|seen| group.relatives.iter().any(|relative| relative.key == seen.key));
                }
                *changes = group.relatives;
                (Ok(group.verdict), group.refuser)
            }
            Err(Halt::Failed(error)) => (Err(error), None),
            Err(Halt::Sweeping) if self.effort.has_scanned_most() => return Err(Stop::Crowded),
            Err(halt) => return Err(stop.unwrap_or_else(|| Stop::of(halt, command))),
        };
        Ok(Verdict { refuser, ..decide::conclude_run(view, command, decided, None)? })
    }

    /// Rules name the fields of the present state version, so an older state is converted for them.
    pub(super) fn state_for_rules(&mut self, ancestor: &EntityKey) -> Result<Option<Bytes>, Stop> {
        let Seen { kind, view, .. } = self.look(ancestor)?;
        if !view.exists() {
            return Ok(None);
        }
        let json = match kind.script().map(|script| (script, Step::of(script, &view.state))) {
            Some((_, Step::Replay)) => return Err(Stop::Outdated(ancestor.clone())),
            Some((script, Step::Convert)) => {
                kind.state_json(&script.migrate(&view.state).map_err(Stop::Unmigrated)?.state)
            }
            _ => view.json.clone().map_or_else(|| kind.state_json(&view.state), Ok),
        };
        Ok(Some(json?))
    }

    /// Stops heavy work on the executor's task.
    pub(in crate::executor) fn check_effort(&self) -> Result<(), Stop> {
        if !self.may_block && self.effort.is_heavy() { Err(Stop::NeedsJob) } else { Ok(()) }
    }

    pub(in crate::executor) fn look(&mut self, key: &EntityKey) -> Result<&Seen, Stop> {
        let seen = self.see(key)?;
        if seen.view.is_readable || seen.view.deleted { Ok(seen) } else { Err(Stop::Unreadable) }
    }

    /// Like [`Self::look`], but the entity may be unreadable.
    pub(in crate::executor) fn see(&mut self, key: &EntityKey) -> Result<&Seen, Stop> {
        let known = self.seen.iter().position(|seen| seen.key == *key);
        if known.is_none() {
            let kind = self.registry.get(key.kind()).ok_or(Stop::Unreadable)?.clone();
            let Some(view) = (self.source)(key, &*kind) else {
                let is_cold = !self.may_block && self.seen.len() >= RESTARTS_MAX;
                return Err(if is_cold { Stop::NeedsJob } else { Stop::Missing(key.clone()) });
            };
            self.seen.push(Seen { key: key.clone(), kind, view });
            self.effort.relatives += 1;
            self.check_effort()?;
        }
        Ok(&self.seen[known.unwrap_or(self.seen.len() - 1)])
    }
}

impl View {
    pub(in crate::executor) fn member(&self, key: &EntityKey, command: &Command) -> Member {
        let last = command.facts().last_state(key, self.version);
        Member { version: self.version, life: self.life, state: self.state.clone(), last }
    }
}

impl Stop {
    /// It keeps only the code, because the text may quote data.
    fn obstructed_by(refusal: &Verdict) -> Self {
        Self::Obstructed {
            reason: String::from_utf8_lossy(&refusal.outcome.reason).into_owned(),
            by: refusal.refuser.clone(),
        }
    }

    fn of(halt: Halt, command: &Command) -> Self {
        match halt {
            Halt::Missing(key) => Self::Missing(key),
            Halt::MissingLastState(key, tombstone) => Self::MissingLastState(key, tombstone),
            Halt::Sweeping => Self::Sweeping,
            Halt::Unindexed(key) => Self::Unindexed(key),
            // The supplier has the reason, which takes precedence.
            Halt::Stopped => Self::Unreadable,
            Halt::Outdated(key) => Self::Outdated(key),
            Halt::Unmigrated(error) => Self::Unmigrated(error),
            Halt::Failed(error) => Self::Failed(error),
            // A family with a script is decided in jobs.
            Halt::Blocks => Self::Failed(erased::Error::Foreign(command.kind.name())),
        }
    }
}
