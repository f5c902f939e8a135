//! Repeats the decisions of development in another runtime. Another result there exposes a variable of a module.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::script::{Code, Failure, Invocation};

use crate::calls::{Asking, Exchange};
use crate::machine::{Machine, Purpose};
use crate::natives::Outside;

const ADVICE: &str = "the command gives another result in a fresh runtime, so the kind depends on a variable of its module; keep such \
    values in the state. The variable may also be the cache of a package, as with luxon's DateTime.local";

pub(crate) struct Witness {
    code: Code,
    time_max: Duration,
    outside: Arc<dyn Outside>,
}

impl Witness {
    pub(crate) fn new(code: Code, time_max: Duration, outside: Arc<dyn Outside>) -> Self {
        Self { code, time_max, outside }
    }

    /// `exchanges` and `output` are those of the decision's first run.
    pub(crate) fn confirm(
        &mut self,
        decision: Invocation<'_>,
        exchanges: &[Exchange],
        output: &str,
    ) -> Result<(), Failure> {
        let fresh = Machine::new(&self.code, Purpose::Development, self.outside.clone(), None)?;
        fresh.mute();
        fresh.load_all(&self.code, self.time_max)?;
        let again = fresh.invoke(decision, Asking::confirming(exchanges.to_vec()), self.time_max).output?;
        if again == output { Ok(()) } else { Err(Failure::invalid(ADVICE)) }
    }
}
