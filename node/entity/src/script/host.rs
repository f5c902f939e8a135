//! The interface to the engine that runs scripts, and a node's record of their recent failures.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::penalties::Penalties;
use super::{Attempt, Failure, Modules, Penalty};

/// Limit on the failures that a node remembers.
const INCIDENTS_MAX: usize = 100;

/// Runs scripts. Its methods block. Values pass as JSON text, which the caller checks.
pub trait Engine: fmt::Debug + Send + Sync {
    fn options(&self) -> Options;

    /// Evaluates the modules, and returns the [definitions](super::Definition) of their kinds as a JSON array of pairs, each with
    /// a name and a definition.
    fn describe(&self, code: &Code) -> Result<String, Failure>;

    fn invoke(&self, code: &Code, invocation: Invocation<'_>) -> Result<String, Failure>;
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Limit on one invocation.
    pub time_max: Duration,
    /// Limit on invocations that run at once.
    pub runtimes: usize,
    /// Each decision then runs again in a fresh runtime, and the log has the messages of failures.
    pub is_development: bool,
}

/// The modules of a deployment.
#[derive(Debug)]
pub struct Code {
    /// A hash of the modules.
    pub id: u128,
    pub modules: Modules,
}

/// One call of a kind's code.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    pub kind: &'a str,
    pub function: Function,
    pub state: &'a str,
    pub input: &'a str,
    /// The seed of a decision's [random values](crate::ambient::random_value).
    pub seed: u128,
}

/// The functions of a kind, with their input and output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    /// Takes the command, its body and the context. Returns lines: the decision, and for each event its data and the state after it.
    Decide,
    /// Returns the timer, or `null`.
    Due,
    /// Returns a boolean.
    Deletable,
    /// Takes the state's version. Returns the new state.
    Migrate,
    /// Takes the pair of an event's type and data. Returns the state after it.
    Replay,
}

/// A node's engine, and the recent failures of its scripts.
#[derive(Debug)]
pub struct Host {
    pub(super) engine: Arc<dyn Engine>,
    incidents: Mutex<VecDeque<Incident>>,
    penalties: Mutex<Penalties>,
}

/// A failure of a script on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Incident {
    pub time_micros: u64,
    /// As `kind/id`.
    pub entity: String,
    /// The command's name, or `timer`, `delete` or `migrate`.
    pub action: String,
    pub failure: Failure,
}

impl Default for Options {
    fn default() -> Self {
        Self { time_max: Duration::from_millis(500), runtimes: 2, is_development: false }
    }
}

impl Code {
    pub fn new(modules: Modules) -> Self {
        let mut hasher = blake3::Hasher::new();
        for text in modules.iter().flat_map(|(path, source)| [path, source]) {
            hasher.update(&text.len().to_le_bytes()).update(text.as_bytes());
        }
        let mut id = [0; 16];
        hasher.finalize_xof().fill(&mut id);
        Self { id: u128::from_le_bytes(id), modules }
    }
}

impl Host {
    pub fn new(engine: Arc<dyn Engine>) -> Arc<Self> {
        Arc::new(Self { engine, incidents: Mutex::default(), penalties: Mutex::default() })
    }

    pub fn options(&self) -> Options {
        self.engine.options()
    }

    /// The latest failures, oldest first. They may quote data.
    pub fn incidents(&self) -> Vec<Incident> {
        self.incidents.lock().unwrap_or_else(PoisonError::into_inner).iter().cloned().collect()
    }

    pub fn note(&self, incident: Incident) {
        let mut incidents = self.incidents.lock().unwrap_or_else(PoisonError::into_inner);
        if incidents.len() == INCIDENTS_MAX {
            incidents.pop_front();
        }
        incidents.push_back(incident);
    }

    /// Notes that a script has passed a limit of time or memory.
    pub fn penalize(&self, attempt: Attempt<'_>, time_micros: u64) {
        self.penalties.lock().unwrap_or_else(PoisonError::into_inner).add(attempt, time_micros);
    }

    /// The reason not to run a script now, if there is one.
    pub fn penalty(&self, attempt: Attempt<'_>, time_micros: u64) -> Option<Penalty> {
        self.penalties.lock().unwrap_or_else(PoisonError::into_inner).find(attempt, time_micros)
    }

    /// Forgets the failures of an erased entity, because they may quote its data.
    pub fn forget(&self, entity: &str) {
        self.incidents.lock().unwrap_or_else(PoisonError::into_inner).retain(|incident| incident.entity != entity);
    }
}
