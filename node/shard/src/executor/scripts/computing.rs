//! The work that the executor hands to a thread that may block: it runs the scripts of several commands, each on the state that
//! the ones before it would leave. It changes nothing, so the executor may discard any result.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;

use berth_node_entity::Timestamp;
use berth_node_entity::erased::{self, Kind};
use berth_node_entity::family::Life;
use berth_node_entity::script::{BATCH_TIME_MAX, Host, Pace, Ran, Request, ScriptCommand, ScriptKind};
use berth_node_storage::record::Outcome;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::kind_log::{self, Collector, Line, Occasion};
use berth_shared::running;
use berth_shared::seam::Clock;
use berth_shared::telemetry::Loss;

use crate::executor::ahead::{Computed, Place, Prepared, Scripted};
use crate::executor::command::{Action, Command};
use crate::executor::decide::{migrate, with_context};
use crate::executor::family::kin::Kin;
use crate::executor::family::relatives::Relatives;
use crate::executor::family::surveys::is_below;
use crate::executor::queried::Overlay;
use crate::executor::scripts::noting::Noter;
use crate::executor::undecided::Stop;
use crate::executor::verdict::{Expiries, Relative, Timers, Verdict, View};
use crate::state::kinds::penalties::Penalties;
use crate::state::time::present;

/// A batch for the engine is closed once its states and bodies exceed this.
const BATCH_BYTES_MAX: usize = 128 * 1024;
/// No further command of a job starts after this time by the clock, however little [work](Job::work) it has done.
const JOB_TIME_MAX: Duration = Duration::from_millis(100);
/// A job with this many results ends after [`BATCH_TIME_MAX`] by the clock. A longer one would save little on its log entry. It would
/// also take all callers of a busy family, and then no script would run while its entry is replicated.
const RESULTS_ENOUGH: usize = 16;
/// A command with relatives is logged if its decision takes this long by the clock.
const SLOW_GROUP: Duration = Duration::from_secs(1);

pub(in crate::executor) struct Job {
    /// Copies of the commands, each with its entity as it is before all of them.
    commands: VecDeque<(Command, View)>,
    /// The entities that the commands so far would change.
    changed: HashMap<EntityKey, View>,
    relatives: Relatives,
    /// `None` on a node that runs no scripts.
    noter: Option<Noter>,
    pace: Pace,
    /// Set once a decision has called `run` or `read`. That ends a batch, so the commands after it go to the engine one by one.
    has_paused: bool,
    /// The processor time of the scripts so far. Commands in Rust and those that query count with their time by the clock.
    ///
    /// The results of a job share a log entry. If the clock counted for all, then a busy node would write an entry for nearly every
    /// command, and so become even busier.
    work: Duration,
    /// The time of all decisions.
    time_micros: u64,
    clock: Arc<dyn Clock>,
    results: Vec<Prepared>,
}

/// The lines and the time of one batch for the engine, which are divided among the reports of its commands.
#[derive(Default)]
struct Sent {
    lines: Vec<Line>,
    /// By the clock, without the wait for a worker.
    took: Duration,
    processor_time: Duration,
}

impl Sent {
    /// A batch has each entity once.
    fn lines_of(&mut self, key: &EntityKey) -> Vec<Line> {
        self.lines.extract_if(.., |line| line.entity.as_deref().is_none_or(|entity| entity == key.as_str())).collect()
    }

    fn share_of(&self, processor_time: Duration) -> Duration {
        let nanos = (self.took.as_nanos() * processor_time.as_nanos()).checked_div(self.processor_time.as_nanos());
        Duration::from_nanos(nanos.unwrap_or(0) as u64)
    }
}

impl Job {
    pub(in crate::executor) fn new(
        commands: Vec<(Command, View)>,
        relatives: Relatives,
        noter: Option<Noter>,
        pace: Pace,
        time_micros: u64,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let results = Vec::with_capacity(commands.len());
        let (commands, changed) = (commands.into(), HashMap::new());
        Self {
            commands,
            changed,
            relatives,
            noter,
            pace,
            has_paused: false,
            work: Duration::ZERO,
            time_micros,
            clock,
            results,
        }
    }

    /// Blocks. Returns the results of the first commands, at least one.
    pub(in crate::executor) fn run(mut self, penalties: &Penalties) -> Vec<Prepared> {
        let began = self.clock.now();
        while !self.commands.is_empty() {
            let (requests, versions) = self.next_requests();
            let (outputs, mut sent) = self.send(&requests);
            let is_paused = outputs.last().is_some_and(|ran| ran.paused.is_some());
            let is_cut_short = outputs.len() < requests.len() && !is_paused;
            self.has_paused |= is_paused;
            if outputs.is_empty() {
                self.prepare_next(None, &mut sent, penalties);
            }
            for ((request, ran), version) in requests.into_iter().zip(outputs).zip(versions) {
                self.prepare_next(Some((request, ran, version)), &mut sent, penalties);
            }
            let time_max = if self.results.len() < RESULTS_ENOUGH { JOB_TIME_MAX } else { BATCH_TIME_MAX };
            if is_cut_short || self.work >= BATCH_TIME_MAX || self.clock.now().since(began) >= time_max {
                break;
            }
        }
        self.results
    }

    /// The requests of the next commands, as far as each needs just one decision, and none rests on another. Each comes with the version
    /// of its entity, which a relative's command before it may still change.
    fn next_requests(&self) -> (Vec<Request>, Vec<Version>) {
        let (mut requests, mut versions, mut bytes) = (Vec::new(), Vec::new(), 0);
        let code = |command: &Command| command.kind.script().map(ScriptKind::code_id);
        for (place, (command, view)) in self.commands.iter().enumerate() {
            let mut before = self.commands.iter().take(place).map(|(earlier, _)| earlier);
            if bytes > BATCH_BYTES_MAX
                || (self.has_paused && place > 0)
                || before.any(|earlier| earlier.key == command.key || code(earlier) != code(command))
            {
                break;
            }
            let view = for_script(command, self.changed.get(&command.key).unwrap_or(view));
            let Some(request) = self.request_of(&view, command) else { break };
            bytes += request.bytes();
            requests.push(request);
            versions.push(view.version);
        }
        (requests, versions)
    }

    /// `None` unless the command goes straight to its kind's `decide`.
    fn request_of(&self, view: &View, command: &Command) -> Option<Request> {
        let (Action::Run(own), Some(script)) = (&command.action, command.kind.script()) else { return None };
        let source = |key: &EntityKey, kind: &dyn Kind| self.relative(key, kind);
        let has_descendants = |key: &EntityKey| self.relatives.has_descendants(key);
        let suspects = |key: &EntityKey| self.suspects(key);
        let mut kin = Kin::new(&self.relatives.registry, &source, &suspects, true, self.present_micros())
            .with_descendants(&has_descendants);
        if command.needs_migration(view) || !matches!(kin.refusal(view, command), Ok(None)) {
            return None;
        }
        let own = ScriptCommand::of(own)?;
        with_context(view, command, self.time_micros, |context| script.request(&view.state, own, context)).ok()
    }

    fn present_micros(&self) -> u64 {
        present(self.time_micros, self.clock.wall_micros())
    }

    fn relative(&self, key: &EntityKey, kind: &dyn Kind) -> Option<View> {
        self.changed.get(key).cloned().or_else(|| self.relatives.view(key, kind))
    }

    /// The job's own changes will be suspects by the time that the executor checks the result.
    fn suspects(&self, key: &EntityKey) -> Vec<EntityKey> {
        let mut changed: Vec<_> = self.changed.keys().filter(|it| is_below(it, key)).collect();
        changed.sort_unstable();
        self.relatives.suspects(key).iter().chain(changed).cloned().collect()
    }

    fn send(&self, requests: &[Request]) -> (Vec<Ran>, Sent) {
        let script = self.commands.front().and_then(|(command, _)| command.kind.script());
        let Some(script) = script.filter(|_| !requests.is_empty()) else { return Default::default() };
        let (began, _collector) = (self.clock.now(), Collector::begin(Occasion::default()));
        // After a panic, the first command runs by itself, and fails if it was the cause.
        let outputs = catch_unwind(AssertUnwindSafe(|| script.run_all(requests, self.pace))).unwrap_or_default();

        let collected = kind_log::take();
        if collected.dropped > 0 {
            Loss::Lines.count(collected.dropped);
        }
        let took = self.clock.now().since(began).saturating_sub(collected.waited);
        let processor_time = outputs.iter().map(|ran| ran.processor_time).sum();
        (outputs, Sent { lines: collected.lines, took, processor_time })
    }

    /// `decided` is set if the next command's script has run already.
    fn prepare_next(&mut self, decided: Option<(Request, Ran, Version)>, sent: &mut Sent, penalties: &Penalties) {
        let Some((mut command, view)) = self.commands.pop_front() else { return };
        let _note = penalties.note(&command.key, command.name());
        let mut view = for_script(&command, self.changed.get(&command.key).unwrap_or(&view));
        let earlier = decided.as_ref().map_or(Duration::ZERO, |(_, ran, _)| ran.processor_time);
        let decided = decided.filter(|(.., version)| *version == view.version).map(|(request, ran, _)| (request, ran));
        let deciding = command.answer.report().map(|report| {
            let deciding = report.deciding(true);
            report.add_deciding(
                sent.share_of(earlier),
                if decided.is_some() { sent.lines_of(&command.key) } else { Vec::new() },
            );
            deciding
        });
        let source = |key: &EntityKey, kind: &dyn Kind| self.relative(key, kind);
        let has_descendants = |key: &EntityKey| self.relatives.has_descendants(key);
        let suspects = |key: &EntityKey| self.suspects(key);
        let mut kin = Kin::new(&self.relatives.registry, &source, &suspects, true, self.present_micros())
            .with_descendants(&has_descendants);
        kin.scanner = self.relatives.scanner(&command.key);
        let began = self.clock.now();
        let (mut prepared, spent) =
            Host::measure(self.pace, || prepare(&mut view, &mut command, decided, kin, self.time_micros));
        drop(deciding);
        let took = self.clock.now().since(began);
        let has_queried = prepared.own.as_ref().is_some_and(|own| own.has_queried);
        prepared.work = earlier + if command.kind.script().is_some() && !has_queried { spent } else { took };
        self.work += prepared.work;
        if took >= SLOW_GROUP && !prepared.seen.is_empty() {
            let (kind, relatives) = (command.key.kind(), prepared.seen.len());
            tracing::warn!(kind, relatives, ?took, "a command with relatives was slow, and may miss its deadline");
        }
        if let Some(script) = command.kind.script()
            && let Some(host) = script.host()
        {
            host.charge(command.attempt_of(script), earlier + spent, self.time_micros);
        }
        if let Some(noter) = &self.noter {
            noter.note(&command.key, &view, &prepared);
        }
        if let Some(overlay) = self.relatives.overlay(&command.key) {
            prepared.lay_over(overlay, &command.key, &view);
        }
        if !self.commands.is_empty() {
            let verdict = prepared.own.as_ref().and_then(|own| own.result.as_ref().ok()).map(|own| &own.verdict);
            for Relative { seen, change, .. } in verdict.iter().flat_map(|verdict| &verdict.relatives) {
                self.changed.extend(change.as_ref().map(|change| (seen.key.clone(), after(&seen.view, change))));
            }
            self.changed.insert(command.key, view);
        }
        self.results.push(prepared);
    }
}

impl Prepared {
    /// True if the scripts would see the same of their own entity now.
    pub(in crate::executor) fn rests_on(&self, kind: &Arc<dyn Kind>, view: &View) -> bool {
        let (own_kind, own) = &self.basis;
        Arc::ptr_eq(own_kind, kind) && own.is_same(view, &**kind)
    }

    /// The place of the command's first decision, if it has queried.
    pub(in crate::executor) fn place_of_query(&self) -> Option<&Place> {
        let own = self.own.as_ref().filter(|own| own.has_queried)?;
        self.migration.as_ref().unwrap_or(own).place.as_ref()
    }

    /// Gives the decisions their places, and shows their changes to the job's later queries. `view` is the command's entity after them.
    fn lay_over(&mut self, overlay: &mut Overlay, key: &EntityKey, view: &View) {
        for computed in self.migration.iter_mut().chain(&mut self.own) {
            let verdict = computed.result.as_ref().ok().map(|scripted| &scripted.verdict);
            let mut has_changes = verdict.is_some_and(|verdict| !verdict.events.is_empty());
            if has_changes {
                overlay.change(key, view);
            }
            for Relative { seen, change, .. } in verdict.iter().flat_map(|verdict| &verdict.relatives) {
                if let Some(change) = change {
                    overlay.change(&seen.key, &after(&seen.view, change));
                    has_changes = true;
                }
            }
            computed.place = Some(overlay.advance(has_changes));
        }
    }
}

/// The stored state of an entity that does not exist may be the initial one of an earlier deployment.
fn for_script(command: &Command, view: &View) -> View {
    if view.exists() { view.clone() } else { View { state: command.kind.initial(), json: None, ..view.clone() } }
}

/// Leaves `view` as the command would.
fn prepare(
    view: &mut View,
    command: &mut Command,
    decided: Option<(Request, Ran)>,
    mut kin: Kin<'_>,
    time_micros: u64,
) -> Prepared {
    let (key, kind) = (command.key.clone(), command.kind.clone());
    let basis = (kind.clone(), view.clone());
    let request_id = command.request_id;
    let mut prepared = Prepared {
        request_id,
        basis,
        seen: Vec::new(),
        migration: None,
        own: None,
        is_heavy: false,
        has_asked: false,
        work: Duration::ZERO,
    };
    if command.needs_migration(view) && !command.is_migration() {
        let migration = compute(&key, &*kind, view, time_micros, |view| Ok((migrate(view, command, None)?, None)));
        if prepared.migration.insert(migration).result.is_err() {
            return prepared;
        }
    }
    let own = compute(&key, &*kind, view, time_micros, |view| {
        if let Some(verdict) = kin.expiry_verdict(view, command)? {
            return Ok((verdict, None));
        }
        if !matches!(command.action, Action::Wake) {
            let first = decided.zip(kind.script()).map(|((request, ran), script)| script.verdict(request, ran));
            let verdict = kin.decide(view, command, time_micros, first);
            return Ok((kin.unless_expired(verdict, command)?, None));
        }
        let due = if view.exists() { running::within(&command.key, || kind.due(&view.state))? } else { None };
        let Some((_, run)) = due.as_ref().filter(|(at, _)| at.as_micros() <= time_micros) else {
            return Ok((Verdict::without_events(view, Outcome::done()), due));
        };
        command.set_due(run.clone());
        let verdict = kin.decide(view, command, time_micros, None);
        Ok((kin.unless_expired(verdict, command)?, due))
    });
    prepared.own = Some(Computed { has_queried: kin.effort.has_queried, ..own });
    (prepared.is_heavy, prepared.has_asked) = (kin.effort.is_heavy(), kin.effort.has_asked());
    prepared.seen = kin.seen;
    prepared
}

fn compute(
    key: &EntityKey,
    kind: &dyn Kind,
    view: &mut View,
    time_micros: u64,
    run: impl FnOnce(&View) -> Result<(Verdict, Option<(Timestamp, erased::Command)>), Stop>,
) -> Computed {
    let with_timers = || -> Result<Scripted, Stop> {
        let (mut verdict, due) = run(view)?;
        for Relative { seen, change, timers } in &mut verdict.relatives {
            *timers =
                change.as_ref().map(|change| timers_of(&seen.key, &*seen.kind, &seen.view, change)).transpose()?;
        }
        let timers = timers_of(key, kind, view, &verdict)?;
        Ok(Scripted { verdict, due, timers })
    };
    let result = catch_unwind(AssertUnwindSafe(with_timers)).unwrap_or_else(|_| {
        Err(erased::Error::Panicked { kind: kind.name(), action: "the engine", message: String::new() }.into())
    });
    if let Ok(Scripted { verdict, .. }) = &result
        && !verdict.events.is_empty()
    {
        *view = after(view, verdict);
    }
    Computed { time_micros, result, place: None, has_queried: false }
}

/// The entity after a verdict with events. If a sweep follows, the executor knows better, and has later commands computed again.
fn after(view: &View, verdict: &Verdict) -> View {
    View::after(view.version + verdict.events.len() as Version, verdict, Life::Erased)
}

/// Blocks for a script.
pub(in crate::executor) fn timers_of(
    key: &EntityKey,
    kind: &dyn Kind,
    view: &View,
    verdict: &Verdict,
) -> Result<Timers, erased::Error> {
    let expiry = Expiries::of(key, kind, view, verdict)?;
    if verdict.events.is_empty() {
        return Ok(Timers { expiry, ..Timers::default() });
    }

    let due = |state| match kind.script() {
        Some(script) => script.due_at(state),
        None => running::within(key, || kind.due(state)).map(|due| due.map(|(at, _)| at)),
    };
    let after = if verdict.deleted { None } else { due(&verdict.state)? };
    // A failure must not keep the entity from being repaired or deleted. A row that stays is corrected when it is due.
    let before = view.exists().then(|| due(&view.state).ok()).flatten().flatten();
    Ok(Timers { before, after, expiry })
}
