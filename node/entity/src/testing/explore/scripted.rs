//! Random tests and worlds with JSON for their settings and steps. `berth test` drives them from JavaScript, where their
//! invariants are. Times are in milliseconds.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::plan::Plan;
use super::search::Finding;
use super::shrink::Run;
use super::subject::{Inner, Subject};
use crate::testing::step::{Caller, KeyOrder, Step};
use crate::testing::watch::Invariant;
use crate::testing::world::parse_key;
use crate::testing::{Entities, start};
use crate::{CallResult, Registry, name_of};

/// A decision of a script takes longer than one in Rust.
const SEQUENCES: usize = 128;

/// Says whether the invariant with this number holds for these entities. An error is the text of an exception.
pub type Judge = Arc<dyn Fn(usize, Value) -> Result<bool, String> + Send + Sync>;

/// The counterpart of `Explore<World>` and of its world.
#[derive(Debug)]
pub struct Exploration {
    plan: Plan,
    /// Set by the first step.
    world: Option<Subject>,
}

/// Bodies are text here and in a [`Request`], which keeps the order of their keys.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Setting {
    /// The kinds that clients send commands to.
    Kinds(Vec<String>),
    Invariant(String, usize),
    InvariantAtRest(String, usize),
    Ids(String, Vec<String>),
    Given(String, String, Body),
    Example(String, Body),
    Exempt(String),
    Without(String),
    WithoutDeletions,
    User(String, Map<String, Value>),
    Response(String, u16, Body),
    Sequences(usize),
    Steps(usize),
    Seed(u64),
}

#[derive(Deserialize)]
#[serde(tag = "step", rename_all = "kebab-case", deny_unknown_fields)]
enum Request {
    Command { entity: String, caller: User, command: String, body: Body },
    Delete { entity: String, caller: User },
    Erase { entity: String },
    Start { entity: String },
    MessageArrives { from: String, to: String, command: String, skipped: usize },
    AllMessagesArrive,
    TimerRings { entity: String },
    CallEnds { entity: String, command: String, result: CallResult, body: Option<String>, skipped: usize },
    ClockMoves { ms: f64 },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum User {
    Named { name: String, claims: Map<String, Value> },
    Trusted { principal: String },
}

#[derive(Deserialize)]
#[serde(try_from = "String")]
struct Body(Value, KeyOrder);

impl TryFrom<String> for Body {
    type Error = serde_json::Error;

    fn try_from(json: String) -> Result<Self, Self::Error> {
        Ok(Self(serde_json::from_str(&json)?, KeyOrder::of(Some(&json))))
    }
}

impl Exploration {
    /// `settings` is an array with an element for each method that the test has called.
    pub fn new(registry: Registry, settings: Value, judge: &Judge) -> Result<Self, String> {
        let settings: Vec<Setting> =
            serde_json::from_value(settings).map_err(|error| format!("a setting of explore is invalid: {error}"))?;
        let mut plan = Plan::new(registry, None)?;
        plan.sequences = SEQUENCES;
        settings.into_iter().try_for_each(|setting| setting.apply(&mut plan, judge))?;
        Ok(Self { plan, world: None })
    }

    /// Runs the search. An error is its report. If it passes, returns a note about the commands that never succeeded.
    pub fn run(&mut self) -> Result<Option<String>, String> {
        let searched = self.plan.read_seed().map_err(Finding::Mistake).and_then(|()| self.plan.search());
        searched.map(|unreached| unreached.describe()).map_err(|finding| finding.describe(&self.plan, instructions))
    }

    /// Takes a step in the world, or none if it is `null`. Returns the step's rejection and the time.
    pub fn step(&mut self, step: Value) -> Result<Value, String> {
        let request: Option<Request> =
            serde_json::from_value(step).map_err(|error| format!("the step is invalid: {error}"))?;
        let world = self.world()?;
        let done = match request {
            Some(request) => Some(world.take(&mut request.into_step()?).map_err(|stop| stop.to_string())?),
            None => None,
        };
        let rejection = done.and_then(|mut done| done.rejections.pop());
        Ok(json!({ "rejection": rejection, "now": world.now().as_micros() / 1_000 }))
    }

    /// The entities of the world, as its invariants get them.
    pub fn entities(&mut self) -> Result<Value, String> {
        let Inner::Many(network) = &self.world()?.0 else { unreachable!("the plan is about several kinds") };
        Ok(entities_json(&network.entities))
    }

    fn world(&mut self) -> Result<&mut Subject, String> {
        match &mut self.world {
            Some(world) => Ok(world),
            none => Ok(none.insert(Subject::new(&self.plan, start())?)),
        }
    }
}

impl Setting {
    fn apply(self, plan: &mut Plan, judge: &Judge) -> Result<(), String> {
        let invariant = |name: &str, number| {
            let judge = judge.clone();
            Invariant::new(name, move |entities| judge(number, entities_json(entities)))
        };
        match self {
            Self::Kinds(kinds) => {
                kinds.iter().try_for_each(|kind| plan.check_kind(kind))?;
                plan.commands.retain(|sent| kinds.contains(&sent.kind));
                plan.declared.retain(|(kind, _)| kinds.iter().any(|listed| listed == kind));
            }
            Self::Invariant(name, number) => plan.rules.invariants.push(invariant(&name, number)),
            Self::InvariantAtRest(name, number) => plan.rules.invariants_at_rest.push(invariant(&name, number)),
            Self::Ids(kind, ids) => plan.set_ids(&kind, ids)?,
            Self::Given(entity, command, Body(body, order)) => plan.add_given(&entity, &command, body, order)?,
            Self::Example(command, Body(body, order)) => plan.example(&command, &body, &order)?,
            Self::Exempt(command) => plan.exempt(&command)?,
            Self::Without(command) => plan.without(&command)?,
            Self::WithoutDeletions => plan.deletes = false,
            Self::User(name, claims) => {
                plan.add_user(&name)?;
                claims.into_iter().try_for_each(|(name, value)| plan.add_claim(&name, value))?;
            }
            Self::Response(command, status, Body(body, order)) => {
                plan.add_result(&command, CallResult::response(status, body), order)?;
            }
            Self::Sequences(count) => plan.sequences = count,
            Self::Steps(count) => plan.steps = count,
            Self::Seed(seed) => plan.seed = seed,
        }
        Ok(())
    }
}

impl Request {
    fn into_step(self) -> Result<Step, String> {
        Ok(match self {
            Self::Command { entity, caller, command, body: Body(body, order) } => {
                let (to, caller) = (parse_key(&entity)?, caller.into_caller()?);
                Step::Command { to, caller, name: command, body, order, copies: Vec::new() }
            }
            Self::Delete { entity, caller } => Step::Delete { to: parse_key(&entity)?, caller: caller.into_caller()? },
            Self::Erase { entity } => Step::Erase(parse_key(&entity)?),
            Self::Start { entity } => Step::Start(parse_key(&entity)?),
            Self::MessageArrives { from, to, command, skipped } => {
                Step::Deliver { from: parse_key(&from)?, to: parse_key(&to)?, command, skipped }
            }
            Self::AllMessagesArrive => Step::DeliverAll,
            Self::TimerRings { entity } => Step::Ring(parse_key(&entity)?),
            Self::CallEnds { entity, command, result, body, skipped } => {
                let order = KeyOrder::of(body.as_deref());
                Step::EndCall { of: parse_key(&entity)?, answer: command, result, order, skipped }
            }
            Self::ClockMoves { ms } => {
                // Rounded, because a printed fraction of a millisecond must give its exact microseconds again.
                let time =
                    Duration::try_from_secs_f64(ms / 1e3).map_err(|_| format!("the clock cannot move by {ms} ms"))?;
                Step::Wait(Duration::from_micros(u64::try_from((time.as_nanos() + 500) / 1_000).unwrap_or(u64::MAX)))
            }
        })
    }
}

impl User {
    fn into_caller(self) -> Result<Caller, String> {
        match self {
            Self::Trusted { principal } => Ok(Caller::trusted(&principal)),
            Self::Named { name, claims } => {
                let mut caller = Caller::named(&name);
                claims.into_iter().try_for_each(|(name, value)| caller.add_claim(&name, value))?;
                Ok(caller)
            }
        }
    }
}

/// `{"states": [[kind, id, state]], "accepted": [[kind, id, command, body]]}`, with states and bodies as text.
fn entities_json(entities: &Entities) -> Value {
    let state = |runner: &crate::testing::runner::Runner| {
        let state = runner.state_json().ok()?;
        Some(json!([runner.key.kind(), runner.key.id(), String::from_utf8_lossy(&state)]))
    };
    let accepted = entities.accepted.iter().map(|(to, command, _, body)| json!([to.kind(), to.id(), command, body]));
    let states: Value = entities.existing().filter_map(state).collect();
    json!({ "states": states, "accepted": accepted.collect::<Value>() })
}

/// The instructions that repeat a run in TypeScript.
fn instructions(run: &Run) -> String {
    let (mut lines, mut present) = (vec![".world()".to_owned()], &Caller::trusted(""));
    for (step, rejections) in &run.steps {
        if let Step::Command { caller, .. } | Step::Delete { caller, .. } = step
            && caller != present
        {
            let (name, claims) = (json!(name_of(&caller.principal)), caller.claim_values());
            lines.push(match caller.roles.contains("write") {
                true => method("as", [json!(caller.principal)]),
                false => method("asUser", [name].into_iter().chain((!claims.is_empty()).then(|| claims.into()))),
            });
            present = caller;
        }
        lines.push(step_line(step));
        lines.extend(rejections.iter().map(|code| method("thenRejected", [json!(code)])));
    }
    let code: String = lines.iter().map(|line| format!("\n    {line}")).collect();
    format!("To repeat them, put these lines in place of `.run();`\n{code};\n")
}

fn step_line(step: &Step) -> String {
    let skipping = |count: &usize| if *count > 0 { method("skipping", [json!(count)]) } else { String::new() };
    match step {
        Step::Command { to, name, body, order, .. } => {
            format!(".when({}, {}, {})", json!(to.as_str()), json!(name), order.write(body))
        }
        Step::Delete { to, .. } => method("whenDeleted", [json!(to.as_str())]),
        Step::Erase(key) => method("whenErased", [json!(key.as_str())]),
        Step::Start(key) => method("whenStarted", [json!(key.as_str())]),
        Step::Wait(time) => format!(".whenClockMoves({})", time.as_micros() as f64 / 1e3),
        Step::EndCall { of, answer, result, order, skipped } => {
            let (of, answer, result) = (json!(of.as_str()), json!(answer), order.write_result(result));
            format!("{}.whenCallEnds({of}, {answer}, {result})", skipping(skipped))
        }
        Step::Deliver { from, to, command, skipped } => {
            skipping(skipped) + &method("whenMessageArrives", [from.as_str(), to.as_str(), command].map(Value::from))
        }
        Step::DeliverAll => method("whenAllMessagesArrive", []),
        Step::Ring(key) => method("whenTimerRings", [json!(key.as_str())]),
        Step::Receive { .. } | Step::Answer { .. } => unreachable!("a world has no such steps"),
    }
}

fn method(name: &str, arguments: impl IntoIterator<Item = Value>) -> String {
    format!(".{name}({})", arguments.into_iter().map(|value| value.to_string()).collect::<Vec<_>>().join(", "))
}
