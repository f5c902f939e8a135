//! A family of kinds that do whatever their commands list, which the tests of whole clusters share: `team`, `team.task` and
//! `team.task.note`. Each entity has a count, and its state records what it is told.

use std::time::Duration;

use berth_node_entity::Who::{All, Id, In, New};
use berth_node_entity::{
    Allow, Call, Context, Decision, Due, Entity, Message, Outcome, Registry, Rejection, Timestamp, Unique,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const KINDS: [&str; 3] = ["team", "team.task", "team.task.note"];
const MEMBER: berth_node_entity::Who = In("@team.members");

pub(crate) fn kinds() -> Registry {
    Registry::new().add(Level::<0>).unwrap().add(Level::<1>).unwrap().add(Level::<2>).unwrap()
}

pub(crate) struct Level<const DEPTH: usize>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct State {
    count: i64,
    members: Vec<String>,
    log: Vec<Value>,
    timer: Option<(Timestamp, Vec<Deed>)>,
    is_locked: bool,
    name: Option<String>,
    wanted: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(crate) enum Command {
    Act {
        deeds: Vec<Deed>,
    },
    /// `hops` is the number of entities that wait for it.
    Follow {
        deeds: Vec<Deed>,
        hops: u8,
    },
    Answered {
        outcome: Outcome,
    },
    Claimed {
        outcome: Outcome,
    },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Deed {
    /// Rejected if the count would be negative.
    Add(i8),
    Run(Place, Vec<Deed>),
    Read(Place),
    Send(Place, Vec<Deed>),
    Wake(Vec<Deed>),
    Call,
    Want,
    /// Makes the caller a member, or removes all members.
    Join(bool),
    Lock(bool),
    End(End),
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum End {
    Delete,
    Erase,
    NoChange,
    InvalidMessage,
}

/// An entity of the same team.
#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Place {
    Team,
    A,
    B,
    Note,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Event {
    Changed(State),
}

pub(crate) struct Negative;

impl std::fmt::Display for Negative {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the count would be negative")
    }
}

impl Rejection for Negative {
    fn code(&self) -> &'static str {
        "negative"
    }
}

impl<const DEPTH: usize> Entity for Level<DEPTH> {
    const KIND: &'static str = KINDS[DEPTH];
    const INTERNAL: &'static [&'static str] = &["follow", "answered", "claimed"];
    const ERASING: &'static [&'static str] = &["act", "follow"];
    const ENDPOINTS: &'static [&'static str] = &["anywhere"];
    const UNIQUE: &'static [Unique] = &[Unique::field("name").claimed_from("wanted").answer("claimed")];
    const ACCESS: &'static [Allow] = if DEPTH == 0 {
        &[Allow::run(&["act"], New), Allow::run(&["act"], In("members")), Allow::delete(Id)]
    } else {
        &[Allow::run(&["act"], All(&[New, MEMBER])), Allow::run(&["act"], MEMBER), Allow::delete(MEMBER)]
    };
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = i64;
    type Rejection = Negative;

    fn decide(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, i64>, Negative> {
        let mut next = state.clone();
        next.log = vec![json!([context.principal, context.version])];
        let (deeds, hops) = match command {
            Command::Act { deeds } => (&deeds[..], 0),
            Command::Follow { deeds, hops } => (&deeds[..], *hops),
            Command::Answered { outcome } => {
                next.log.push(json!(outcome));
                (&[][..], 0)
            }
            Command::Claimed { outcome } => {
                next.name = next.wanted.take().filter(|_| matches!(outcome, Outcome::Accepted(_))).or(next.name);
                (&[][..], 0)
            }
        };
        if matches!(command, Command::Follow { .. }) && context.principal.is_empty() {
            next.timer = None;
        }
        perform(next, deeds, hops, context)
    }

    fn evolve(state: &mut State, Event::Changed(next): &Event) {
        state.clone_from(next);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.timer.clone().map(|(at, deeds)| Due::at(at, Command::Follow { deeds, hops: 0 }))
    }

    fn deletable(state: &State) -> bool {
        !state.is_locked
    }
}

fn perform(mut next: State, deeds: &[Deed], hops: u8, context: &Context<'_>) -> Result<Decision<Event, i64>, Negative> {
    // Whole minutes, because the clock of a world stands still while that of a shard does not.
    let minute = Timestamp::from_micros(context.now.as_micros() / 60_000_000 * 60_000_000);
    let team = context.key.root().1;
    let address = |place: &Place| match place {
        Place::Team => (KINDS[0], team.to_owned()),
        Place::A => (KINDS[1], format!("{team}/a")),
        Place::B => (KINDS[1], format!("{team}/b")),
        Place::Note => (KINDS[2], format!("{team}/a/a")),
    };
    let follow = |place: &Place, deeds: &[Deed], hops: u8| {
        let (kind, id) = address(place);
        Message::new(kind, &id, "follow", json!({ "deeds": deeds, "hops": hops }))
    };
    let would_cycle = |place: &Place| {
        let (kind, id) = address(place);
        let key = format!("{kind}/{id}");
        hops >= 2 || key == context.key.as_str() || (hops > 0 && context.principal == format!("entity:{key}"))
    };
    let (mut messages, mut calls, mut end) = (Vec::new(), Vec::new(), None);
    for deed in deeds {
        match deed {
            Deed::Add(by) => next.count = Some(next.count + i64::from(*by)).filter(|sum| *sum >= 0).ok_or(Negative)?,
            Deed::Run(place, _) if would_cycle(place) => {}
            Deed::Run(place, deeds) => next.log.push(context.run(follow(place, deeds, hops + 1))),
            Deed::Read(place) => {
                let (kind, id) = address(place);
                next.log.push(context.read_json(kind, &id).map_or(Value::Null, |state| state["count"].clone()));
            }
            Deed::Send(place, deeds) => messages.push(follow(place, deeds, 0).answer("answered")),
            Deed::Wake(deeds) => next.timer = Some((minute + Duration::from_secs(70), deeds.clone())),
            Deed::Call => calls.push(Call::get("anywhere", "").until(minute + Duration::from_secs(100))),
            Deed::Want => next.wanted = next.name.is_none().then(|| "wanted".to_owned()),
            Deed::Join(joins) => next.members = Vec::from_iter(joins.then(|| context.principal.to_owned())),
            Deed::Lock(is_locked) => next.is_locked = *is_locked,
            Deed::End(how) => end = Some(*how),
        }
    }
    let count = next.count;
    let decision = match end {
        None => Decision::event(Event::Changed(next)),
        Some(End::Delete) => Decision::event(Event::Changed(next)).delete(),
        Some(End::Erase) => return Ok(Decision::no_change().reply(count).erase()),
        Some(End::NoChange) => return Ok(Decision::no_change().reply(count)),
        Some(End::InvalidMessage) => {
            Decision::event(Event::Changed(next)).send(Message::new(KINDS[0], team, "follow", json!({})))
        }
    };
    Ok(calls.into_iter().fold(messages.into_iter().fold(decision.reply(count), Decision::send), Decision::call))
}
