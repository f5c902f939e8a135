//! Commands, replies and states as a kind's own types, and the comparison of sets in tests.

use std::collections::HashSet;
use std::convert::Infallible;
use std::num::NonZeroU64;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::kinds::{Account, Counter, CrdtCounter, account, counter, crdt_counter};
use crate::testing::{Explore, Regions, Scenario};
use crate::{AsReplicated, Call, CallResult, Context, Decision, Entity, Message, Outcome, Registry, split_command};

struct Labels;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Lists {
    sets: (Vec<u32>, Option<HashSet<u32>>),
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Command {
    Put(Lists),
    Paid { outcome: Outcome },
    Failed { outcome: Outcome },
    PaidFor { outcome: Outcome, item: u32 },
    Charged { result: CallResult, cents: u32 },
}

impl Entity for Labels {
    const KIND: &'static str = "labels";
    const INTERNAL: &'static [&'static str] = &["paid", "paid-for", "charged"];
    type State = Lists;
    type Command = Command;
    type Event = Command;
    type Reply = Lists;
    type Rejection = Infallible;

    fn decide(
        &self,
        state: &Lists,
        command: &Command,
        _: &Context<'_>,
    ) -> Result<Decision<Command, Lists>, Infallible> {
        let copy = Message::to::<Self>("copy", command.clone());
        Ok(Decision::event(command.clone()).send(copy).reply(state.clone()))
    }

    fn evolve(state: &mut Lists, event: &Command) {
        if let Command::Put(lists) = event {
            state.clone_from(lists);
        }
    }
}

/// Each call makes a set with another order.
fn lists(ordered: [u32; 2]) -> Lists {
    Lists { sets: (ordered.into(), Some((0..50).collect())) }
}

#[test]
fn typed_messages_equal_named_ones() {
    let deposit = account::Command::Deposit { amount_cents: NonZeroU64::MIN };
    assert_eq!(
        Message::to::<Account>("a", deposit).answer_with::<Labels>(|outcome| Command::Paid { outcome }),
        Message::new("account", "a", "deposit", json!({ "amountCents": 1 })).answer("paid")
    );
    assert_eq!(Message::to::<Account>("a", account::Command::Open), Message::new("account", "a", "open", json!({})));
    assert_eq!(
        Message::to::<AsReplicated<CrdtCounter>>("a", crdt_counter::Command::Add { by: 2 }),
        Message::new("crdt-counter", "a", "add", json!({ "by": 2 }))
    );

    let call = || Call::get("payments", "/");
    let typed = call().answer_with::<Labels>(|result| Command::Charged { result, cents: 5 });
    assert_eq!(typed, call().answer("charged", json!({ "cents": 5 })));
}

#[test]
#[should_panic(expected = "pass further values as the message's tag")]
fn an_answer_cannot_lose_fields() {
    let _ = Message::to::<Account>("a", account::Command::Open)
        .answer_with::<Labels>(|outcome| Command::PaidFor { outcome, item: 1 });
}

#[test]
#[should_panic(expected = "the same command for every outcome")]
fn an_answer_cannot_depend_on_its_outcome() {
    let _ = Message::to::<Account>("a", account::Command::Open).answer_with::<Labels>(|outcome| match outcome {
        Outcome::Accepted(_) => Command::Paid { outcome },
        Outcome::Rejected(_) => Command::Failed { outcome },
    });
}

#[test]
#[should_panic(expected = "the same command for every result")]
fn an_answer_cannot_depend_on_its_result() {
    let _ = Call::get("payments", "/").answer_with::<Labels>(|result| {
        let cents = u32::from(matches!(result, CallResult::Response { status: 200, .. }));
        Command::Charged { result, cents }
    });
}

#[test]
#[should_panic(expected = "list failed in INTERNAL")]
fn an_answer_must_be_internal() {
    let _ = Message::to::<Account>("a", account::Command::Open)
        .answer_with::<Labels>(|outcome| Command::Failed { outcome });
}

#[test]
fn other_forms_are_no_commands() {
    for json in [json!(1), json!({ "pair": [1, 2] }), json!({ "type": "add", "body": {} })] {
        assert!(split_command(&json).unwrap_err().contains("named fields"), "{json}");
    }
}

#[test]
fn outcomes_have_typed_replies() {
    assert_eq!(Outcome::Accepted(json!(7)).reply_of::<Counter>(), Ok(7));
    assert_eq!(Outcome::Rejected("overflow".into()).reply_of::<Counter>(), Err("overflow"));
}

#[test]
fn all_tests_take_typed_commands() {
    let add = |by| counter::Command::Add { by };
    assert_eq!(Scenario::new(Counter).when_command(add(2)).when_command_from("cart/a", add(3)).reply(), 5);

    let explore = Explore::kinds(Registry::built_in()).example_command::<Counter>(add(1));
    let world = explore.given_command::<Counter>("a", add(2)).world().when_command::<Counter>("a", add(3));
    assert_eq!(world.entities().get::<Counter>("a"), Some(&counter::State { value: 5 }));

    let regions = Regions::new(CrdtCounter, ["eu"]).when_command("eu", crdt_counter::Command::Add { by: 2 });
    regions.then_state("eu", json!({ "value": 2 }));
}

#[test]
fn sets_compare_in_any_order() {
    let put = || Command::Put(lists([1, 2]));
    Scenario::new(Labels)
        .given([put()])
        .when_command(put())
        .then_state(lists([1, 2]))
        .then_sees(lists([1, 2]))
        .then_reply(lists([1, 2]))
        .then_events([put()])
        .then_messages([Message::to::<Labels>("copy", put())]);
}

#[test]
#[should_panic(expected = "unexpected state")]
fn lists_beside_sets_keep_their_order() {
    Scenario::new(Labels).when_command(Command::Put(lists([1, 2]))).then_state(lists([2, 1]));
}
