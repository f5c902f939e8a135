//! `org`, `org.desk` and `org.desk.note`: the family of the simulation. All three do what their command says, and each event names
//! the command and the commands whose writes it has seen. So the event logs show how all commands depend on each other.

use std::collections::BTreeMap;
use std::fmt;

use berth_node::entity::Who::{All, In, New};
use berth_node::entity::{Allow, Context, Decision, Entity, Index, Message, Registry, Rejection, Who, registry};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub const ORG: &str = "org";
pub const DESK: &str = "org.desk";
pub const NOTE: &str = "org.desk.note";
pub const KINDS: [&str; 3] = [ORG, DESK, NOTE];
/// The code with which a [`Job::rejecter`] rejects.
pub const UNWILLING: &str = "unwilling";
const MEMBER: Who = In("@org.members");

/// The kind at this depth of the family.
#[derive(Clone, Copy, Debug)]
struct Kind<const DEPTH: usize>;

#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    /// The number of the last command that wrote the entity.
    number: u64,
    members: Vec<String>,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    Work(Job),
    Close,
}

/// What a command is to do. Entities are named `kind/id`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// Unique in a run, and never 0.
    pub number: u64,
    pub reads: Vec<String>,
    /// The relatives that it writes too.
    pub runs: Vec<String>,
    /// True if each of them runs the next one.
    pub is_chain: bool,
    /// The entity that rejects the command, after it has run its relatives.
    pub rejecter: Option<String>,
    /// The new members, if it changes them.
    pub members: Option<Vec<String>>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Worked(Work),
}

/// The data of every event.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Work {
    pub number: u64,
    /// The last writer of the entity itself and of each relative that was read; 0 if it had none.
    pub saw: BTreeMap<String, u64>,
    pub members: Option<Vec<String>>,
}

#[derive(Clone, Copy, Debug)]
struct Unwilling;

/// Adds the three kinds.
pub fn add(kinds: Registry) -> Result<Registry, registry::Error> {
    kinds.add(Kind::<0>)?.add(Kind::<1>)?.add(Kind::<2>)
}

impl<const DEPTH: usize> Entity for Kind<DEPTH> {
    const KIND: &'static str = KINDS[DEPTH];
    const ACCESS: &'static [Allow] = match DEPTH {
        0 => &[],
        1 => &[Allow::run(&["work"], MEMBER), Allow::read(MEMBER)],
        _ => &[Allow::run(&["work"], All(&[New, MEMBER]))],
    };
    const SHOWN_STATE: &'static [&'static str] = if DEPTH == 1 { &["number"] } else { &[] };
    const SHOWN_EVENTS: &'static [&'static str] = if DEPTH == 1 { &["worked"] } else { &[] };
    const INDEXES: &'static [Index] = if DEPTH == 1 { &[Index::on(&["@tenant", "number"])] } else { &[] };
    const ERASING: &'static [&'static str] = &["close"];
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Unwilling;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Unwilling> {
        let Command::Work(job) = command else { return Ok(Decision::no_change().erase()) };
        let own = format!("{}/{}", Self::KIND, context.key.id());
        let mut saw = BTreeMap::from([(own.clone(), state.number)]);
        for key in &job.reads {
            let (kind, id) = key.split_once('/').unwrap_or_default();
            let number = context.read_json(kind, id).and_then(|state| state["number"].as_u64());
            saw.insert(key.clone(), number.unwrap_or(0));
        }
        let (now, later) = job.runs.split_at(if job.is_chain { job.runs.len().min(1) } else { job.runs.len() });
        for key in now {
            let (kind, id) = key.split_once('/').unwrap_or_default();
            let part = Job { reads: Vec::new(), runs: later.to_vec(), members: None, ..job.clone() };
            context.run(Message::new(kind, id, "work", json!(part)));
        }
        if job.rejecter.as_ref() == Some(&own) {
            return Err(Unwilling);
        }
        Ok(Decision::event(Event::Worked(Work { number: job.number, saw, members: job.members.clone() })))
    }

    fn evolve(state: &mut State, Event::Worked(work): &Event) {
        state.number = work.number;
        if let Some(members) = &work.members {
            state.members.clone_from(members);
        }
    }
}

impl Rejection for Unwilling {
    fn code(&self) -> &'static str {
        UNWILLING
    }
}

impl fmt::Display for Unwilling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the command asks for this rejection")
    }
}
