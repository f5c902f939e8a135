//! Repeats each decision of development twice in a second runtime. Another result exposes a variable of a module: the first repetition
//! lacks what other commands have left behind, and the second one sees what this command leaves.
//!
//! Loading takes far longer than a command. So the runtime is a fresh one only the first time that a command runs, and otherwise one
//! that stays loaded. That one is dropped once a variable of the user's own modules has changed in it, because both runtimes would
//! then have the same leftovers, and agree.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::script::{Code, Failure, Invocation};

use crate::calls::{Asking, Exchange, is_spent};
use crate::log::author;
use crate::machine::{Machine, Purpose};
use crate::natives::Outside;

const ADVICE: &str = "the command gives another result when it runs again, so the kind depends on a variable of its module; keep such \
    values in the state, and copy a shared constant with structuredClone. The variable may also be the cache of a package, as with \
    luxon's DateTime.local";
/// A shorter word is not taken for a random id.
const ID_BYTES_MIN: usize = 10;

pub(crate) struct Witness {
    code: Code,
    time_max: Duration,
    outside: Arc<dyn Outside>,
    /// The commands that a fresh runtime has confirmed, each after its kind.
    confirmed: BTreeSet<(String, String)>,
    loaded: Option<Machine>,
}

impl Witness {
    pub(crate) fn new(code: Code, time_max: Duration, outside: Arc<dyn Outside>) -> Self {
        Self { code, time_max, outside, confirmed: BTreeSet::new(), loaded: None }
    }

    /// `exchanges` and `output` are those of the decision's first run.
    pub(crate) fn confirm(
        &mut self,
        decision: Invocation<'_>,
        exchanges: &[Exchange],
        output: &str,
    ) -> Result<(), Failure> {
        let command = (decision.kind.to_owned(), author(&decision).action);
        let is_known = self.confirmed.remove(&command);
        let machine = self.loaded.take_if(|_| is_known).map_or_else(|| self.fresh(), Ok)?;
        for _ in 0..2 {
            let again = machine.invoke(decision, Asking::confirming(exchanges.to_vec()), self.time_max);
            // A promise is a mistake of its own, which the first run has yet to be checked for.
            if !is_spent(&again) && machine.has_jobs() {
                return again.output.map(drop);
            }
            // The limits apply to the first run only.
            if !is_spent(&again)
                && !again.output.as_ref().is_ok_and(|again| is_alike(again, output, machine.has_drawn()))
            {
                return Err(Failure::invalid(ADVICE));
            }
            if !machine.is_clean_after(&again) {
                return Ok(());
            }
        }
        self.confirmed.insert(command);
        if is_known && machine.is_fresh() {
            self.loaded = Some(machine);
        }
        Ok(())
    }

    fn fresh(&self) -> Result<Machine, Failure> {
        let machine = Machine::new(&self.code, Purpose::Development, self.outside.clone(), None)?;
        machine.load_quietly(&self.code, self.time_max).map(|()| machine)
    }
}

/// True if two runs have written the same. If they have drawn random values, they may differ in ids, because packages mix a counter
/// into those.
pub(crate) fn is_alike(one: &str, other: &str, has_drawn: bool) -> bool {
    let separates = |sign: char| !sign.is_ascii_alphanumeric() && !"-_".contains(sign);
    let is_id = |word: &str| word.len() >= ID_BYTES_MIN && word.contains(|sign: char| sign.is_ascii_alphabetic());
    let fits = |(one, other): (&str, &str)| one == other || (one.len() == other.len() && is_id(one) && is_id(other));
    one == other
        || (has_drawn
            && one.matches(separates).eq(other.matches(separates))
            && one.split(separates).zip(other.split(separates)).all(fits))
}
