//! The engine of a simulation. It runs scripts in the node's own process, and reports processor times that follow from the seed,
//! because real ones would make a run unrepeatable.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_entity::script::{Activity, BATCH_TIME_MAX, Code, Engine, Failure, Invocation, Options, Pace, Ran};

use crate::log::{Line, Log};
use crate::natives::Outside;
use crate::runner::Runner;

/// One decision in this many counts as slow, so that simulations have slow entities too.
const SLOW_ONE_IN: u128 = 8;

pub(crate) struct Simulated {
    options: Options,
    runner: Mutex<Runner>,
}

impl Simulated {
    pub(crate) fn new(options: Options) -> Self {
        Self { options, runner: Mutex::new(Runner::new(options, Arc::new(Mutex::new(Log::default())))) }
    }

    fn with<T>(&self, code: &Code, work: impl FnOnce(&mut Runner) -> T) -> T {
        let mut runner = self.runner.lock();
        if !runner.select(code.id) {
            runner.add(code.clone());
        }
        work(&mut runner)
    }
}

impl Engine for Simulated {
    fn options(&self) -> Options {
        self.options
    }

    fn describe(&self, code: &Code) -> Result<String, Failure> {
        self.runner.lock().describe(code)
    }

    fn load(&self, code: &Code) -> Result<(), Failure> {
        self.with(code, Runner::load)
    }

    fn invoke(&self, code: &Code, invocations: &[Invocation<'_>], _: Pace) -> Vec<Ran> {
        self.with(code, |runner| {
            let mut results = Vec::new();
            for (invocation, ran) in invocations.iter().zip(runner.invoke_each(invocations)) {
                let is_slow = invocation.seed % SLOW_ONE_IN == 1;
                results.push(Ran { processor_time: if is_slow { BATCH_TIME_MAX } else { Duration::ZERO }, ..ran });
                if is_slow {
                    break;
                }
            }
            results
        })
    }

    fn activity(&self) -> Activity {
        Activity::default()
    }
}

impl Outside for Mutex<Log> {
    fn log(&self, line: Line) {
        self.lock().write(line, None);
    }

    fn watch(&self, _: Option<Duration>) {}
}

impl fmt::Debug for Simulated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Simulated").field(&self.options).finish()
    }
}
