//! Finds the values in a sequence that a kind has produced, such as random codes, times and sums. They change when earlier steps
//! are dropped, so shrinking copies them from the state again in every attempt.

use std::collections::BTreeSet;

use super::plan::Plan;
use super::shrink::Run;
use super::subject::Subject;
use super::values::leaves;
use crate::testing::start;
use crate::testing::step::{Copied, Step};

/// Shorter values are equal to one in a state too often by chance.
const BYTES_MIN: usize = 4;

/// Notes the source of each such value in the steps of `run`.
pub(super) fn trace(plan: &Plan, run: &mut Run) {
    let Ok(mut subject) = Subject::new(plan, start()) else { return };
    // The values that the test has brought in itself.
    let mut own = BTreeSet::new();
    for (step, _) in &mut run.steps {
        if let Step::Command { body, copies, .. } = step {
            for leaf in leaves(body) {
                let text = leaf.value.to_string();
                let may_be_produced = text.len() >= BYTES_MIN && text.bytes().any(|byte| byte.is_ascii_digit());
                let source = subject.runners().filter(|_| may_be_produced && !own.contains(&text)).find_map(|runner| {
                    let found = leaves(&runner.state_value()?).into_iter().find(|found| found.value == leaf.value)?;
                    Some(Copied { of: runner.key.clone(), from: found.pointer, to: leaf.pointer.clone() })
                });
                match source {
                    Some(copied) => copies.push(copied),
                    None => drop(own.insert(text)),
                }
            }
        }
        if subject.take(step).is_err() {
            return;
        }
    }
}
