//! Scenarios and worlds repeat the executor's rules. These tests run generated sequences through both, and compare them after
//! every step: outcomes, versions, states, timers, calls and messages.

mod driver;
mod probe;

use berth_node_entity::kinds::{Reminder, Transfer};
use berth_node_entity::testing::parts::{Generator, Plan, Stop, Subject};
use berth_node_entity::{EntityKey, Registry, Timestamp};
use serde_json::{Value, json};

use crate::members;
use driver::{Driver, whole_millis};

const STEPS: usize = 60;

/// The variable `BERTH_SEED` gives other sequences.
async fn compare(mut plan: Plan, alone: Option<EntityKey>, sequences: usize) {
    plan.read_seed().unwrap();
    let mut compared = 0;
    for sequence in 0..sequences {
        let mut driver = Driver::new(plan.rules.registry.clone(), alone.clone()).await;
        let mut subject = Subject::new(&plan, driver.tick().await).unwrap();
        let (mut generator, mut steps) = (Generator::new(&plan, sequence), Vec::new());
        while steps.len() < STEPS && !driver.has_failed {
            subject.set_now(driver.tick().await);
            let mut step = generator.next(&subject);
            let result = subject.take(&mut step);
            if matches!(result, Err(Stop::Impossible(_))) {
                continue;
            }
            let answered = driver.take(&step).await;
            steps.push(step);
            let context = || {
                format!("sequence {sequence}:{}", steps.iter().map(|step| format!("\n{step:?}")).collect::<String>())
            };
            assert!(result.is_err() == driver.has_failed, "only one has failed: {result:?}, in {}", context());
            let Ok(done) = result else { break };
            if let Some(answered) = answered {
                let expected = done.rejections.first().cloned().map_or(Ok(done.reply.clone().unwrap_or_default()), Err);
                assert!(answered == expected, "executor: {answered:?}\n  runner: {expected:?}\n{}", context());
            }
            let (executor, runner) = (rounded(driver.describe().await), rounded(subject.describe()));
            assert!(executor == runner, "executor: {executor}\n  runner: {runner}\n{}", context());
            generator.learn(&steps[steps.len() - 1], &done);
            compared += 1;
        }
    }
    assert!(compared > sequences * STEPS / 2, "most sequences have ended early, after {compared} steps in all");
}

/// Cuts times to whole milliseconds, because each record of a shard takes a microsecond.
fn rounded(value: Value) -> Value {
    match value {
        Value::String(text) => match text.parse::<Timestamp>() {
            Ok(time) => json!(Timestamp::from_micros(whole_millis(time.as_micros()))),
            Err(_) => text.into(),
        },
        Value::Array(items) => items.into_iter().map(rounded).collect(),
        Value::Object(members) => members.into_iter().map(|(name, member)| (name, rounded(member))).collect(),
        other => other,
    }
}

fn probes(kinds: Registry, alone: Option<&str>) -> Plan {
    let mut plan = Plan::new(kinds, alone).unwrap();
    plan.set_ids("probe", vec!["a".to_owned(), "b".to_owned()]).unwrap();
    plan.add_user("a").unwrap();
    plan
}

#[tokio::test(start_paused = true)]
async fn scenarios_agree_with_the_executor() {
    for (kinds, sequences) in [(probe::kinds::<false>(), 40), (probe::kinds::<true>(), 5)] {
        let mut plan = probes(kinds, Some("probe"));
        plan.add_message("probe/b", "run", json!({ "deeds": [{ "lock": false }] })).unwrap();
        compare(plan, EntityKey::new("probe", "a").ok(), sequences).await;
    }
}

#[tokio::test(start_paused = true)]
async fn worlds_agree_with_the_executor() {
    for (kinds, sequences) in [(probe::kinds::<false>(), 30), (probe::kinds::<true>(), 5)] {
        let mut plan = probes(kinds, None);
        plan.without("counter/*").unwrap();
        compare(plan, None, sequences).await;
    }
}

#[tokio::test(start_paused = true)]
async fn example_kinds_agree_with_the_executor() {
    let mut plan = Plan::new(members::kinds().add(Transfer).unwrap().add(Reminder).unwrap(), None).unwrap();
    // A world fails when a message with an unknown command is sent, and an executor parks it when it arrives.
    plan.without("member/ask").unwrap();
    plan.without("member/take").unwrap();
    compare(plan, None, 15).await;
}
