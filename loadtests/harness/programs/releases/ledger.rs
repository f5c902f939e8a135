//! A kind that writes millions of events in a few commands.

use std::convert::Infallible;

use berth_node::entity::{Context, Decision, Entity, Message};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) struct Ledger;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    cents: u64,
    entries: u64,
    last: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    /// Books so many entries in this ledger and in each of some others, whose ids begin with this one's.
    Book { entries: u16, others: u16 },
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Booked { cents: u64, reference: String },
}

impl Entity for Ledger {
    const KIND: &'static str = "ledger";
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Infallible> {
        let (&Command::Book { entries, others }, id) = (command, context.key.id());
        let booked = |entry| Event::Booked { cents: u64::from(entry) * 37 % 1000, reference: format!("{id}/{entry}") };
        let book =
            |other| Message::new("ledger", format!("{id}-{other}"), "book", json!({ "entries": entries, "others": 0 }));
        Ok((0..others).map(book).fold(Decision::events((0..entries).map(booked)), Decision::send))
    }

    fn evolve(ledger: &mut State, Event::Booked { cents, reference }: &Event) {
        (ledger.cents, ledger.entries) = (ledger.cents + cents, ledger.entries + 1);
        ledger.last.clone_from(reference);
    }
}
