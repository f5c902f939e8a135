//! `relay`: a kind of the simulation that sends numbered notes to other relays, at once or for a time, and keeps all that it
//! receives. It refuses nothing, so a message that comes twice, early or out of order shows in its state.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Entity, Message, Timestamp};
use berth_node::shard::executor::agenda::costs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The cost of a slow note. A few of them give their receiver a backlog.
const SLOW: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, Debug)]
pub struct Relay;

/// A message between two relays.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Note {
    /// Place among all notes of a run, in the order of sending.
    pub number: usize,
    pub from: u64,
    pub to: u64,
    pub at: Option<Timestamp>,
    pub is_slow: bool,
    /// How often it has been sent back so far, and how often it is to be.
    pub returns: u8,
    pub returns_max: u8,
}

impl Note {
    /// The note with which its receiver responds.
    pub fn returned(&self) -> Option<Self> {
        (self.returns < self.returns_max).then(|| Self {
            from: self.to,
            to: self.from,
            returns: self.returns + 1,
            ..*self
        })
    }
}

/// The effect of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Arrival {
    pub note: Note,
    pub time: Timestamp,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub arrivals: Vec<Arrival>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    Send { notes: Vec<Note> },
    Receive { note: Note },
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Event {
    Sent,
    Received { arrival: Arrival },
}

impl Entity for Relay {
    const KIND: &'static str = "relay";
    const INTERNAL: &'static [&'static str] = &["receive"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        Ok(match command {
            Command::Send { notes } => notes.iter().map(message).fold(Decision::event(Event::Sent), Decision::send),
            Command::Receive { note } => {
                if note.is_slow {
                    costs::pretend(SLOW);
                }
                let received = Decision::event(Event::Received { arrival: Arrival { note: *note, time: context.now } });
                note.returned().iter().map(message).fold(received, Decision::send)
            }
        })
    }

    fn evolve(state: &mut State, event: &Event) {
        if let Event::Received { arrival } = event {
            state.arrivals.push(*arrival);
        }
    }
}

fn message(note: &Note) -> Message {
    let message = Message::new(Relay::KIND, note.to.to_string(), "receive", json!({ "note": note }));
    match note.at {
        Some(time) => message.at(time),
        None => message,
    }
}
