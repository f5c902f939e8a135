//! Kinds whose commands hang or overflow the stack, in each place where a node runs a kind's code for a command. The waiting ones sleep,
//! so that they take no processor time from the test.

use std::convert::Infallible;
use std::hint::black_box;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Due, Entity, Message, Registry, Timestamp, registry};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

/// The example kinds, `trap` and its child `trap.door`.
pub(crate) fn kinds() -> Result<Registry, registry::Error> {
    Registry::all_examples().add(Trap::<false>)?.add(Trap::<true>)
}

struct Trap<const IS_CHILD: bool>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    is_armed: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    /// Takes this long, and then writes an event.
    Wait { millis: u64 },
    /// Never returns.
    Hang,
    /// Fails only this command.
    Panic,
    /// Overflows the stack.
    Overflow,
    /// Overflows the stack while the body is read, if this is true.
    Parse {
        #[serde(deserialize_with = "overflow_if_true")]
        overflows: bool,
    },
    /// Sets a timer that overflows the stack.
    Arm,
    /// Sends `overflow` to another trap.
    Send { to: String },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Touched,
    Armed,
}

impl<const IS_CHILD: bool> Entity for Trap<IS_CHILD> {
    const KIND: &'static str = if IS_CHILD { "trap.door" } else { "trap" };
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        match command {
            Command::Wait { millis } => sleep(Duration::from_millis(*millis)),
            Command::Hang => loop {
                sleep(Duration::from_secs(1));
            },
            Command::Panic => panic!("the trap has sprung"),
            Command::Overflow => overflow(),
            Command::Parse { overflows } => assert!(!overflows),
            Command::Arm => return Ok(Decision::event(Event::Armed)),
            Command::Send { to } => {
                return Ok(Decision::event(Event::Touched).send(Message::new("trap", to, "overflow", json!({}))));
            }
        }
        Ok(Decision::event(Event::Touched))
    }

    fn evolve(state: &mut State, event: &Event) {
        state.is_armed |= matches!(event, Event::Armed);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.is_armed.then(|| Due::at(Timestamp::default(), Command::Overflow))
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the kind's mistake")]
fn sleep(duration: Duration) {
    std::thread::sleep(duration);
}

fn overflow() {
    let frame = [0_u8; 256];
    if black_box(true) {
        overflow();
    }
    black_box(&frame);
}

fn overflow_if_true<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    let overflows = bool::deserialize(deserializer)?;
    if overflows {
        overflow();
    }
    Ok(overflows)
}
