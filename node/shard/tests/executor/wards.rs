//! A family whose commands query: `ward`, `ward.room` and `ward.room.stay`. A stay may hold one of three slots. Each entity does
//! whatever its command lists, and replies with what it has found.

use std::cell::Cell;

use berth_node_entity::{Context, Decision, Entity, Index, Message, Outcome, Query, Registry, Rejection};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) const KINDS: [&str; 3] = ["ward", "ward.room", "ward.room.stay"];
const STAY: &str = KINDS[2];

thread_local! {
    /// The number of times that `decide` has begun the command `fill`.
    pub(crate) static FILLS: Cell<usize> = const { Cell::new(0) };
}

/// The stays of each release have other index rows. Release 0 has no indexes.
pub(crate) fn kinds<const RELEASE: u32>() -> Registry {
    Registry::new().add(Level::<0, 1>).unwrap().add(Level::<1, 1>).unwrap().add(Level::<2, RELEASE>).unwrap()
}

pub(crate) struct Level<const DEPTH: usize, const RELEASE: u32>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    slot: Option<Slot>,
    tags: Vec<u16>,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Slot {
    A,
    B,
    C,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    Act {
        first: Deed,
        more: Vec<Deed>,
    },
    /// Lets a room create this many stays, after its deeds.
    Fill {
        stays: u16,
        deeds: Vec<Deed>,
    },
    Tag {
        count: u16,
    },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Deed {
    /// Takes the slot without a query.
    Set(Option<Slot>),
    /// Rejected if another stay has the slot.
    Book(Slot),
    /// Lists the stays by their slots, in pages of two.
    List {
        descending: bool,
    },
    /// Lists the stays of the first room.
    Children,
    Run(Place, Vec<Deed>),
    TryRun(Place, Vec<Deed>),
    /// Sends the first stay a message that books this slot.
    Send(Slot),
    End(End),
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum End {
    Delete,
    Reject,
    InvalidMessage,
}

/// An entity of the same ward.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Place {
    FirstRoom,
    SecondRoom,
    FirstStay,
    SecondStay,
    OtherStay,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Changed(State),
}

pub(crate) struct Taken;

impl std::fmt::Display for Taken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the slot is taken")
    }
}

impl Rejection for Taken {
    fn code(&self) -> &'static str {
        "taken"
    }
}

type Decided = Result<Decision<Event, Vec<String>>, Taken>;

impl<const DEPTH: usize, const RELEASE: u32> Entity for Level<DEPTH, RELEASE> {
    const KIND: &'static str = KINDS[DEPTH];
    const STATE_VERSION: u32 = RELEASE;
    const INDEXES: &'static [Index] = if DEPTH == 2 && RELEASE > 0 {
        &[Index::on(&["@tenant", "slot"]).with(&["tags[]"]).named("slot"), Index::on(&["@parent"]).named("room")]
    } else {
        &[]
    };
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = Vec<String>;
    type Rejection = Taken;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Decided {
        match command {
            Command::Act { first, more } => perform(state, &[std::slice::from_ref(first), more].concat(), context),
            Command::Fill { stays, deeds } => {
                FILLS.set(FILLS.get() + 1);
                let decision = perform(state, deeds, context)?;
                for stay in 0..*stays {
                    context.run(act(STAY, &format!("{}/{stay}", context.key.id()), &[Deed::Set(None)]));
                }
                Ok(decision)
            }
            Command::Tag { count } => {
                let next = State { tags: (0..*count).collect(), ..state.clone() };
                Ok(Decision::event(Event::Changed(next)).reply(Vec::new()))
            }
        }
    }

    fn evolve(state: &mut State, Event::Changed(next): &Event) {
        state.clone_from(next);
    }
}

fn act(kind: &str, id: &str, deeds: &[Deed]) -> Message {
    let (first, more) = deeds.split_first().unwrap_or((&Deed::Children, &[]));
    Message::new(kind, id, "act", json!({ "first": first, "more": more }))
}

fn perform(state: &State, deeds: &[Deed], context: &Context<'_>) -> Decided {
    let (mut next, mut found, mut messages, mut is_deleted) = (state.clone(), Vec::new(), Vec::new(), false);
    let ward = context.root();
    for deed in deeds {
        match deed {
            Deed::Set(slot) => next.slot = *slot,
            Deed::Book(slot) => {
                let holders = context.query_json(STAY, Query::index("slot").eq("slot", slot).limit(2));
                next.slot = Some(holders.iter().all(|row| row.id == context.key.id()).then_some(*slot).ok_or(Taken)?);
            }
            Deed::List { descending } => found.extend(list(*descending, context)),
            Deed::Children => {
                let stays = context.query_json(STAY, Query::index("room").eq("@parent", format!("{ward}/a")));
                found.extend(stays.into_iter().map(|row| row.id));
            }
            Deed::Run(place, deeds) => {
                found.extend(below(*place, deeds, context).map(|message| context.run(message).to_string()));
            }
            Deed::TryRun(place, deeds) => {
                found.extend(below(*place, deeds, context).map(|message| match context.try_run(message) {
                    Outcome::Accepted(reply) => reply.to_string(),
                    Outcome::Rejected(code) => code,
                }));
            }
            Deed::Send(slot) => messages.push(act(STAY, &format!("{ward}/a/a"), &[Deed::Book(*slot)])),
            Deed::End(End::Delete) => is_deleted = true,
            Deed::End(End::Reject) => return Err(Taken),
            Deed::End(End::InvalidMessage) => messages.push(Message::new(KINDS[0], ward, "act", json!({}))),
        }
    }
    let decision = messages.into_iter().fold(Decision::event(Event::Changed(next)).reply(found), Decision::send);
    Ok(if is_deleted { decision.delete() } else { decision })
}

fn list(descending: bool, context: &Context<'_>) -> Vec<String> {
    let first = || if descending { Query::index("slot").descending() } else { Query::index("slot") }.limit(2);
    let (mut found, mut page) = (Vec::new(), context.query_json(STAY, first()));
    while let Some(last) = page.last() {
        found.extend(page.iter().map(|row| format!("{}={}", row.id, row.state["slot"].as_str().unwrap_or_default())));
        page = context.query_json(STAY, first().after(last.position.clone()));
    }
    found
}

/// The command for an entity on a lower level; `None` for any other, so that there is no cycle.
fn below(place: Place, deeds: &[Deed], context: &Context<'_>) -> Option<Message> {
    let (depth, id) = match place {
        Place::FirstRoom => (1, "a"),
        Place::SecondRoom => (1, "b"),
        Place::FirstStay => (2, "a/a"),
        Place::SecondStay => (2, "a/b"),
        Place::OtherStay => (2, "b/a"),
    };
    let is_lower = depth > context.key.kind().matches('.').count();
    is_lower.then(|| act(KINDS[depth], &format!("{}/{id}", context.root()), deeds))
}
