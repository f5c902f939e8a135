//! The runtimes of a node. A call takes one that has its deployment loaded, or makes one. Only so many calls run at once, and a
//! runtime that has passed a limit is discarded.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use berth_node_entity::script::{Cause, Code, Engine, Failure, Function, Invocation, Options, Progress};

use crate::machine::Machine;
use crate::modules::Sources;
use crate::natives::{Log, now};

/// Evaluating all modules may take this many times as long as a call.
const LOAD_FACTOR: u32 = 10;
/// A call waits for a runtime for this many times as long as it may run.
const WAIT_FACTOR: u32 = 2;

pub(crate) struct Pool {
    options: Options,
    log: Log,
    places: Mutex<Places>,
    freed: Condvar,
}

#[derive(Default)]
struct Places {
    /// When each running call began.
    taken: Vec<Instant>,
    /// Runtimes with the id of their code, the last used at the back. At most twice as many as may run, so that two deployments
    /// do not displace each other while one spreads.
    idle: VecDeque<(u128, Machine)>,
}

/// The right to run a script.
struct Place<'a> {
    pool: &'a Pool,
    since: Instant,
}

impl Pool {
    pub(crate) fn new(options: Options) -> Self {
        let options = Options { runtimes: options.runtimes.max(1), ..options };
        Self { options, log: Log::Node(std::sync::Arc::default()), places: Mutex::default(), freed: Condvar::new() }
    }

    fn lock(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a place, but not if all are taken by scripts that should have ended long ago.
    fn enter(&self) -> Result<Place<'_>, Failure> {
        let (asked, patience) = (now(), self.options.time_max.saturating_mul(WAIT_FACTOR));
        let mut places = self.lock();
        while places.taken.len() >= self.options.runtimes {
            let youngest = places.taken.iter().max().map_or(asked, |since| asked.min(*since));
            let left = patience.saturating_sub(now().duration_since(youngest));
            if left.is_zero() {
                return Err(Failure::new(Cause::Busy, "all runtimes of the node are busy"));
            }
            places = self.freed.wait_timeout(places, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        let since = now();
        places.taken.push(since);
        Ok(Place { pool: self, since })
    }

    fn take_idle(&self, code: &Code) -> Option<Machine> {
        let idle = &mut self.lock().idle;
        idle.remove(idle.iter().rposition(|(id, _)| *id == code.id)?).map(|(_, machine)| machine)
    }

    fn keep(&self, code: &Code, machine: Machine) {
        let mut places = self.lock();
        places.idle.push_back((code.id, machine));
        let surplus = (places.idle.len() > 2 * self.options.runtimes).then(|| places.idle.pop_front());
        // Freeing a runtime takes a while.
        drop(places);
        drop(surplus);
    }

    fn load(&self, code: &Code, is_muted: bool) -> Result<Machine, Failure> {
        let machine = Machine::new(Sources::new(&code.modules, &[]), self.log.clone())?;
        machine.mute(is_muted);
        machine.load(code.modules.keys().map(String::as_str), self.options.time_max.saturating_mul(LOAD_FACTOR))?;
        Ok(machine)
    }

    fn run(&self, machine: &Machine, invocation: Invocation<'_>) -> Result<String, Failure> {
        Progress::running(|| machine.invoke(invocation, self.options.time_max))
    }
}

impl Engine for Pool {
    fn options(&self) -> Options {
        self.options
    }

    fn describe(&self, code: &Code) -> Result<String, Failure> {
        // It takes no place, so that a repair can be deployed while broken scripts hold them all.
        let machine = self.load(code, false)?;
        let described = machine.describe(self.options.time_max.saturating_mul(LOAD_FACTOR))?;
        self.keep(code, machine);
        Ok(described)
    }

    fn invoke(&self, code: &Code, invocation: Invocation<'_>) -> Result<String, Failure> {
        let _place = self.enter()?;
        let machine = self.take_idle(code).map_or_else(|| self.load(code, true), Ok)?;
        machine.mute(false);
        let result = self.run(&machine, invocation);
        let is_spent = match &result {
            Ok(_) => false,
            Err(failure) => matches!(failure.cause, Cause::Time | Cause::Memory) || machine.has_jobs(),
        };
        if !is_spent {
            self.keep(code, machine);
        }
        let output = result?;
        if self.options.is_development
            && invocation.function == Function::Decide
            && self.run(&self.load(code, true)?, invocation)? != output
        {
            return Err(Failure::invalid(
                "the command gives another result in a fresh runtime, so the kind depends on a variable of its module; \
                 keep such values in the state",
            ));
        }
        Ok(output)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut places = self.pool.lock();
        if let Some(own) = places.taken.iter().position(|since| *since == self.since) {
            places.taken.swap_remove(own);
        }
        drop(places);
        self.pool.freed.notify_one();
    }
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Pool").field(&self.options).finish()
    }
}
