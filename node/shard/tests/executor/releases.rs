//! Changes and mistakes in a kind: each one works, or is refused or reported with its cause.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::kinds::{Counter, Reminder, counter, reminder};
use berth_node_entity::{Context, Decision, Due, Entity, Happened, Message, Registry, Retention, Timestamp};
use berth_node_shard::maintenance::jobs::trimming::trim_histories;
use berth_node_shard::messaging::agenda::TimerMark;
use berth_node_shard::state::summary;
use berth_node_storage::store::StoredEvent;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::messages::{receive, sent};
use crate::scripted::{Answered, Ask, Options, Stage, TERM};
use crate::timers::{Nowhere, pass};
use berth_testkit_base::Warnings;

/// Defines a release of the kind `counter`, which has the commands and the events of the built-in one.
macro_rules! counter {
    ($name:ident, $state:ty, $($item:item),* $(,)?) => {
        struct $name;

        impl Entity for $name {
            const KIND: &'static str = "counter";
            type State = $state;
            type Command = counter::Command;
            type Event = counter::Event;
            type Reply = ();
            type Rejection = Infallible;

            fn decide(&self, _: &$state, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
                Ok(Decision::event(counter::Event::Added { by: 1 }))
            }

            $($item)*
        }
    };
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Totals {
    value: u64,
    added: u64,
}

counter!(
    Grown,
    Totals,
    fn evolve(state: &mut Totals, _: &Self::Event) {
        *state = Totals { value: state.value + 1, added: state.added + 1 };
    }
);

counter!(
    NotANumber,
    (u64, f64),
    fn evolve(state: &mut (u64, f64), _: &Self::Event) {
        *state = (state.0 + 1, f64::NAN);
    }
);

// It is due once after its first event.
counter!(
    Ringing,
    u64,
    const STATE_VERSION: u32 = 1;,
    fn evolve(state: &mut u64, _: &Self::Event) {
        *state += 1;
    },
    fn due(state: &u64) -> Option<Due<Self::Command>> {
        (*state == 1).then(|| Due::at(Timestamp::default(), counter::Command::Reset))
    },
    fn upcast_state(_: u32, state: &Value) -> Option<u64> {
        state["value"].as_u64()
    }
);

// Its second event makes the state too large.
counter!(
    Swelling,
    String,
    fn evolve(state: &mut String, _: &Self::Event) {
        state.push_str(&"x".repeat(600_000));
    },
    fn due(_: &String) -> Option<Due<Self::Command>> {
        Some(Due::at(Timestamp::default(), counter::Command::Reset))
    }
);

/// A `counter` that can read no event of the built-in one, and is never deletable.
struct Stranger;

impl Entity for Stranger {
    const KIND: &'static str = "counter";
    const STATE_VERSION: u32 = 1;
    type State = u64;
    type Command = counter::Command;
    type Event = reminder::Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &u64, _: &Self::Command, _: &Context<'_>) -> Result<Decision<Self::Event>, Infallible> {
        Ok(Decision::event(reminder::Event::Cancelled))
    }

    fn evolve(_: &mut u64, _: &Self::Event) {}

    fn deletable(_: &u64) -> bool {
        false
    }
}

fn running(kind: impl Entity) -> Options {
    Options { registry: Registry::new().add(kind).unwrap(), ..Options::default() }
}

/// Starts another program on the same store.
async fn restarted(stage: Stage, options: Options) -> Stage {
    stage.step_down().await;
    Stage::leading_with(Options { store: Some(stage.store.clone()), ..options }).await
}

fn start_relay(stage: &Stage) {
    stage.run_background(Arc::new(Nowhere));
}

/// A shard whose counter `a` has a snapshot.
async fn counted(options: Options) -> Stage {
    let stage = Stage::leading_with(options).await;
    stage.send_all((0..300).map(|_| Ask::increment("a"))).await;
    stage.apply_all().await;
    stage
}

/// A shard with one event in each of this many counters.
async fn counters(count: usize) -> (Stage, Vec<String>) {
    let (stage, ids) = (Stage::leading().await, (0..count).map(|id| format!("{id:03}")).collect::<Vec<_>>());
    stage.send_all(ids.iter().map(|id| Ask::increment(id))).await;
    stage.apply_all().await;
    (stage, ids)
}

fn key() -> EntityKey {
    EntityKey::new("counter", "a").unwrap()
}

fn erase() -> Ask<'static> {
    Ask::new("counter", "a", "?erase", "")
}

fn revision(stage: &Stage) -> u32 {
    stage.shard.registry().get("counter").unwrap().shape().unwrap().0
}

fn mark(stage: &Stage) -> TimerMark {
    stage.shard.machine().agenda.timer_mark("counter").clone()
}

/// A message that adds to `counter/a`. `more` has further fields.
fn addition(by: i64, more: &str) -> Vec<u8> {
    let fields = r#""from":"transfer/1","version":1,"place":0,"to":"counter/a","command":"add""#;
    format!(r#"{{{fields},"body":{{"by":{by}}},{more}"left":9}}"#).into_bytes()
}

#[tokio::test(start_paused = true)]
async fn an_unreadable_snapshot_is_replaced() {
    let stage = restarted(counted(Options::default()).await, running(Grown)).await;
    assert_eq!(stage.shard.state_at(&key(), 299).await.unwrap().unwrap(), r#"{"value":299,"added":299}"#);
    let state = r#"{"value":300,"added":300}"#;
    assert_eq!(stage.read("counter", "a").await.unwrap(), (300, state.to_owned()));
    assert_eq!(stage.store.entity(stage.shard.id(), &key()).unwrap().unwrap().snapshot.unwrap().state, state);
}

#[tokio::test(start_paused = true)]
async fn nan_survives_retention_and_restarts() {
    let stage = counted(running(NotANumber)).await;
    trim_histories(&stage.shard, "counter", Retention::Last(10), String::new()).await.unwrap();
    let stage = restarted(stage, running(NotANumber)).await;
    assert_eq!(stage.read("counter", "a").await.unwrap(), (300, "[300,null]".to_owned()));
    assert_eq!(stage.run(Ask::increment("a").key("next")).await.version(), 301);
}

#[test]
fn a_summary_is_upcast_too() {
    let (event_type, data, metadata) =
        ("berth-summary".into(), r#"{"value":7}"#.into(), r#"{"stateVersion":0}"#.into());
    let mut event = StoredEvent { version: 9, time_micros: 1, event_type, data, metadata };
    summary::upcast(&**running(Ringing).registry.get("counter").unwrap(), &mut event).unwrap();
    assert_eq!(event.data, "7");
}

#[tokio::test(start_paused = true)]
async fn timers_are_renewed_once_through_failovers() {
    let (stage, ids) = counters(200).await;
    let mut stage = restarted(stage, running(Ringing)).await;
    start_relay(&stage);
    while mark(&stage).after.is_none_or(|after| after.is_empty()) {
        pass(&stage, Duration::from_millis(1)).await;
    }
    stage = restarted(stage, running(Ringing)).await;
    let resumed = mark(&stage).after.expect("the first owner has not finished");
    assert!(resumed.as_str() < "199", "{resumed}");
    start_relay(&stage);
    pass(&stage, Duration::from_secs(3)).await;
    for id in &ids {
        assert_eq!(stage.counter(id).await.unwrap().0, 2, "{id}");
    }

    stage = restarted(stage, running(Ringing)).await;
    let applied = stage.shard.seen().index;
    start_relay(&stage);
    pass(&stage, Duration::from_secs(3)).await;
    let residents = stage.shard.machine().entities.len();
    assert_eq!((stage.shard.seen().index, residents), (applied, 0), "nothing is written or loaded again");
}

#[tokio::test(start_paused = true)]
async fn an_older_owner_undoes_the_renewal() {
    let stage = Stage::leading_with(running(Ringing)).await;
    start_relay(&stage);
    pass(&stage, Duration::from_secs(1)).await;
    assert_eq!(mark(&stage), TimerMark { state_version: revision(&stage), after: None });
    // It is gone before its relay runs.
    let stage = restarted(stage, Options::default()).await;
    stage.run(Ask::increment("a")).await;
    let stage = restarted(stage, running(Ringing)).await;
    start_relay(&stage);
    pass(&stage, Duration::from_secs(1)).await;
    assert_eq!(stage.counter("a").await.unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
async fn renewal_returns_to_unreadable_entities() {
    let stage = restarted(counters(1).await.0, running(Stranger)).await;
    start_relay(&stage);
    pass(&stage, Duration::from_secs(1)).await;
    let stage = restarted(stage, running(Ringing)).await;
    start_relay(&stage);
    pass(&stage, Duration::from_secs(1)).await;
    assert_eq!(stage.counter("000").await.unwrap().0, 2);
}

#[tokio::test(start_paused = true)]
async fn both_halves_finish_a_renewal() {
    let (stage, ids) = counters(20).await;
    let lower = restarted(stage, running(Ringing)).await;
    lower.run(Ask::increment("a")).await;
    let upper = lower.split().await;
    upper.lead(TERM + 1).await;
    for half in [&lower, &upper] {
        assert_eq!(mark(half), TimerMark::first(revision(half)));
        start_relay(half);
        pass(half, Duration::from_secs(1)).await;
        for id in ids.iter().filter(|id| half.shard.holds(&EntityKey::new("counter", id).unwrap())) {
            assert_eq!(half.counter(id).await.unwrap().0, 2, "{id}");
        }
    }
}

/// Each addition to a counter is deposited, and an account refuses a negative amount.
fn depositing() -> Options {
    let registry = Registry::built_in().on::<Counter>(|happened, _| match happened {
        Happened::Event(counter::Event::Added { by }) => {
            vec![Message::new("account", "b", "deposit", json!({ "amountCents": by }))]
        }
        _ => vec![Message::new("account", "b", "open", json!({}))],
    });
    Options { registry, ..Options::default() }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_message_fails_its_sender() {
    let stage = Stage::leading_with(depositing()).await;
    assert_eq!(stage.run(Ask::add("a", r#"{"by":-1}"#)).await, Answered::rejected("invalid-message"));
    receive(&stage, 0, 1, &addition(-1, r#""answer":"withdrawn","#));
    stage.apply_all().await;
    let [(_, answer)] = &sent(&stage).await[..] else { panic!("only the answer is sent") };
    assert_eq!(answer.body.get(), r#"{"outcome":{"rejected":"invalid-message"}}"#);
    receive(&stage, 1, 2, &addition(-1, ""));
    stage.apply_all().await;
    assert_eq!(stage.shard.machine().agenda.parked(), 1, "nobody would learn of a rejection");
    assert_eq!(stage.run(Ask::add("a", r#"{"by":5}"#)).await, Answered::counted(1, 5));
}

#[tokio::test(start_paused = true)]
async fn no_subscriber_holds_up_a_topic() {
    let stage = Stage::leading_with(Options { registry: Registry::shipped(), ..Options::default() }).await;
    let fields = r#""from":"account/b","version":1,"place":0,"to":"topic/news","command":"subscribe","left":9"#;
    receive(&stage, 0, 1, format!(r#"{{{fields},"body":{{"command":"deposit"}}}}"#).as_bytes());
    stage.apply_all().await;
    assert_eq!(stage.run(Ask::new("topic", "news", "publish", r#"{"data":1}"#)).await.version(), 2);

    // The account refuses this body.
    let [(_, publication)] = &sent(&stage).await[..] else { panic!("there is one subscriber") };
    receive(&stage, 1, 2, &serde_json::to_vec(publication).unwrap());
    stage.apply_all().await;
    assert_eq!(stage.shard.machine().agenda.parked(), 0);
    let (_, answer) = sent(&stage).await.pop().unwrap();
    assert_eq!(answer.body.get(), r#"{"outcome":{"rejected":"invalid-message"}}"#);

    // Only a subscriber that is gone gets no further publication.
    for (number, code, copies) in [(3, "invalid-message", 1), (4, "not-found", 0)] {
        let answer = serde_json::to_string(&answer).unwrap().replace("invalid-message", code);
        receive(&stage, number - 1, number, answer.as_bytes());
        stage.apply_all().await;

        let before = sent(&stage).await.len();
        stage.run(Ask::new("topic", "news", "publish", r#"{"data":2}"#).key(code)).await;
        assert_eq!(sent(&stage).await.len() - before, copies, "{code}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_replica_erases_an_unreadable_entity() {
    let owner = restarted(counted(Options::default()).await, running(Stranger)).await;
    let follower = restarted(counted(Options::default()).await, running(Stranger)).await;
    assert_eq!(owner.run(Ask::delete("counter", "a").key("delete")).await, Answered::refused(Code::Unavailable));
    let erased = owner.send(erase().key("erase")).await;
    let held = owner.take();
    follower.apply_in(TERM, &held.batch).await;
    owner.apply_held_in(TERM, held).await;
    assert_eq!(erased.unwrap().version(), 301);
    for replica in [owner, follower] {
        assert_eq!(replica.counter("a").await, Some((301, "0".to_owned())));
    }
}

#[tokio::test(start_paused = true)]
async fn reactions_hear_of_one_deletion() {
    let stage = Stage::leading_with(depositing()).await;
    for ask in [Ask::increment("a"), Ask::delete("counter", "a"), erase(), erase(), Ask::increment("a"), erase()] {
        stage.run(ask).await.version();
    }
    let commands: Vec<String> = sent(&stage).await.into_iter().map(|(_, message)| message.command).collect();
    assert_eq!(commands, ["deposit", "open", "deposit", "open"]);
}

#[tokio::test(start_paused = true)]
async fn a_full_state_keeps_messages_and_timers() {
    let stage = Stage::leading_with(running(Swelling)).await;
    start_relay(&stage);
    stage.run(Ask::increment("a")).await;
    assert_eq!(stage.run(Ask::increment("a")).await, Answered::refused(Code::TooLarge));
    pass(&stage, Duration::from_secs(1)).await;
    let stopped = || (stage.batches.stopped_timers.value(), stage.batches.stopped_messages.value());
    assert_eq!(stopped(), (1, 0));
    receive(&stage, 0, 1, &addition(1, ""));
    stage.apply_all().await;
    assert_eq!(stopped(), (1, 1));
    assert_eq!(stage.shard.machine().agenda.parked(), 1);

    pass(&stage, Duration::from_secs(120)).await;
    assert!(stopped().0 > 1, "the timer is retried");
}

#[tokio::test(start_paused = true)]
async fn unknown_kinds_are_logged_once() {
    let warnings = Warnings::of("executor::agenda::internal");
    let stage = Stage::leading_with(running(Swelling)).await;
    stage.run(Ask::increment("a")).await;
    let stage = restarted(stage, running(Reminder)).await;
    start_relay(&stage);
    pass(&stage, Duration::from_secs(1)).await;
    assert_eq!(warnings.take().len(), 1, "a timer of a removed kind");
    let misspelt = String::from_utf8(addition(1, "")).unwrap().replace("counter/a", "countr/a");
    receive(&stage, 0, 1, misspelt.as_bytes());
    receive(&stage, 1, 2, misspelt.as_bytes());
    stage.apply_all().await;
    assert_eq!((stage.shard.machine().agenda.parked(), warnings.take().len()), (2, 1));
}

#[test]
fn a_misspelt_internal_command_is_refused() {
    counter!(
        Misspelt,
        u8,
        const INTERNAL: &'static [&'static str] = &["Reset"];,
        fn evolve(_: &mut u8, _: &Self::Event) {}
    );
    let error = Registry::new().add(Misspelt).unwrap_err().to_string();
    assert!(error.contains("INTERNAL names 'Reset'") && error.ends_with("add, reset"), "{error}");
}
