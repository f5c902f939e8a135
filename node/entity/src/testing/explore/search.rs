//! Runs generated sequences until one fails, and checks that they have reached something.
//!
//! A sequence that brings events in a new order is kept, and later ones branch off from it. So a state that needs many steps, such
//! as a paid order, has to be found by chance only once.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Once;

use berth_types::key;
use bytes::Bytes;

use super::generator::Generator;
use super::plan::Plan;
use super::shrink::{self, Run};
use super::subject::{Inner, Subject};
use crate::family::NOT_FOUND;
use crate::testing::start;
use crate::testing::step::{Done, Step, Stop};
use crate::testing::successes::Success;

/// Limit on the steps that bring a world to rest at the end of a sequence.
const RESTING_STEPS_MAX: usize = 50;
/// The first sequences are this short, because they are cheaper to run and to shrink.
const STEPS_MIN: usize = 10;

/// The reason why a search fails.
#[derive(Debug)]
pub enum Finding {
    /// The steps end with a fault. They are shrunk from the `length` steps of a `sequence`, which counts from 1.
    Fault { run: Run, sequence: usize, length: usize },
    /// Commands that were never accepted, each with a description of its refusals.
    NeverAccepted(Vec<(String, String)>),
    /// The test is set up wrongly.
    Mistake(String),
}

/// The commands that have never succeeded in a search that passes, each with what is known about the cause. They are exempt,
/// internal, or left out.
#[derive(Debug)]
pub struct Unreached(pub(super) Vec<(String, String)>);

/// What the sequences have reached so far.
#[derive(Default)]
struct Coverage {
    /// Those of clients' commands, by kind and command.
    outcomes: BTreeMap<(String, String), Outcomes>,
    /// The commands that have taken effect, whatever has caused them.
    successes: BTreeSet<Success>,
    /// The kinds and types of events that have followed each other in one entity.
    successions: BTreeSet<(&'static str, Bytes, Bytes)>,
    /// The sequences that have added to them.
    sequences: Vec<Vec<Step>>,
}

#[derive(Default)]
struct Outcomes {
    is_accepted: bool,
    /// The number of rejections with each code.
    rejections: BTreeMap<String, usize>,
    /// The reason why the last invalid body was refused.
    invalid: Option<String>,
}

impl Plan {
    /// Lets the variable `BERTH_SEED` replace the seed.
    pub fn read_seed(&mut self) -> Result<(), String> {
        let Some(text) = std::env::var_os("BERTH_SEED").filter(|text| !text.is_empty()) else { return Ok(()) };
        let text = text.to_string_lossy();
        self.seed = text.parse().map_err(|_| format!("BERTH_SEED is {text:?}; set it to a whole number, such as 7"))?;
        Ok(())
    }

    pub fn search(&self) -> Result<Unreached, Finding> {
        if self.sequences == 0 || self.steps == 0 {
            return Err(Finding::Mistake("a search needs at least one sequence and one step".to_owned()));
        }
        let (mut coverage, mut has_rested, mut decisions) = (Coverage::default(), false, 0);
        for sequence in 0..self.sequences {
            let mut subject = Subject::new(self, start()).map_err(Finding::Mistake)?;
            if let Some(run) = self.run_sequence(sequence, &mut subject, &mut coverage) {
                let length = run.steps.len();
                let run = quietly(|| shrink::shrink(self, run));
                return Err(Finding::Fault { run, sequence: sequence + 1, length });
            }
            has_rested |= matches!(&subject.0, Inner::Many(network) if network.has_rested);
            decisions += subject.decisions();
            coverage.successes.extend(subject.runners().flat_map(|runner| &runner.successes));
        }
        let missed = coverage.missed(self);
        if !missed.is_empty() {
            return Err(Finding::NeverAccepted(missed));
        }
        match self.rules.invariants_at_rest.first() {
            _ if decisions == 0 => Err(Finding::Mistake("no step has run a command, so nothing was tested".to_owned())),
            Some(invariant) if !has_rested => Err(Finding::Mistake(format!(
                "the invariant {:?} was never checked, because a message or call was always under way",
                invariant.name
            ))),
            _ => Ok(coverage.unreached(self)),
        }
    }

    /// Returns the steps if they end with a fault.
    fn run_sequence(&self, sequence: usize, subject: &mut Subject, coverage: &mut Coverage) -> Option<Run> {
        let (mut generator, mut steps) = (Generator::new(self, sequence), Vec::new());
        let length = self.steps.min(STEPS_MIN + 4 * sequence * self.steps / self.sequences.min(256));
        let mut beginning = generator.beginning(&coverage.sequences).to_vec().into_iter();
        let length = if beginning.len() == 0 { length } else { self.steps.min(beginning.len() + length / 2) };
        for place in 0..length.saturating_add(RESTING_STEPS_MAX) {
            let next = match place < length {
                true => beginning.next().or_else(|| Some(generator.next(subject))),
                false => generator.next_to_rest(subject),
            };
            let Some(mut step) = next else { break };
            let result = subject.search_step(self, &mut step);
            coverage.note(&step, &result);
            match result {
                Ok(done) => {
                    generator.learn(&step, &done);
                    steps.push((step, done.rejections));
                }
                Err(Stop::Impossible(_)) => {}
                Err(Stop::Fault(fault)) => {
                    steps.push((step, Vec::new()));
                    return Some(Run { steps, fault });
                }
            }
        }
        coverage.keep_if_new(subject, steps);
        None
    }
}

impl Coverage {
    fn keep_if_new(&mut self, subject: &Subject, steps: Vec<(Step, Vec<String>)>) {
        let known = self.successions.len();
        for runner in subject.runners() {
            let types = || runner.history.iter().map(|event| event.event_type.clone());
            let pairs = [Bytes::new()].into_iter().chain(types()).zip(types());
            self.successions.extend(pairs.map(|(earlier, later)| (runner.kind.name(), earlier, later)));
        }
        if self.successions.len() > known {
            self.sequences.push(steps.into_iter().map(|(step, _)| step).collect());
        }
    }

    fn note(&mut self, step: &Step, result: &Result<Done, Stop>) {
        let Step::Command { to, name, .. } = step else { return };
        let outcomes = self.outcomes.entry((to.kind().to_owned(), name.clone())).or_default();
        match result.as_ref().map(|done| done.rejections.first()) {
            Ok(None) => outcomes.is_accepted = true,
            Ok(Some(code)) => *outcomes.rejections.entry(code.clone()).or_default() += 1,
            Err(stop) => outcomes.invalid = Some(stop.to_string()),
        }
    }

    /// The commands that clients must get accepted, and have not.
    fn missed(&self, plan: &Plan) -> Vec<(String, String)> {
        let missed = plan.commands.iter().filter(|sent| !sent.is_exempt).filter(|sent| {
            !self.outcomes.get(&(sent.kind.clone(), sent.name.clone())).is_some_and(|outcomes| outcomes.is_accepted)
        });
        let describe = |kind, name| self.refusals(kind, name).unwrap_or_else(|| "never sent".to_owned());
        missed.map(|sent| (plan.name_of(&sent.kind, &sent.name), describe(&sent.kind, &sent.name))).collect()
    }

    fn unreached(&self, plan: &Plan) -> Unreached {
        let mut unreached = Vec::new();
        for (kind, name) in &plan.declared {
            if self.successes.iter().any(|(of, command)| of == kind && *command == Some(name.as_str())) {
                continue;
            }

            let is_internal = plan.rules.registry.get(kind).is_some_and(|kind| kind.is_internal(name));
            let cause = match is_internal {
                true if self.successes.contains(&(*kind, None)) => "internal; only a timer may have run it",
                true => "internal",
                false => "never sent by a client",
            };
            unreached.push((plan.name_of(kind, name), self.refusals(kind, name).unwrap_or_else(|| cause.to_owned())));
        }
        Unreached(unreached)
    }

    /// Describes the refusals that clients have got for a command. `None` if they have never sent it.
    fn refusals(&self, kind: &str, command: &str) -> Option<String> {
        let outcomes = self.outcomes.get(&(kind.to_owned(), command.to_owned()))?;
        let rejections = outcomes.rejections.iter().map(|(code, count)| format!("{count} rejected with {code}"));
        let mut refusals: Vec<String> = rejections.chain(outcomes.invalid.clone()).collect();

        if key::parent_kind(kind).is_some() && outcomes.rejections.keys().eq([NOT_FOUND]) {
            refusals.push("if its parent is missing, create that with `given`, or name it with `ids`".to_owned());
        }
        Some(refusals.join("; "))
    }
}

/// Keeps the panics of `work` on this thread from being printed. Shrinking repeats a panic hundreds of times.
fn quietly<T>(work: impl FnOnce() -> T) -> T {
    thread_local! {
        static IS_QUIET: Cell<bool> = const { Cell::new(false) };
    }
    struct Restore;
    impl Drop for Restore {
        fn drop(&mut self) {
            IS_QUIET.set(false);
        }
    }
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !IS_QUIET.get() {
                print(panic);
            }
        }));
    });
    IS_QUIET.set(true);
    let _restore = Restore;
    work()
}
