//! A kind that does whatever its command lists, so that generated commands combine all the rules of an executor. Its state
//! records everything that it is told.

use std::time::Duration;

use berth_node_entity::Who::{Id, In};
use berth_node_entity::{
    Allow, Call, CallResult, Context, Decision, Due, Entity, Message, Outcome, Registry, Start, Timestamp, Unique,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::members::Refused;

pub(super) fn kinds<const RETIRES: bool>() -> Registry {
    let kinds = Registry::new().add(berth_node_entity::kinds::Counter).unwrap().add(Probe::<RETIRES>).unwrap();
    kinds.on_change::<Probe<RETIRES>>(|before, after, _| {
        let by = i64::from(after.is_some()) - i64::from(before.is_some());
        Vec::from_iter((by != 0).then(|| Message::new("counter", "probes", "add", json!({ "by": by }))))
    })
}

/// With `RETIRES`, the id of a deleted one cannot be used again.
struct Probe<const RETIRES: bool>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    log: Vec<Value>,
    timer: Option<(Timestamp, Vec<Deed>)>,
    is_locked: bool,
    name: Option<String>,
    wanted: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    Act { first: Deed, more: Vec<Deed> },
    Run { deeds: Vec<Deed> },
    Answered { outcome: Outcome },
    Called { deeds: Vec<Deed>, result: CallResult },
    Claimed { outcome: Outcome },
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Deed {
    /// A message to the entity itself.
    Remind(Note),
    Send(Receiver, Note),
    Wake {
        later: bool,
        deeds: Vec<Deed>,
    },
    Call {
        answered: bool,
        deeds: Vec<Deed>,
    },
    Want(Option<Receiver>),
    Lock(bool),
    Delete {
        silently: bool,
    },
    Fail(Failure),
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Note {
    answered: bool,
    later: bool,
    if_exists: Option<bool>,
    deeds: Vec<Deed>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
enum Receiver {
    A,
    B,
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
enum Failure {
    Reject,
    Ignore,
    LargeReply,
    InvalidMessage,
    InvalidCall,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Changed(State),
}

impl<const RETIRES: bool> Entity for Probe<RETIRES> {
    const KIND: &'static str = "probe";
    const INTERNAL: &'static [&'static str] = &["run", "answered", "called", "claimed"];
    const ENDPOINTS: &'static [&'static str] = &["anywhere"];
    const UNIQUE: &'static [Unique] = &[Unique::field("name").claimed_from("wanted").answer("claimed")];
    const START: &'static [Start] = &[Start::new("a", "run").body(r#"{"deeds":[]}"#)];
    const ACCESS: &'static [Allow] =
        &[Allow::run(&["act"], Id), Allow::delete(Id), Allow::read(if RETIRES { In("name") } else { Id })];
    const SHOWN_STATE: &'static [&'static str] = &["name"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = String;
    type Rejection = Refused;

    fn decide(
        &self,
        state: &State,
        command: &Command,
        context: &Context<'_>,
    ) -> Result<Decision<Event, String>, Refused> {
        let mut next = state.clone();
        let (told, deeds) = match command {
            Command::Act { first, more } => (json!("act"), [std::slice::from_ref(first), more].concat()),
            Command::Run { deeds } => (json!(deeds.len()), deeds.clone()),
            Command::Answered { outcome } => (json!(outcome), Vec::new()),
            Command::Called { deeds, result } => (json!(result), deeds.clone()),
            Command::Claimed { outcome } => {
                let wanted = next.wanted.take();
                next.name = wanted.filter(|_| matches!(outcome, Outcome::Accepted(_))).or(next.name);
                (json!(outcome), Vec::new())
            }
        };
        // Whole minutes, because the clock of a scenario stands still while that of a shard does not.
        let minute = Timestamp::from_micros(context.now.as_micros() / 60_000_000 * 60_000_000);
        let answer = context.answer().map(|answer| (answer.tag, answer.detail));
        next.log.push(json!([told, context.principal, context.has_role("write"), context.version, minute, answer]));
        next.log.drain(..next.log.len().saturating_sub(4));
        if matches!(command, Command::Run { .. }) && context.principal.is_empty() {
            next.timer = None;
        }
        perform(next, &deeds, minute, context)
    }

    fn evolve(state: &mut State, Event::Changed(next): &Event) {
        state.clone_from(next);
    }

    fn due(state: &State) -> Option<Due<Command>> {
        state.timer.clone().map(|(at, deeds)| Due::at(at, Command::Run { deeds }))
    }

    fn deletable(state: &State) -> bool {
        !state.is_locked
    }
}

/// Timers, messages and calls fall due at different seconds of the next minute, because their order at one time is open.
fn perform(
    mut next: State,
    deeds: &[Deed],
    minute: Timestamp,
    context: &Context<'_>,
) -> Result<Decision<Event, String>, Refused> {
    let after = |seconds| minute + Duration::from_secs(seconds);
    let message = |to: &str, note: &Note| {
        let message = Message::new("probe", to, "run", json!({ "deeds": note.deeds }));
        let message = if note.answered { message.answer("answered").tag(context.version) } else { message };
        let message = if note.later { message.at(after(80)) } else { message };
        match note.if_exists {
            Some(true) => message.if_exists(),
            Some(false) => message.even_if_deleted(),
            None => message,
        }
    };
    let (mut messages, mut calls, mut deletion, mut reply) =
        (Vec::new(), Vec::new(), None, context.version.to_string());
    for deed in deeds {
        match deed {
            Deed::Remind(note) => messages.push(message(context.key.id(), note)),
            Deed::Send(to, note) => messages.push(message(&format!("{to:?}").to_lowercase(), note)),
            Deed::Wake { later, deeds } => next.timer = Some((after(if *later { 70 } else { 0 }), deeds.clone())),
            Deed::Call { answered: false, .. } => calls.push(Call::get("anywhere", "").until(after(100))),
            Deed::Call { deeds, .. } => {
                calls.push(Call::get("anywhere", "").until(after(90)).answer("called", json!({ "deeds": deeds })));
            }
            Deed::Want(Some(name)) => next.wanted = Some(format!("{name:?}")),
            Deed::Want(None) => (next.name, next.wanted) = (None, None),
            Deed::Lock(is_locked) => next.is_locked = *is_locked,
            Deed::Delete { silently } => deletion = Some(*silently),
            Deed::Fail(Failure::Reject) => return Err(Refused),
            Deed::Fail(Failure::Ignore) => return Ok(Decision::no_change().reply(reply)),
            Deed::Fail(Failure::LargeReply) => reply = "x".repeat(20_000),
            Deed::Fail(Failure::InvalidMessage) => messages.push(Message::new("probe", "a", "run", json!({}))),
            Deed::Fail(Failure::InvalidCall) => calls.push(Call::get("anywhere", "/..")),
        }
    }
    let decision = Decision::events((deletion != Some(true)).then_some(Event::Changed(next))).reply(reply);
    let decision = calls.into_iter().fold(messages.into_iter().fold(decision, Decision::send), Decision::call);
    Ok(if deletion.is_some() { decision.delete() } else { decision })
}
