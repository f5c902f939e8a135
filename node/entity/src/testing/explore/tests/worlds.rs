//! The orders that a world allows and refuses, and the races that a search finds in them.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{note_of, panic_of};
use crate::kinds::topic::Refusal;
use crate::testing::{Entities, Explore, World, start};
use crate::{Call, CallResult, Context, Decision, Due, Entity, Message, Outcome, Registry, Timestamp, Unique};

const MINUTE: Duration = Duration::from_secs(60);

/// Numbers its notes and calls, lists those that arrive, and can have a unique name.
struct Peer;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    sent: u32,
    heard: Vec<u32>,
    alarm: Option<Timestamp>,
    is_late: bool,
    name: Option<String>,
    wanted: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    Tell {
        later: bool,
    },
    Ask,
    Arm,
    Want {
        name: String,
    },
    Echo,
    Hear {
        number: u32,
    },
    Asked {
        number: u32,
        #[serde(rename = "result")]
        _result: CallResult,
    },
    Claimed {
        outcome: Outcome,
    },
    Ring,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Changed(State),
}

impl Entity for Peer {
    const KIND: &'static str = "peer";
    const INTERNAL: &'static [&'static str] = &["hear", "asked", "claimed", "ring"];
    const ENDPOINTS: &'static [&'static str] = &["oracle"];
    const UNIQUE: &'static [Unique] = &[Unique::field("name").claimed_from("wanted").answer("claimed")];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        let mut next = State { is_late: state.alarm.is_some_and(|at| at + MINUTE < context.now), ..state.clone() };
        let (number, changed) = (json!({ "number": state.sent }), |next| Decision::event(Event::Changed(next)));
        match command {
            Command::Tell { later } => {
                let note = Message::new("peer", "z", "hear", number);
                let note = if *later { note.at(context.now + MINUTE) } else { note };
                return Ok(changed(State { sent: state.sent + 1, ..next }).send(note));
            }
            Command::Ask => {
                let call = Call::get("oracle", "").answer("asked", number);
                return Ok(changed(State { sent: state.sent + 1, ..next }).call(call));
            }
            Command::Echo => {
                let echoes = std::iter::repeat_n(Message::new("peer", "z", "echo", json!({})), 20);
                return Ok(echoes.fold(changed(next), Decision::send));
            }
            Command::Arm => next.alarm = Some(context.now + MINUTE),
            Command::Ring => next.alarm = None,
            Command::Hear { number } | Command::Asked { number, .. } => next.heard.push(*number),
            Command::Want { name } if name.is_empty() => return Err(Refusal::Full),
            Command::Want { name } => next.wanted = Some(name.clone()),
            Command::Claimed { outcome: Outcome::Accepted(_) } => next.name = next.wanted.take(),
            Command::Claimed { .. } => next.wanted = None,
        }
        Ok(changed(next))
    }

    fn evolve(state: &mut State, Event::Changed(next): &Event) {
        state.clone_from(next);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.alarm.map(|at| Due::at(at, Command::Ring))
    }
}

fn kinds() -> Registry {
    Registry::new().add(Peer).unwrap()
}

/// A search in which clients send only this command.
fn only(command: &str) -> Explore<World> {
    let others = ["tell", "ask", "arm", "want", "echo"].into_iter().filter(|other| *other != command);
    others.fold(Explore::kinds(kinds()).sequences(48).steps(30), Explore::without)
}

fn is_in_order(all: &Entities) -> bool {
    all.all::<Peer>().all(|(_, peer)| peer.heard.is_sorted())
}

fn tell(world: World, later: bool) -> World {
    world.when("peer/a", "tell", json!({ "later": later }))
}

#[test]
fn messages_keep_their_order_between_two() {
    let world = tell(tell(World::new(kinds()), false), false);
    let text = panic_of(|| drop(world.skipping(1).when_message_arrives("peer/a", "peer/z", "hear")));
    assert!(text.ends_with("no such message can arrive now; these can: [hear from peer/a to peer/z]"), "{text}");
}

#[test]
fn postponed_messages_hold_up_no_others() {
    let world = tell(tell(World::new(kinds()), true), false).when_all_messages_arrive();
    assert_eq!(world.entities().get::<Peer>("z").unwrap().heard, [1]);
    let world = world.when_message_arrives("peer/a", "peer/z", "hear");
    assert_eq!(world.entities().get::<Peer>("z").unwrap().heard, [1, 0]);
    assert!(world.now() > start() + MINUTE);
}

#[test]
fn only_possible_orders_are_tried() {
    let one_sender = || only("tell").ids("peer", ["a"]).without_deletions();
    let failure = one_sender().invariant("in order", is_in_order).try_run().unwrap_err().to_string();
    assert!(failure.contains(r#""later": true"#), "only a postponed message is overtaken: {failure}");

    let is_prompt = |all: &Entities| all.accepted("peer", "tell").all(|(_, body)| body["later"] == false);
    one_sender().invariant("in order", move |all| !is_prompt(all) || is_in_order(all)).run();
    let two_senders = only("tell").example("tell", json!({ "later": false })).without_deletions().sequences(512);
    let failure = two_senders.invariant("in order", move |all| !is_prompt(all) || is_in_order(all)).try_run();
    assert!(failure.unwrap_err().steps() <= 5);
}

#[test]
fn calls_end_in_any_order() {
    let failure = only("ask").without_deletions().invariant("in order", is_in_order).try_run().unwrap_err();
    assert!(failure.steps() == 4 && failure.to_string().contains(".skipping(1).when_call_ends("), "{failure}");
}

#[test]
fn timers_can_be_late() {
    let is_punctual = |all: &Entities| all.all::<Peer>().all(|(_, peer)| !peer.is_late);
    let failure = only("arm").invariant("punctual", is_punctual).try_run().unwrap_err();
    assert!(failure.steps() == 3 && failure.to_string().contains(".when_clock_moves("), "{failure}");
}

#[test]
fn messages_results_and_timers_count_as_successes() {
    for (sent, reached) in [("tell", "hear"), ("ask", "asked"), ("want", "claimed"), ("arm", "ring")] {
        let note = note_of(only(sent).sequences(16));
        let internal: Vec<_> = note.lines().filter_map(|line| line.strip_suffix(": internal")).collect();
        assert!(internal.len() == 3 && !internal.contains(&&*format!("  peer/{reached}")), "{sent}: {note}");
    }
}

#[test]
fn unique_values_have_one_holder() {
    let is_unique = |field: fn(&State) -> &Option<String>| {
        move |all: &Entities| {
            let mut names: Vec<_> = all.all::<Peer>().filter_map(|(_, peer)| field(peer).clone()).collect();
            names.sort();
            names.windows(2).all(|pair| pair[0] != pair[1])
        }
    };
    only("want")
        .invariant("names are unique", is_unique(|peer| &peer.name))
        .invariant_at_rest("every claim is answered", |all| all.all::<Peer>().all(|(_, peer)| peer.wanted.is_none()))
        .run();
    let failure = only("want").invariant("nobody competes", is_unique(|peer| &peer.wanted)).try_run();
    assert_eq!(failure.unwrap_err().steps(), 2);
}

#[test]
fn a_loop_fails_instead_of_hanging() {
    let world = World::new(kinds()).when("peer/a", "echo", json!({}));
    let text = panic_of(|| drop(world.when_all_messages_arrive()));
    assert!(text.contains("as in a loop; the next is echo from peer/z to peer/z"), "{text}");
}

/// Works off a number of portions with its timer, and tells a peer the number that a client gives it.
struct Worker;

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Order {
    Work { portions: u8 },
    Pass { number: i8 },
    Portion,
}

impl Entity for Worker {
    const KIND: &'static str = "worker";
    const INTERNAL: &'static [&'static str] = &["portion"];
    type State = State;
    type Command = Order;
    type Event = Event;
    type Reply = ();
    type Rejection = Refusal;

    fn decide(&self, state: &State, order: &Order, context: &Context<'_>) -> Result<Decision<Event>, Refusal> {
        let changed = |sent, alarm| Decision::event(Event::Changed(State { sent, alarm, ..State::default() }));
        Ok(match *order {
            Order::Work { portions } => changed(portions.into(), Some(context.now)),
            Order::Pass { number } => {
                changed(0, None).send(Message::new("peer", "z", "hear", json!({ "number": number })))
            }
            // Without any portion, it never reaches the last one.
            Order::Portion => changed(state.sent.saturating_sub(1), state.alarm.filter(|_| state.sent != 1)),
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        Peer::evolve(state, event);
    }

    fn due(state: &State) -> Option<Due<Order>> {
        state.alarm.map(|at| Due::at(at, Order::Portion))
    }
}

fn workers() -> Explore<World> {
    Explore::kinds(kinds().add(Worker).unwrap()).without("peer/*").sequences(16)
}

#[test]
fn only_endless_timers_fail() {
    let ring = |portions: u8| {
        workers().world().when("worker/a", "work", json!({ "portions": portions })).when_timer_rings("worker/a");
    };
    ring(100);
    assert!(panic_of(|| ring(0)).contains("worker/a: the timer rings for ever"));
    let failure = workers().without("pass").try_run().unwrap_err();
    assert!(failure.steps() == 2 && failure.to_string().contains("rings for ever"), "{failure}");
}

#[test]
fn invalid_messages_fail_unless_exempt() {
    let failure = workers().without("work").try_run().unwrap_err();
    assert!(failure.steps() == 1 && failure.to_string().contains("pass is rejected with invalid-message"), "{failure}");
    workers().without("work").exempt("pass").run();
}

#[test]
fn worlds_report_unchecked_rejections() {
    let rejected = || World::new(kinds()).when("peer/a", "want", json!({ "name": "" }));
    rejected().then_rejected("full");
    assert!(panic_of(|| drop(rejected())).ends_with("expected: accepted\n    actual: rejected with full"));
    assert!(panic_of(|| drop(World::new(kinds()).when("peer/a", "ring", json!({})))).contains("it is internal"));
    assert!(panic_of(|| drop(World::new(kinds()).when("pear/a", "arm", json!({})))).ends_with("has no kind pear"));
}
