//! Scenarios and worlds repeat the executor's rules. These tests run generated sequences through both, and compare them after
//! every step: outcomes, versions, states, timers, calls and messages.

mod driver;
mod expiries;
mod probe;

use berth_node_entity::kinds::{Reminder, Transfer};
use berth_node_entity::testing::parts::{Caller, Generator, KeyOrder, Plan, Step, Stop, Subject};
use berth_node_entity::{EntityKey, Registry, Timestamp};
use serde_json::{Value, json};

use crate::{members, teams, wards};
use driver::{Driver, whole_millis};

const STEPS: usize = 60;

/// The variable `BERTH_SEED` gives other sequences.
async fn compare(mut plan: Plan, alone: Option<EntityKey>, sequences: usize) {
    plan.read_seed().unwrap();
    let (mut compared, mut differences) = (0, Vec::new());
    for sequence in 0..sequences {
        let mut steps = Vec::new();
        if let Err(difference) = compare_sequence(&plan, alone.clone(), (sequence, &[]), &mut steps).await {
            let shown: String = steps.iter().map(|step| format!("\n{step:?}")).collect();
            differences.push((steps.len(), format!("{difference}\nin sequence {sequence}:{shown}")));
        }
        compared += steps.len();
    }
    if let Some((_, shortest)) = differences.iter().min() {
        panic!("{} sequences differ; the shortest has\n{shortest}", differences.len());
    }
    assert!(compared > sequences * STEPS / 2, "most sequences have ended early, after {compared} steps in all");
}

/// Takes the steps of `beginning`, and then generated ones.
async fn compare_sequence(
    plan: &Plan,
    alone: Option<EntityKey>,
    (sequence, beginning): (usize, &[Step]),
    steps: &mut Vec<Step>,
) -> Result<(), String> {
    let mut driver = Driver::new(plan.rules.registry.clone(), alone).await;
    let (mut subject, mut generator) = (Subject::new(plan, driver.tick().await)?, Generator::new(plan, sequence));
    let mut beginning = beginning.iter().cloned();
    while steps.len() < STEPS {
        subject.set_now(driver.tick().await);
        let mut step = beginning.next().unwrap_or_else(|| generator.next(&subject));
        let result = subject.take(&mut step);
        if matches!(result, Err(Stop::Impossible(_))) {
            continue;
        }
        steps.push(step.clone());
        let answered = driver.take(&step).await;
        let done = match (result, driver.has_failed) {
            (Ok(done), false) => done,
            (Err(_), true) => break,
            (result, _) => return Err(format!("only one failure; the runner has {result:?}")),
        };
        let expected = done.rejections.first().cloned().map_or(Ok(done.reply.clone().unwrap_or_default()), Err);
        if let Some(answered) = answered.filter(|answered| *answered != expected) {
            return Err(format!("executor: {answered:?}\n  runner: {expected:?}"));
        }
        let (executor, runner) = (rounded(driver.describe().await), rounded(subject.describe()));
        if executor != runner {
            return Err(format!("executor: {executor}\n  runner: {runner}"));
        }
        generator.learn(&step, &done);
    }
    Ok(())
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
    for (kinds, sequences) in [(probe::kinds::<false>(), 24), (probe::kinds::<true>(), 3)] {
        let mut plan = probes(kinds, Some("probe"));
        plan.add_message("probe/b", "run", json!({ "deeds": [{ "lock": false }] })).unwrap();
        compare(plan, EntityKey::new("probe", "a").ok(), sequences).await;
    }
}

#[tokio::test(start_paused = true)]
async fn worlds_agree_with_the_executor() {
    for (kinds, sequences) in [(probe::kinds::<false>(), 16), (probe::kinds::<true>(), 3)] {
        let mut plan = probes(kinds, None);
        plan.without("counter/*").unwrap();
        compare(plan, None, sequences).await;
    }
}

#[tokio::test(start_paused = true)]
async fn families_agree_with_the_executor() {
    let mut plan = Plan::new(teams::kinds(), None).unwrap();
    plan.set_ids("team", ["a", "b", "c"].map(str::to_owned).into()).unwrap();
    plan.add_user("a").unwrap();
    compare(plan, None, 12).await;
}

#[tokio::test(start_paused = true)]
async fn queries_and_tried_runs_agree_with_the_executor() {
    let mut plan = Plan::new(wards::kinds::<1>(), None).unwrap();
    plan.set_ids("ward", ["a", "b"].map(str::to_owned).into()).unwrap();
    for kind in wards::KINDS {
        plan.without(&format!("{kind}/fill")).unwrap();
        plan.without(&format!("{kind}/tag")).unwrap();
    }
    plan.read_seed().unwrap();
    let list_after = |first: Value| Step::Command {
        to: EntityKey::new("ward", "a").unwrap(),
        caller: Caller::trusted(""),
        name: "act".to_owned(),
        body: json!({ "first": first, "more": [{ "list": { "descending": false } }] }),
        order: KeyOrder::default(),
        copies: Vec::new(),
    };
    let book = |stay: &str, slot: &str| json!({ "run": [stay, [{ "book": slot }]] });
    let share = |stay: &str| json!({ "run": [stay, [{ "set": "c" }]] });
    // Generated steps alone would leave most queries with nothing to find.
    let beginning = [
        json!({ "run": ["first-room", [book("first-stay", "a"), book("second-stay", "b")]] }),
        json!({ "try-run": ["first-room", [book("first-stay", "c"), book("second-stay", "c")]] }),
        json!({ "run": ["second-room", [book("other-stay", "c")]] }),
        json!({ "run": ["first-room", [share("first-stay"), share("second-stay")]] }),
        json!({ "run": ["second-room", [{ "end": "delete" }]] }),
    ];
    let beginning = beginning.map(list_after);
    for sequence in 0..12 {
        let (beginning, mut steps) = (&beginning[..3 + sequence % 3], Vec::new());
        let compared = compare_sequence(&plan, None, (sequence, beginning), &mut steps).await;
        compared.unwrap_or_else(|difference| panic!("{difference}\nin sequence {sequence}: {steps:#?}"));
        assert_eq!(steps[..beginning.len()], *beginning);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refusal_causes_no_second_claim() {
    let act = |first: Value, more: Value| Step::Command {
        to: EntityKey::new("probe", "a").unwrap(),
        caller: Caller::trusted(""),
        name: "act".to_owned(),
        body: json!({ "first": first, "more": more }),
        order: KeyOrder::default(),
        copies: Vec::new(),
    };
    for failure in ["InvalidMessage", "InvalidCall"] {
        let beginning = [
            act(json!({ "want": "A" }), json!([])),
            act(json!({ "lock": false }), json!([])),
            act(json!({ "want": "B" }), json!([{ "fail": failure }])),
            Step::DeliverAll,
        ];
        let (plan, mut steps) = (probes(probe::kinds::<false>(), None), Vec::new());
        compare_sequence(&plan, None, (0, &beginning), &mut steps).await.unwrap();
        assert_eq!(steps[..beginning.len()], beginning);
    }
}

#[tokio::test(start_paused = true)]
async fn example_kinds_agree_with_the_executor() {
    let mut plan = Plan::new(members::kinds().add(Transfer).unwrap().add(Reminder).unwrap(), None).unwrap();
    // A world fails when a message with an unknown command is sent, and an executor parks it when it arrives.
    plan.without("member/ask").unwrap();
    plan.without("member/take").unwrap();
    compare(plan, None, 6).await;
}
