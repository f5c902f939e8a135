//! `ward`, `ward.patient` and `ward.patient.visit`: a family whose decisions use `query` and `try_run`. Each command is a small
//! program, a [`Job`], and its events and rejections list every answer that it got. `client/wards/lab.js` has the same kinds as scripts.

use std::fmt;

use berth_node::entity::{
    Context, Decision, Entity, Index, Message, Outcome, Query, Registry, Rejection, Row, registry,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The root kinds of the family in Rust, and of the scripted one.
pub const WARD: &str = "ward";
pub const LAB: &str = "lab";
/// Stands for the codes `not-found` and `id-retired`. Which of them a deleted patient's visit gets depends on the sweep.
pub const GONE: &str = "gone";
const VISIT: &str = "ward.patient.visit";

/// The kind at this depth of the family.
#[derive(Clone, Copy, Debug)]
struct Kind<const DEPTH: usize>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct State {
    pub room: u64,
    pub start: u64,
    pub is_booked: bool,
}

#[derive(Clone, Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
enum Command {
    Work(Job),
}

/// What a command is to do, in the order of these fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// Unique in a run. The jobs that it runs have the same.
    pub number: u64,
    /// If set, the job is rejected as `unfit` unless the entity's `is_booked` has this value.
    pub needs_booked: Option<bool>,
    pub steps: Vec<Step>,
    pub change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "step", rename_all = "kebab-case")]
pub enum Step {
    /// Queries the booked visits of a room that start in `from..to`. Each page continues the one before.
    Room {
        room: u64,
        from: u64,
        to: u64,
        limit: Option<usize>,
        pages: u64,
        is_descending: bool,
    },
    /// Queries the booked visits of a slot, and rejects the job as `taken` if one is another entity.
    RequireFree {
        room: u64,
        start: u64,
    },
    /// Queries all visits of a patient.
    Visits {
        patient: String,
    },
    Run {
        id: String,
        job: Value,
    },
    TryRun {
        id: String,
        job: Value,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "to", rename_all = "kebab-case")]
pub enum Change {
    /// Only writes the event.
    #[default]
    Keep,
    Book {
        room: u64,
        start: u64,
    },
    Cancel,
    Delete,
    /// Rejects the job as `refused`.
    Refuse,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Event {
    Worked(Work),
}

/// The data of every event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Work {
    pub number: u64,
    /// The rows of each query, and the outcome of each `try_run`.
    pub answers: Vec<String>,
    pub change: Change,
}

/// A rejection, whose detail has the answers up to then.
#[derive(Clone, Debug)]
struct Rejected(&'static str, Vec<String>);

/// Adds the three kinds.
pub fn add(kinds: Registry) -> Result<Registry, registry::Error> {
    kinds.add(Kind::<0>)?.add(Kind::<1>)?.add(Kind::<2>)
}

/// The kind of the entity with this id, below the kind `root`.
pub fn kind_of(root: &str, id: &str) -> String {
    format!("{root}{}", ["", ".patient", ".patient.visit"][id.matches('/').count()])
}

/// The code of a rejection, or [`GONE`].
pub fn outcome_of(code: &str) -> &str {
    if matches!(code, "not-found" | "id-retired") { GONE } else { code }
}

/// The answer of a query as text.
pub fn describe<'a>(rows: impl IntoIterator<Item = (&'a str, State)>) -> String {
    let row = |(id, State { room, start, is_booked })| format!("{id}@{room}:{start}:{}", u8::from(is_booked));
    rows.into_iter().map(row).collect::<Vec<_>>().join(" ")
}

/// The detail of a rejection.
pub fn detail_of(answers: &[String]) -> String {
    format!("after [{}]", answers.join(";"))
}

impl<const DEPTH: usize> Entity for Kind<DEPTH> {
    const KIND: &'static str = [WARD, "ward.patient", VISIT][DEPTH];
    const INDEXES: &'static [Index] = match DEPTH {
        2 => &[
            Index::on(&["@tenant", "room", "start"]).with(&["is_booked"]).named("room"),
            Index::on(&["@parent"]).named("patient"),
        ],
        _ => &[],
    };
    type State = State;
    type Command = Command;
    type Event = Event;
    type Reply = ();
    type Rejection = Rejected;

    fn decide(&self, state: &State, command: &Command, context: &Context<'_>) -> Result<Decision<Event>, Rejected> {
        let (Command::Work(job), mut answers) = (command, Vec::new());
        if job.needs_booked.is_some_and(|wanted| wanted != state.is_booked) {
            return Err(Rejected("unfit", answers));
        }
        for step in &job.steps {
            if !take(step, context, &mut answers) {
                return Err(Rejected("taken", answers));
            }
        }
        let worked = |answers| Decision::event(Event::Worked(Work { number: job.number, answers, change: job.change }));
        match job.change {
            Change::Refuse => Err(Rejected("refused", answers)),
            Change::Delete => Ok(worked(answers).delete()),
            _ => Ok(worked(answers)),
        }
    }

    fn evolve(state: &mut State, Event::Worked(work): &Event) {
        match work.change {
            Change::Book { room, start } => *state = State { room, start, is_booked: true },
            Change::Cancel => state.is_booked = false,
            Change::Keep | Change::Delete | Change::Refuse => {}
        }
    }
}

/// Takes a step, and adds its answers. Returns false if the slot that it requires is taken.
fn take(step: &Step, context: &Context<'_>, answers: &mut Vec<String>) -> bool {
    let message = |id: &str, job: &Value| Message::new(kind_of(WARD, id), id, "work", job.clone());
    let booked = |room: u64| Query::index("room").eq("room", room).eq("is_booked", true);
    let mut ask = |query: Query| -> Vec<Row<_>> {
        let rows = context.query::<Kind<2>>(query);
        answers.push(describe(rows.iter().map(|row| (row.id.as_str(), *row.state))));
        rows
    };
    match step {
        Step::Room { room, from, to, limit, pages, is_descending } => {
            let mut query = booked(*room).ge("start", from).lt("start", to);
            query = if *is_descending { query.descending() } else { query };
            query = limit.iter().fold(query, |query, limit| query.limit(*limit));
            for _ in 0..*pages {
                let Some(last) = ask(query.clone()).pop() else { break };
                query = query.after(last.position);
            }
        }
        Step::RequireFree { room, start } => {
            return ask(booked(*room).eq("start", start).limit(2)).iter().all(|row| row.id == context.key.id());
        }
        Step::Visits { patient } => drop(ask(Query::index("patient").eq("@parent", patient))),
        Step::Run { id, job } => drop(context.run(message(id, job))),
        Step::TryRun { id, job } => answers.push(match context.try_run(message(id, job)) {
            Outcome::Accepted(_) => "accepted".to_owned(),
            Outcome::Rejected(code) => outcome_of(&code).to_owned(),
        }),
    }
    true
}

impl Rejection for Rejected {
    fn code(&self) -> &'static str {
        self.0
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&detail_of(&self.1))
    }
}
