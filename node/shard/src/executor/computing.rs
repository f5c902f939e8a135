//! The work that the executor hands to a thread that may block: it runs the scripts of several queued commands, each on the state
//! that the ones before it would leave. It changes nothing, so the executor may discard any result.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::Mutex;

use berth_node_entity::Timestamp;
use berth_node_entity::erased::{self, Kind};
use berth_node_entity::script::ScriptKind;
use berth_node_storage::record::Outcome;
use berth_shared::ids::{RequestId, Version};
use berth_shared::key::EntityKey;
use berth_shared::seam::Clock;

use crate::executor::command::{Action, Command};
use crate::executor::decide::{Verdict, View, decide, migrate};

/// No further script starts for a batch after this time, so that pauses and other entities wait little.
pub(super) const BATCH_TIME_MAX: Duration = Duration::from_millis(10);

pub(super) struct Job {
    /// Copies of the commands, each with its entity as it is before all of them.
    pub(super) commands: Vec<(Command, View)>,
    /// The time of all decisions.
    pub(super) time_micros: u64,
    pub(super) clock: Arc<dyn Clock>,
    /// Filled command by command, because the executor may stop waiting.
    pub(super) results: Arc<Mutex<VecDeque<Prepared>>>,
}

/// The results of the scripts of one command.
pub(super) struct Prepared {
    pub(super) request_id: RequestId,
    /// The entity's version on which they rest. `None` for a failure that holds for any.
    pub(super) version: Option<Version>,
    /// Set if the entity must be migrated before the command.
    pub(super) migration: Option<Computed>,
    /// `None` if the migration has failed.
    pub(super) own: Option<Computed>,
}

pub(super) struct Computed {
    /// The time that the script has seen. Its record gets a slightly later one.
    pub(super) time_micros: u64,
    pub(super) result: Result<Scripted, erased::Error>,
}

/// All that the executor needs from a kind for one decision.
pub(super) struct Scripted {
    pub(super) verdict: Verdict,
    /// For a timer: when its entity is due, and with which command.
    pub(super) due: Option<(Timestamp, erased::Command)>,
    pub(super) timers: Timers,
}

/// The times of an entity's timer before and after a decision with events.
#[derive(Clone, Copy, Default)]
pub(super) struct Timers {
    pub(super) before: Option<Timestamp>,
    pub(super) after: Option<Timestamp>,
}

impl Job {
    /// Blocks. It handles at least one command.
    pub(super) fn run(self) {
        let began = self.clock.now();
        let mut changed: HashMap<EntityKey, View> = HashMap::new();
        for (mut command, view) in self.commands {
            let mut view = changed.remove(&command.key).unwrap_or(view);
            let prepared = prepare(&mut view, &mut command, self.time_micros);
            self.results.lock().push_back(prepared);
            if self.clock.now().since(began) >= BATCH_TIME_MAX {
                return;
            }
            changed.insert(command.key, view);
        }
    }
}

/// Leaves `view` as the command would.
fn prepare(view: &mut View, command: &mut Command, time_micros: u64) -> Prepared {
    let mut prepared =
        Prepared { request_id: command.request_id, version: Some(view.version), migration: None, own: None };
    let kind = command.kind.clone();
    let Some(script) = kind.script() else { return prepared };
    if command.needs_migration(view) && !matches!(command.action, Action::Migrate(_)) {
        let migration = compute(script, view, time_micros, |view| Ok((migrate(view, command, None)?, None)));
        if prepared.migration.insert(migration).result.is_err() {
            return prepared;
        }
    }
    prepared.own = Some(compute(script, view, time_micros, |view| {
        if !matches!(command.action, Action::Wake) {
            return Ok((decide(view, command, time_micros, None)?, None));
        }
        let due = if view.exists() { kind.due(&view.state)? } else { None };
        let ringing = due.as_ref().filter(|(at, _)| at.as_micros() <= time_micros);
        let Some(run) = ringing.and_then(|(_, run)| Action::of_script(run)) else {
            return Ok((Verdict::without_events(view, Outcome::done()), due));
        };
        command.action = run;
        Ok((decide(view, command, time_micros, None)?, due))
    }));
    prepared
}

fn compute(
    script: &ScriptKind,
    view: &mut View,
    time_micros: u64,
    run: impl FnOnce(&View) -> Result<(Verdict, Option<(Timestamp, erased::Command)>), erased::Error>,
) -> Computed {
    if !view.exists() {
        // Its stored state may be the initial one of an earlier deployment.
        (view.state, view.json) = (script.initial(), None);
    }
    let with_timers = || {
        let (verdict, due) = run(view)?;
        if verdict.events.is_empty() {
            return Ok(Scripted { verdict, due, timers: Timers::default() });
        }
        let after = if verdict.deleted { None } else { script.due_at(&verdict.state)? };
        // A failure must not keep the entity from being repaired or deleted. A row that stays is corrected when it is due.
        let before = view.exists().then(|| script.due_at(&view.state).ok()).flatten().flatten();
        Ok(Scripted { verdict, due, timers: Timers { before, after } })
    };
    let result = catch_unwind(AssertUnwindSafe(with_timers)).unwrap_or_else(|_| {
        Err(erased::Error::Panicked { kind: script.name(), action: "the engine", message: String::new() })
    });
    if let Ok(Scripted { verdict: Verdict { events, state, deleted, json, .. }, .. }) = &result
        && !events.is_empty()
    {
        let version = view.version + events.len() as Version;
        *view = View { version, deleted: *deleted, state: state.clone(), json: json.clone(), is_readable: true };
    }
    Computed { time_micros, result }
}
