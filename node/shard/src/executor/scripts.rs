//! The executor's part in script kinds. Scripts must not run on its task, so it has them [computed](super::computing) ahead, for
//! all queued commands at once, and uses a result only if the entity has the version on which it rests.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::erased::{self, Kind};
use berth_node_entity::script::{
    Attempt, Cause, Failure, Incident, Options, Penalty, Progress, ScriptCommand, ScriptKind,
};
use berth_shared::ids::Term;
use berth_shared::problem::Code;

use super::batching::{KIND_FAILED, Undecided};
use super::computing::{BATCH_TIME_MAX, Computed, Job, Prepared, Scripted, Timers};
use super::{Executor, Loaded};
use crate::executor::command::{Action, Answer, Client, Command};
use crate::executor::decide::{Verdict, View};
use crate::executor::queued::Queued;

/// The executor looks at a job this many times within the limit on one script.
const LOOKS_PER_LIMIT: u32 = 4;
/// It gives up on a script that it has seen this often, which is after the engine should have ended it.
const LOOKS_AT_SCRIPT_MAX: u32 = LOOKS_PER_LIMIT + 2;
/// It gives up on a job that waits for a thread or a runtime, or loads modules, after this many.
const LOOKS_MAX: u32 = 4 * LOOKS_PER_LIMIT;

/// The results of scripts for the batch that is being filled, in the order of the queue.
#[derive(Default)]
pub(super) struct Ahead {
    prepared: VecDeque<Prepared>,
    spent: Duration,
}

impl Ahead {
    pub(super) fn take(&mut self, command: &Command) -> Option<Prepared> {
        self.prepared.pop_front_if(|prepared| prepared.request_id == command.request_id)
    }
}

impl Executor {
    /// Gives the next `count` commands the kinds of the shard's deployment, if they were decoded with another one. Those that no
    /// longer fit are refused, and their next attempt gets the reason.
    pub(super) fn renew_kinds(&mut self, count: usize) {
        if self.shard.deployment_id().number == 0 && !self.shard.lags_deployment() {
            return;
        }
        let (registry, mut place) = (self.shard.registry(), 0);
        while place < count.min(self.again.len()) {
            let fits = match &mut self.again[place] {
                Queued::Entity(command) => registry.get(command.key.kind()).is_some_and(|kind| command.renew(kind)),
                Queued::Agenda(_) => true,
            };
            if fits {
                place += 1;
            } else if let Some(queued) = self.again.remove(place) {
                queued.into_answer().refuse(Code::Unavailable, "the kind's code is being replaced; try again");
            }
        }
    }

    /// True if the first queued command is of a script kind.
    pub(super) fn is_script_next(&self) -> bool {
        self.again.front().and_then(Queued::command).is_some_and(|command| command.kind.script().is_some())
    }

    /// Makes sure that `ahead` has the result for the first of the next `count` commands. False if the batch must end instead.
    pub(super) async fn compute_ahead(&mut self, term: Term, count: usize, loaded: &Loaded, ahead: &mut Ahead) -> bool {
        let Some(first) = self.again.front().and_then(Queued::command) else { return true };
        let Some(view) = self.view_for_script(first, loaded) else {
            drop(ahead.take(first));
            return true;
        };
        let is_usable = |prepared: &Prepared| {
            prepared.request_id == first.request_id && prepared.version.is_none_or(|version| version == view.version)
        };
        if ahead.prepared.front().is_some_and(is_usable) {
            return true;
        }
        if ahead.spent >= BATCH_TIME_MAX {
            return false;
        }
        let options = first.kind.script().and_then(ScriptKind::host).map(|host| host.options()).unwrap_or_default();
        let others = self.again.iter().take(count).skip(1).filter_map(Queued::command);
        let others =
            others.filter_map(|command| self.view_for_script(command, loaded).map(|view| (command.copy(), view)));
        let commands = [(first.copy(), view)].into_iter().chain(others).collect();
        let (time_micros, clock) = (self.next_time(), self.seams.clock.clone());
        let began = clock.now();
        ahead.prepared = self.run_job(Job { commands, time_micros, clock, results: Arc::default() }, options).await;
        ahead.spent += self.seams.clock.now().since(began);
        *self.leading.borrow() == Some(term)
    }

    /// The entity of a command whose script is to run.
    fn view_for_script(&self, command: &Command, loaded: &Loaded) -> Option<View> {
        let script = command.kind.script()?;
        if matches!(command.action, Action::Invalid { .. } | Action::PassTime(_)) || self.shard.has_lost(&command.key) {
            return None;
        }
        let view = self.view(command, loaded)?.ok()?;
        (self.check_script(script, command).is_ok() && !command.needs_replay(&view)).then_some(view)
    }

    /// Waits for a job, but not for long: the engine cannot end a script that is inside one of its own functions.
    async fn run_job(&mut self, job: Job, options: Options) -> VecDeque<Prepared> {
        let (results, time_micros, progress) = (job.results.clone(), job.time_micros, Progress::default());
        let commands: Vec<_> =
            job.commands.iter().map(|(command, _)| (command.request_id, command.kind.name())).collect();
        let (spawner, watched) = (self.seams.spawner, progress.clone());
        let mut running = pin!(spawner.blocking(move || watched.watch(|| job.run())));
        let (mut script, mut looks_at_script, mut failure) =
            (None, 0, Failure::new(Cause::Busy, "no runtime was free"));
        for _ in 0..LOOKS_MAX {
            if spawner.timeout(options.time_max / LOOKS_PER_LIMIT, &mut running).await.is_some() {
                return std::mem::take(&mut *results.lock());
            }
            let current = progress.current();
            looks_at_script = if current.is_some() && current == script { looks_at_script + 1 } else { 1 };
            script = current;
            if looks_at_script >= LOOKS_AT_SCRIPT_MAX {
                failure = Failure::new(Cause::Time, format!("it ran longer than {:?}", options.time_max));
                break;
            }
        }
        let mut prepared = std::mem::take(&mut *results.lock());
        if let Some(&(request_id, kind)) = commands.get(prepared.len()) {
            let own = Computed { time_micros, result: Err(erased::Error::Script { kind, failure: Box::new(failure) }) };
            prepared.push_back(Prepared { request_id, version: None, migration: None, own: Some(own) });
        }
        prepared
    }

    /// Refuses a command whose script must not run now. An erasure always may.
    pub(super) fn check_script(&self, script: &ScriptKind, command: &Command) -> Result<(), Undecided> {
        if script.definition().is_removed && matches!(command.action, Action::Run(_) | Action::Wake) {
            return Err(Undecided::Failed(Code::UnknownCommand, "the kind was removed"));
        }
        let Some(host) = script.host().filter(|_| !matches!(command.action, Action::Erase)) else { return Ok(()) };
        let detail = match host.penalty(command.attempt_of(script), self.seams.clock.wall_micros()) {
            None => return Ok(()),
            Some(Penalty::Entity) => {
                "the entity's code has just passed a limit of time or memory; try again in 5 seconds"
            }
            Some(Penalty::Command) => {
                "this command has just passed a limit of time or memory with several entities; try again in 5 seconds"
            }
        };
        Err(Undecided::Penalized(detail))
    }

    /// The verdict of a script kind, with the messages that follow from it.
    pub(super) fn script_verdict(
        &mut self,
        view: &View,
        command: &mut Command,
        computed: Option<Computed>,
        time_micros: u64,
    ) -> Result<(Verdict, Timers), Undecided> {
        command.check_time(computed.as_ref().map_or(time_micros, |computed| computed.time_micros))?;
        if let Some(verdict) = self.verdict_without_kind(view, command).map_err(|error| self.failed(command, error))? {
            return Ok((verdict, Timers::default()));
        }
        let Some(Computed { time_micros, result }) = computed else {
            command.kind.script().map_or(Ok(()), |script| self.check_script(script, command))?;
            // Its entity has come into memory, or its penalty has ended, since the scripts ran.
            return Err(Undecided::Passivated);
        };
        let Scripted { mut verdict, due, timers } = result.map_err(|error| self.failed(command, error))?;
        if command.is_timer() {
            self.ring(due, command, time_micros)?;
        }
        let erases = matches!(command.action, Action::Erase);
        if !(erases && view.deleted) {
            self.follow_change(view, command, &mut verdict).map_err(|error| self.failed(command, error))?;
        }
        if let Some(host) = command.kind.script().and_then(ScriptKind::host).filter(|_| erases && verdict.deleted) {
            host.forget(command.key.as_str());
        }
        Ok((verdict, timers))
    }

    /// Reports the failure of a script. Its message may quote hidden fields, so only administrators get it.
    pub(super) fn failed(&self, command: &Command, error: erased::Error) -> Undecided {
        let failure = match error {
            erased::Error::Script { failure, .. } => *failure,
            error => Failure::invalid(error.to_string()),
        };
        let script = command.kind.script();
        let Some((script, host)) = script.zip(script.and_then(ScriptKind::host)) else {
            return Undecided::Failed(
                Code::Unavailable,
                "the entity's owner runs no scripts; set scripts.enabled on all nodes",
            );
        };
        if failure.cause == Cause::Busy {
            return Undecided::Refused(Code::Unavailable, "the node's scripts are busy; try again");
        }
        let (attempt, time_micros) = (command.attempt_of(script), self.seams.clock.wall_micros());
        let failure = failure.at(script.place_of(attempt.action));
        if matches!(failure.cause, Cause::Time | Cause::Memory) {
            host.penalize(attempt, time_micros);
        }
        let error = if host.options().is_development { failure.to_string() } else { failure.without_data() };
        tracing::error!(kind = attempt.kind, action = attempt.action, %error, "a script failed");
        host.note(Incident {
            time_micros,
            entity: command.key.as_str().into(),
            action: attempt.action.into(),
            failure,
        });
        Undecided::Failed(Code::Internal, KIND_FAILED)
    }
}

impl Action {
    /// Runs a copy of a script's command.
    pub(super) fn of_script(command: &erased::Command) -> Option<Self> {
        ScriptCommand::of(command).map(|command| Self::Run(command.clone().erased()))
    }
}

impl Command {
    /// Replaces the command's kind by `current`. False if the command does not fit it.
    fn renew(&mut self, current: &Arc<dyn Kind>) -> bool {
        if Arc::ptr_eq(&self.kind, current) {
            return true;
        }
        if self.kind.script().is_none() || current.script().is_none() {
            return self.kind.script().is_none() && current.script().is_none();
        }
        let own = if let Action::Run(own) = &self.action { ScriptCommand::of(own).cloned() } else { None };
        match &own {
            _ if self.is_timer() => self.action = Action::Wake,
            Some(own) if self.internal.is_none() && current.is_internal(own.name) => return false,
            Some(own) => match current.decode(own.name, own.body.as_bytes()) {
                Ok(decoded) => self.action = Action::Run(decoded),
                Err(_) => return false,
            },
            None => {}
        }
        if let Some(Client { audience: Some(audience), .. }) = &mut self.client {
            let rules = current.access().map(|access| match &own {
                Some(own) => access.runners(own.name),
                None => access.deleters().clone(),
            });
            *audience = rules.unwrap_or_default();
        }
        self.kind = current.clone();
        true
    }

    /// A copy with all that a decision reads, and nobody to answer.
    fn copy(&self) -> Self {
        let action = match &self.action {
            _ if self.is_timer() => Some(Action::Wake),
            Action::Run(own) => Action::of_script(own),
            Action::Delete => Some(Action::Delete),
            Action::Erase => Some(Action::Erase),
            Action::Migrate(replayed) => Some(Action::Migrate(replayed.clone())),
            _ => None,
        };
        Self {
            key: self.key.clone(),
            kind: self.kind.clone(),
            action: action.unwrap_or(Action::CheckValue),
            precondition: self.precondition.clone(),
            principal: self.principal.clone(),
            client: self.client.clone(),
            answer: Answer::new(|_| {}),
            internal: self.internal.clone(),
            sequence: None,
            ..*self
        }
    }

    fn attempt_of<'a>(&'a self, script: &ScriptKind) -> Attempt<'a> {
        let action = match &self.action {
            _ if self.is_timer() => "timer",
            Action::Run(own) => ScriptCommand::of(own).map_or("", |own| own.name),
            Action::Migrate(_) => "migrate",
            _ => "delete",
        };
        Attempt { code: script.code_id(), kind: self.key.kind(), id: self.key.id(), action }
    }
}
