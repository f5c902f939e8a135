//! The program `berth` with one more kind, for the console's tests. The example kinds write one event per command, so a long
//! history would take minutes, and none of them has a message that fails, a call, or a command with every sort of field.

use std::convert::Infallible;

use berth_node::entity::{Call, CallResult, Context, Decision, Entity, Message, Registry, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

struct Turnstile;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    turns: u64,
    jammed: bool,
    sign: Option<Sign>,
}

/// What the turnstile displays. <b>This stays text.</b>
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Sign {
    text: String,
    colour: Colour,
    lit: bool,
    serial: u64,
    height: Option<f64>,
    lines: Vec<String>,
    extra: Option<Value>,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Colour {
    Green,
    Red,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    /// Writes one event for each turn.
    Turn {
        #[schemars(range(min = 1, max = 1000))]
        times: usize,
    },
    /// Has another turnstile turn once.
    Push {
        other: String,
    },
    /// The same at a later time.
    Book {
        id: String,
        at: Timestamp,
    },
    /// Calls the guard, who has the turnstile `barrier` turn.
    Alarm,
    Guarded {
        result: CallResult,
    },
    Jam {
        jammed: bool,
    },
    Display {
        sign: Sign,
    },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Turned,
    Pushed { other: String },
    Alarmed,
    Guarded { came: bool },
    Jammed { jammed: bool },
    Displayed { sign: Sign },
}

impl Entity for Turnstile {
    const KIND: &'static str = "turnstile";
    const ENDPOINTS: &'static [&'static str] = &["guard"];
    const INTERNAL: &'static [&'static str] = &["guarded"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, state: &State, command: &Command, _: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let turn = |id: &str| Message::new(Self::KIND, id, "turn", json!({ "times": 1 }));
        Ok(match command {
            Command::Turn { times } => {
                // A panic parks the message that has caused it.
                assert!(!state.jammed, "the turnstile is jammed");
                Decision::events(vec![Event::Turned; *times])
            }
            Command::Push { other } => Decision::event(Event::Pushed { other: other.clone() }).send(turn(other)),
            Command::Book { id, at } => Decision::event(Event::Pushed { other: id.clone() }).send(turn(id).at(*at)),
            Command::Alarm => Decision::event(Event::Alarmed)
                .call(Call::post("guard", "/alarms", json!({})).answer("guarded", json!({}))),
            Command::Guarded { result } => {
                let came = matches!(result, CallResult::Response { .. });
                Decision::event(Event::Guarded { came }).send(turn("barrier"))
            }
            Command::Jam { jammed } => Decision::event(Event::Jammed { jammed: *jammed }),
            Command::Display { sign } => Decision::event(Event::Displayed { sign: sign.clone() }),
        })
    }

    fn deletable(state: &State) -> bool {
        !state.jammed
    }

    fn evolve(state: &mut State, event: &Event) {
        match event {
            Event::Turned => state.turns += 1,
            Event::Pushed { .. } | Event::Alarmed | Event::Guarded { .. } => {}
            Event::Jammed { jammed } => state.jammed = *jammed,
            Event::Displayed { sign } => state.sign = Some(sign.clone()),
        }
    }
}

fn main() -> std::process::ExitCode {
    berth_local::main_with(|| Registry::all_examples().add(Turnstile))
}
