//! Runs invocations in the runtimes of one worker. It keeps a runtime for each of the last deployments, and replaces one that
//! has passed a limit.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;

use berth_node_entity::script::{Cause, Code, Failure, Invocation, Options, Ran};

use crate::calls::{Asking, Exchange};
use crate::machine::{Machine, Purpose};
use crate::natives::Outside;
use crate::witness::Witness;

/// Two deployments must not displace each other while one spreads.
const DEPLOYMENTS_MAX: usize = 2;

pub(crate) struct Runner {
    options: Options,
    outside: Arc<dyn Outside>,
    /// The last used at the back.
    known: VecDeque<Known>,
}

struct Known {
    code: Code,
    machine: Option<Machine>,
    witness: Arc<Mutex<Witness>>,
}

impl Runner {
    pub(crate) fn new(options: Options, outside: Arc<dyn Outside>) -> Self {
        Self { options, outside, known: VecDeque::new() }
    }

    /// Makes the code with this id the one that runs. False if it must be [added](Self::add) first.
    pub(crate) fn select(&mut self, id: u128) -> bool {
        let place = self.known.iter().position(|known| known.code.id == id);
        place.and_then(|place| self.known.remove(place)).map(|known| self.known.push_back(known)).is_some()
    }

    pub(crate) fn add(&mut self, code: Code) {
        if self.known.len() == DEPLOYMENTS_MAX {
            self.known.pop_front();
        }
        let witness = Arc::new(Mutex::new(Witness::new(code.clone(), self.options, self.outside.clone())));
        self.known.push_back(Known { code, machine: None, witness });
    }

    pub(crate) fn describe(&self, code: &Code) -> Result<String, Failure> {
        let machine = Machine::new(code, self.purpose(), self.outside.clone(), None)?;
        machine.load_all(code, self.options.time_max)?;
        machine.describe(self.options.time_max)
    }

    /// Evaluates the modules of the selected code, unless a runtime has them.
    pub(crate) fn load(&mut self) -> Result<(), Failure> {
        let machine = self.take_machine()?;
        self.keep(machine);
        Ok(())
    }

    #[cfg(test)]
    pub(crate) fn invoke(&mut self, invocation: Invocation<'_>) -> Ran {
        self.invoke_after(invocation, Vec::new())
    }

    /// Runs a function of the selected code. A decision that has run before gets the answers that it had then.
    pub(crate) fn invoke_after(&mut self, invocation: Invocation<'_>, earlier: Vec<Exchange>) -> Ran {
        let machine = match self.take_machine() {
            Ok(machine) => machine,
            Err(failure) => return Ran::failed(failure),
        };
        let ran = machine.invoke(invocation, Asking::after(earlier), self.options.time_max);
        if machine.is_clean_after(&ran) {
            self.keep(machine);
        }
        ran
    }

    fn take_machine(&mut self) -> Result<Machine, Failure> {
        let purpose = self.purpose();
        let known = self.known.back_mut().ok_or_else(|| Failure::new(Cause::Busy, "the worker has no code"))?;
        if let Some(machine) = known.machine.take() {
            return Ok(machine);
        }
        let machine = Machine::new(&known.code, purpose, self.outside.clone(), Some(known.witness.clone()))?;
        machine.load_quietly(&known.code, self.options.time_max)?;
        Ok(machine)
    }

    fn keep(&mut self, machine: Machine) {
        if let Some(known) = self.known.back_mut() {
            known.machine = Some(machine);
        }
    }

    fn purpose(&self) -> Purpose {
        if self.options.is_development { Purpose::Development } else { Purpose::Production }
    }
}
