//! Makes a failing sequence short and plain. A change is kept if the sequence still fails for the same cause and has become
//! simpler, so shrinking always ends.

use std::time::Duration;

use serde_json::Value;

use super::plan::Plan;
use super::print::world_step;
use super::subject::Subject;
use super::values::child;
use crate::testing::start;
use crate::testing::step::{Fault, Step, Stop};
use crate::{CallResult, EntityKey, Outcome};

/// Limit on the decisions of all attempts together.
const WORK_MAX: usize = 200_000;
/// Limit on the length of a sequence whose steps are sorted, and dropped in pairs.
const PAIRED_STEPS_MAX: usize = 24;

/// A sequence whose last step fails.
#[derive(Debug)]
pub struct Run {
    /// Each step with the codes of its rejections.
    pub steps: Vec<(Step, Vec<String>)>,
    pub fault: Fault,
}

struct Shrinker<'a> {
    plan: &'a Plan,
    best: Run,
    work: usize,
}

pub(super) fn shrink(plan: &Plan, mut run: Run) -> Run {
    super::copies::trace(plan, &mut run);
    let mut shrinker = Shrinker { plan, best: run, work: 0 };
    loop {
        let before = rank(&shrinker.best);
        shrinker.drop_steps();
        shrinker.join_deliveries();
        shrinker.drop_pairs();
        shrinker.sort_steps();
        shrinker.simplify_steps();
        shrinker.simplify_values();
        if rank(&shrinker.best) == before {
            return shrinker.best;
        }
    }
}

/// Orders runs by simplicity: few steps, few single deliveries, few users, and then short and early words.
fn rank(run: &Run) -> (usize, usize, usize, usize, String) {
    let steps = || run.steps.iter().map(|(step, _)| step);
    let user = |step: &Step| match step {
        Step::Command { caller, .. } | Step::Delete { caller, .. } => caller.principal.clone(),
        _ => String::new(),
    };
    let text: String = steps().map(|step| user(step) + &world_step(step)).collect();
    let users = steps().filter(|step| !user(step).is_empty()).count();
    (run.steps.len(), steps().filter(|step| is_delivery(step)).count(), users, text.len(), lower_first(&text))
}

/// Swaps the case of letters, so that lower-case ones sort first.
fn lower_first(text: &str) -> String {
    let swap = |letter: char| {
        if letter.is_ascii_lowercase() { letter.to_ascii_uppercase() } else { letter.to_ascii_lowercase() }
    };
    text.chars().map(swap).collect()
}

fn is_delivery(step: &Step) -> bool {
    matches!(step, Step::Deliver { .. })
}

impl Shrinker<'_> {
    /// Runs the best sequence with a change, and keeps the result if it is better. Steps that have become impossible are dropped.
    fn attempt(&mut self, change: impl FnOnce(&mut Vec<Step>)) -> bool {
        let Some(mut subject) = (self.work < WORK_MAX).then(|| Subject::new(self.plan, start()).ok()).flatten() else {
            return false;
        };
        let (mut candidate, mut steps, mut fault) = (self.steps(), Vec::new(), None);
        change(&mut candidate);
        for mut step in candidate {
            match subject.search_step(self.plan, &mut step) {
                Ok(done) => steps.push((step, done.rejections)),
                Err(Stop::Impossible(_)) => {}
                Err(Stop::Fault(found)) => {
                    steps.push((step, Vec::new()));
                    fault = Some(found);
                    break;
                }
            }
        }
        self.work += 1 + subject.decisions();
        let run = fault.filter(|fault| fault.cause == self.best.fault.cause).map(|fault| Run { steps, fault });
        let is_better = |run: &Run| run.steps.len() < self.len() || rank(run) < rank(&self.best);
        run.filter(is_better).map(|run| self.best = run).is_some()
    }

    fn steps(&self) -> Vec<Step> {
        self.best.steps.iter().map(|(step, _)| step.clone()).collect()
    }

    fn len(&self) -> usize {
        self.best.steps.len()
    }

    /// Drops all steps of each entity, and then ever shorter stretches.
    fn drop_steps(&mut self) {
        for key in self.entities() {
            self.attempt(|steps| steps.retain(|step| step.entity() != Some(&key)));
        }
        let mut size = self.len().div_ceil(2);
        while size > 0 {
            let mut first = 0;
            while first < self.len() {
                if !self.attempt(|steps| drop(steps.drain(first..steps.len().min(first + size)))) {
                    first += size;
                }
            }
            size /= 2;
        }
    }

    /// Lets all messages arrive at once wherever their order does not matter. The later deliveries then drop out.
    fn join_deliveries(&mut self) {
        if self.plan.alone.is_some() {
            return;
        }
        for place in 0..self.len() {
            let Some((step, _)) = self.best.steps.get(place) else { return };
            if is_delivery(step) {
                self.attempt(|steps| steps[place] = Step::DeliverAll);
            }
            // The commands from here on go first.
            self.attempt(|steps| {
                let later = steps.split_off(place.min(steps.len()));
                steps.extend(later.into_iter().filter(|step| !is_delivery(step) && *step != Step::DeliverAll));
                steps.push(Step::DeliverAll);
            });
        }
    }

    /// Drops two steps that cancel each other, such as closing and reopening, or adds up two that are alike.
    fn drop_pairs(&mut self) {
        for second in (1..self.len()).rev().filter(|_| self.len() <= PAIRED_STEPS_MAX).collect::<Vec<_>>() {
            for first in 0..second {
                if second >= self.len() || self.attempt(|steps| drop((steps.remove(second), steps.remove(first)))) {
                    continue;
                }
                if let Some(sum) = sum(&self.best.steps[first].0, &self.best.steps[second].0) {
                    self.attempt(|steps| {
                        steps[second] = sum;
                        steps.remove(first);
                    });
                }
            }
        }
    }

    /// Moves each step forward where that is simpler, so that the steps of one entity come together.
    fn sort_steps(&mut self) {
        for first in (1..self.len()).filter(|_| self.len() <= PAIRED_STEPS_MAX).collect::<Vec<_>>() {
            let mut place = first;
            while (1..self.len()).contains(&place) && self.attempt(|steps| steps.swap(place - 1, place)) {
                place -= 1;
            }
        }
    }

    /// Tries other callers, receivers, durations and results.
    fn simplify_steps(&mut self) {
        for place in 0..self.len() {
            let Some((step, _)) = self.best.steps.get(place) else { return };
            for simpler in self.simpler_steps(step) {
                self.attempt(|steps| steps.get_mut(place).into_iter().for_each(|step| step.clone_from(&simpler)));
            }
        }
        for (old, new) in
            self.entities().iter().flat_map(|old| self.earlier(old).map(|new| (old.clone(), new))).collect::<Vec<_>>()
        {
            self.attempt(|steps| steps.iter_mut().for_each(|step| rename(step, &old, &new)));
            self.attempt(|steps| {
                steps.iter_mut().for_each(|step| rename(step, &old, &new));
                steps.iter_mut().for_each(|step| replace(step, None, &old.id().into(), &new.id().into()));
            });
        }
    }

    fn simpler_steps(&self, step: &Step) -> Vec<Step> {
        let mut simpler = Vec::new();
        let mut vary = |change: &dyn Fn(&mut Step)| {
            let mut varied = step.clone();
            change(&mut varied);
            simpler.extend((varied != *step).then_some(varied));
        };
        for other in &self.plan.callers {
            vary(&|step| {
                if let Step::Command { caller, .. } | Step::Delete { caller, .. } = step {
                    caller.clone_from(other);
                }
            });
        }
        for seconds in [1, 60, 3_600, 86_400] {
            vary(&|step| match step {
                Step::Wait(duration) => *duration = Duration::from_secs(seconds),
                Step::EndCall { result, .. } => *result = CallResult::Unsent,
                Step::Answer { outcome, .. } if *outcome != Outcome::Accepted(Value::Null) => {
                    *outcome = Outcome::Rejected("failed".to_owned());
                }
                _ => {}
            });
        }
        simpler.dedup();
        simpler
    }

    /// Simplifies each value of each body: together with all equal values, because commands often have to agree, and alone.
    fn simplify_values(&mut self) {
        for place in 0..self.len() {
            let Some((Step::Command { body, .. }, _)) = self.best.steps.get(place) else { continue };
            for pointer in pointers(body, "") {
                while self.simplify_value(place, &pointer) {}
            }
        }
    }

    fn simplify_value(&mut self, place: usize, pointer: &str) -> bool {
        let Some((Step::Command { body, .. }, _)) = self.best.steps.get(place) else { return false };
        let Some(old) = body.pointer(pointer).cloned() else { return false };
        simpler_values(&old, self.plan).into_iter().any(|new| {
            let everywhere = |steps: &mut Vec<Step>| steps.iter_mut().for_each(|step| replace(step, None, &old, &new));
            (!old.is_object() && self.attempt(everywhere))
                || self.attempt(|steps| replace(&mut steps[place], Some(pointer), &old, &new))
        })
    }

    fn entities(&self) -> Vec<EntityKey> {
        let mut keys: Vec<_> = self.best.steps.iter().filter_map(|(step, _)| step.entity().cloned()).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// The entities of the same kind that the plan lists before this one, or at all.
    fn earlier(&self, key: &EntityKey) -> impl Iterator<Item = EntityKey> + use<> {
        let mut listed = self.plan.entities(key.kind());
        listed.truncate(listed.iter().position(|listed| listed == key).unwrap_or(usize::MAX));
        listed.into_iter()
    }
}

/// One step with the durations, or the integers, of two.
fn sum(first: &Step, second: &Step) -> Option<Step> {
    let mut sum = second.clone();
    match (first, &mut sum) {
        (Step::Wait(earlier), Step::Wait(later)) => *later = later.checked_add(*earlier)?,
        (Step::Command { name: one, body: earlier, .. }, Step::Command { name, body, copies, .. }) if one == name => {
            for pointer in pointers(earlier, "") {
                let integer = |body: &Value| body.pointer(&pointer)?.as_i64();
                if let Some((one, other)) = integer(earlier).zip(integer(body)) {
                    *body.pointer_mut(&pointer)? = one.checked_add(other)?.into();
                    copies.retain(|copied| copied.to != pointer);
                }
            }
        }
        _ => return None,
    }
    Some(sum)
}

/// Lets `new` take the place of `old`.
fn rename(step: &mut Step, old: &EntityKey, new: &EntityKey) {
    let keys = match step {
        Step::Deliver { from, to, .. } => vec![from, to],
        Step::Command { to, .. } | Step::Delete { to, .. } | Step::EndCall { of: to, .. } | Step::Ring(to) => vec![to],
        _ => Vec::new(),
    };
    keys.into_iter().filter(|key| *key == old).for_each(|key| key.clone_from(new));
}

/// Replaces a value in a command's body, at one place or wherever it occurs.
fn replace(step: &mut Step, only: Option<&str>, old: &Value, new: &Value) {
    let Step::Command { body, copies, .. } = step else { return };
    for pointer in only.map_or_else(|| pointers(body, ""), |pointer| vec![pointer.to_owned()]) {
        if let Some(value) = body.pointer_mut(&pointer).filter(|value| *value == old) {
            value.clone_from(new);
            copies.retain(|copied| copied.to != pointer);
        }
    }
}

/// The JSON Pointers of a value and all its parts, outer ones first.
fn pointers(value: &Value, pointer: &str) -> Vec<String> {
    let parts: Vec<(String, &Value)> = match value {
        Value::Array(items) => (0..).zip(items).map(|(place, item)| (format!("{pointer}/{place}"), item)).collect(),
        Value::Object(members) => members.iter().map(|(name, member)| (child(pointer, name), member)).collect(),
        _ => Vec::new(),
    };
    [pointer.to_owned()].into_iter().chain(parts.iter().flat_map(|(pointer, part)| pointers(part, pointer))).collect()
}

fn simpler_values(value: &Value, plan: &Plan) -> Vec<Value> {
    let mut simpler: Vec<Value> = match value {
        Value::Null => Vec::new(),
        Value::Bool(_) => vec![true.into()],
        Value::Number(number) => {
            let near = number.as_i64().into_iter().flat_map(|whole| [whole / 10, whole / 2, whole - whole.signum()]);
            let near: Vec<i64> =
                near.filter(|near| near.unsigned_abs() < 1_000 || number.as_i64() == near.checked_mul(10)).collect();
            let sign = if number.as_f64() < Some(0.0) { -1 } else { 1 };
            let round = (3..=18).map(|power| sign * 10_i64.pow(power));
            [1, 2, 3, 10, 100].into_iter().chain(round).chain(near).map(Value::from).collect()
        }
        Value::String(text) => {
            let principals = plan.callers[1..].iter().map(|user| user.principal.as_str());
            let half: String = text.chars().take(text.chars().count().div_ceil(2)).collect();
            ["a", "b", &half].into_iter().chain(principals).map(Value::from).collect()
        }
        Value::Array(items) => {
            let without = |place| [&items[..place], &items[place + 1..]].concat().into();
            [Value::Array(Vec::new())].into_iter().chain((0..items.len()).map(without)).collect()
        }
        Value::Object(members) => {
            let without = |name| {
                members.iter().filter(|(other, _)| *other != name).map(|(k, v)| (k.clone(), v.clone())).collect()
            };
            members.keys().map(without).collect()
        }
    };
    let size = |value: &Value| (value.to_string().len(), lower_first(&value.to_string()));
    simpler.retain(|new| size(new) < size(value));
    simpler
}
