//! Writes steps as the Rust code that takes them, and a finding as the message of a failed test.

use std::time::Duration;

use serde_json::Value;

use super::plan::Plan;
use super::search::{Finding, Unreached};
use super::shrink::Run;
use crate::testing::step::{Caller, Step};
use crate::{CallResult, Outcome, name_of};

/// The names that printed steps can use, each with a text that shows its use.
const IMPORTS: [(&str, &str); 4] = [
    ("std::time::Duration", "(Duration::"),
    ("berth_node::entity::CallResult", ", CallResult::"),
    ("berth_node::entity::Outcome", ", Outcome::"),
    ("serde_json::json", "json!("),
];

impl Finding {
    /// The message for people. `code` writes the instructions that repeat a run.
    pub fn describe(&self, plan: &Plan, code: impl FnOnce(&Run) -> String) -> String {
        match self {
            Self::Fault { run, sequence, length } => {
                let (text, seed, steps) = (&run.fault.text, plan.seed, run.steps.len());
                let found = format!("Found in sequence {sequence} of BERTH_SEED={seed}");
                format!("{text}\n\n{found}, and shrunk from {length} steps to {steps}. {}", code(run))
            }
            Self::NeverAccepted(commands) => {
                let list = list(commands);
                let advice = "Give each a body that works with `example`, run more `sequences`, or `exempt` it.";
                format!("these commands were never accepted, so the test shows nothing about them:{list}\n{advice}")
            }
            Self::Mistake(text) => text.clone(),
        }
    }
}

impl Unreached {
    /// The message for people. `None` if every command has succeeded.
    pub fn describe(&self) -> Option<String> {
        let Self(commands) = self;
        (!commands.is_empty()).then(|| format!("these commands never succeeded in the random test:{}", list(commands)))
    }
}

fn list(commands: &[(String, String)]) -> String {
    commands.iter().map(|(name, cause)| format!("\n  {name}: {cause}")).collect()
}

/// The instructions that repeat a run in Rust.
pub(super) fn instructions(run: &Run, is_world: bool) -> String {
    let mut lines = vec![if is_world { ".world()" } else { ".scenario()" }.to_owned()];
    let mut present = &Caller::trusted("");
    for (step, rejections) in &run.steps {
        if let Step::Command { caller, .. } | Step::Delete { caller, .. } = step
            && caller != present
        {
            lines.push(become_caller(caller));
            present = caller;
        }
        lines.push(if is_world { world_step(step) } else { scenario_step(step) });
        lines.extend(rejections.iter().map(|code| format!(".then_rejected({code:?})")));
    }
    lines.push(".then_accepted();".to_owned());
    let code: String = lines.iter().map(|line| format!("\n    {line}")).collect();
    let imports = IMPORTS.iter().filter(|(_, sign)| code.contains(sign)).map(|(path, _)| format!(" use {path};"));
    let imports = Some(imports.collect::<String>()).filter(|imports| !imports.is_empty());
    let imports = imports.map_or_default(|imports| format!("\n\nThey need:{imports}"));
    format!("To repeat them, put these lines in place of `.run();`\n{code}{imports}\n")
}

pub(in crate::testing) fn world_step(step: &Step) -> String {
    let skipping = |count: &usize| if *count > 0 { format!(".skipping({count})") } else { String::new() };
    match step {
        Step::Command { to, name, body, .. } => format!(".when({:?}, {name:?}, {})", to.as_str(), json(body)),
        Step::Delete { to, .. } => format!(".when_deleted({:?})", to.as_str()),
        Step::Erase(key) => format!(".when_erased({:?})", key.as_str()),
        Step::Start(key) => format!(".when_started({:?})", key.as_str()),
        Step::Wait(time) => format!(".when_clock_moves({})", duration(*time)),
        Step::EndCall { of, answer, result, skipped, .. } => {
            format!("{}.when_call_ends({:?}, {answer:?}, {})", skipping(skipped), of.as_str(), call_result(result))
        }
        Step::Deliver { from, to, command, skipped } => {
            format!("{}.when_message_arrives({:?}, {:?}, {command:?})", skipping(skipped), from.as_str(), to.as_str())
        }
        Step::DeliverAll => ".when_all_messages_arrive()".to_owned(),
        Step::Ring(key) => format!(".when_timer_rings({:?})", key.as_str()),
        Step::Receive { .. } | Step::Answer { .. } => scenario_step(step),
    }
}

fn scenario_step(step: &Step) -> String {
    match step {
        Step::Command { name, body, .. } => format!(".when({name:?}, {})", json(body)),
        Step::Delete { .. } => ".when_deleted()".to_owned(),
        Step::Erase(_) => ".when_erased()".to_owned(),
        Step::Start(key) => format!(".when_started({:?})", key.id()),
        Step::Wait(time) => format!(".when_time_passes({})", duration(*time)),
        Step::EndCall { answer, result, .. } => format!(".when_call_ends({answer:?}, {})", call_result(result)),
        Step::Receive { from, name, body } => format!(".when_message({:?}, {name:?}, {})", from.as_str(), json(body)),
        Step::Answer { command, outcome: Outcome::Accepted(reply) } => {
            format!(".when_answered({command:?}, Outcome::Accepted({}))", json(reply))
        }
        Step::Answer { command, outcome: Outcome::Rejected(code) } => {
            format!(".when_answered({command:?}, Outcome::Rejected({code:?}.into()))")
        }
        Step::Deliver { .. } | Step::DeliverAll | Step::Ring(_) => world_step(step),
    }
}

fn become_caller(caller: &Caller) -> String {
    if caller.roles.contains("write") {
        return format!(".principal({:?})", caller.principal);
    }
    let claims = caller.claim_values().into_iter().map(|(name, value)| format!(".claim({name:?}, {})", json(&value)));
    format!(".as_user({:?}){}", name_of(&caller.principal), claims.collect::<String>())
}

fn call_result(result: &CallResult) -> String {
    match result {
        CallResult::Response { status, body, .. } => format!("CallResult::response({status}, {})", json(body)),
        CallResult::Unsent => "CallResult::Unsent".to_owned(),
        CallResult::Unknown { .. } => "CallResult::unknown()".to_owned(),
    }
}

fn duration(time: Duration) -> String {
    match time.subsec_micros() {
        0 => format!("Duration::from_secs({})", time.as_secs()),
        micros if micros % 1_000 == 0 => format!("Duration::from_millis({})", time.as_millis()),
        _ => format!("Duration::from_micros({})", time.as_micros()),
    }
}

fn json(value: &Value) -> String {
    format!("json!({})", literal(value))
}

/// Unlike JSON, this has Rust's escapes, and a type for each integer that is no `i32`.
fn literal(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{text:?}"),
        Value::Number(number) => match number.as_i128() {
            Some(whole) if i32::try_from(whole).is_ok() => whole.to_string(),
            Some(whole) => format!("{whole}_{}", if whole < 0 { "i64" } else { "u64" }),
            None => format!("{:?}", number.as_f64().unwrap_or_default()),
        },
        Value::Array(items) => format!("[{}]", items.iter().map(literal).collect::<Vec<_>>().join(", ")),
        Value::Object(members) if !members.is_empty() => {
            let members: Vec<_> = members.iter().map(|(name, value)| format!("{name:?}: {}", literal(value))).collect();
            format!("{{ {} }}", members.join(", "))
        }
        other => other.to_string(),
    }
}
