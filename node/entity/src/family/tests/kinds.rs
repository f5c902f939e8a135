//! A small tracker. The issue's command `try` does whatever its body lists.

use std::collections::HashMap;
use std::convert::Infallible;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Who::{All, Claim, ClaimIn, Id, In, New};
use crate::kinds::Counter;
use crate::{Allow, Context, Decision, Entity, Message, Ref, Registry, Rejection, Who, name_of};

const MEMBER: Who = In("@org.members");

pub(super) fn all() -> Registry {
    Registry::new().add(Org).unwrap().add(Seat).unwrap().add(Issue).unwrap().add(Comment).unwrap().add(Counter).unwrap()
}

pub(super) struct Refusal(pub(super) &'static str);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl Rejection for Refusal {
    fn code(&self) -> &'static str {
        self.0
    }
}

/// The only event of each kind has its next state.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(super) enum Event<S> {
    #[serde(rename = "set")]
    Set { state: S },
}

fn set<S>(state: S) -> Decision<Event<S>> {
    Decision::event(Event::Set { state })
}

fn running_entity() -> Value {
    berth_types::running::current().map(|key| key.to_string()).into()
}

pub(super) struct Org;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct OrgState {
    members: Vec<String>,
    credits: u32,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum OrgCommand {
    Found,
    Admit { user: String },
    Spend,
    Close,
}

impl Entity for Org {
    const KIND: &'static str = "org";
    const INTERNAL: &'static [&'static str] = &["spend"];
    const ERASING: &'static [&'static str] = &["close"];
    const ACCESS: &'static [Allow] = &[Allow::run(&["found"], New), Allow::run(&["admit", "close"], In("members"))];
    type State = OrgState;
    type Command = OrgCommand;
    type Event = Event<OrgState>;
    type Reply = u32;
    type Rejection = Refusal;

    fn decide(
        &self,
        org: &OrgState,
        command: &OrgCommand,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, u32>, Refusal> {
        let mut next = org.clone();
        match command {
            OrgCommand::Found if !org.members.is_empty() => return Err(Refusal("founded")),
            OrgCommand::Found => {
                let name = Some(name_of(context.principal)).filter(|name| !name.is_empty()).unwrap_or("operator");
                context.run(Message::new(Seat::KIND, format!("{}/{name}", context.key.id()), "take", json!({})));
                next = OrgState { members: vec![context.principal.to_owned()], credits: 2 };
            }
            OrgCommand::Admit { user } => next.members.push(user.clone()),
            OrgCommand::Spend => next.credits = org.credits.checked_sub(1).ok_or(Refusal("no-credit"))?,
            OrgCommand::Close => return Ok(Decision::no_change().erase().reply(0)),
        }
        let credits = next.credits;
        Ok(set(next).reply(credits))
    }

    fn evolve(org: &mut OrgState, Event::Set { state }: &Self::Event) {
        org.clone_from(state);
    }
}

pub(super) struct Seat;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct SeatState {
    email: String,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum SeatCommand {
    Take { email: Option<String> },
    Leave,
}

impl Entity for Seat {
    const KIND: &'static str = "org.seat";
    const ERASING: &'static [&'static str] = &["leave"];
    const ACCESS: &'static [Allow] = &[
        Allow::run(&["take"], All(&[New, MEMBER])),
        Allow::run(&["leave"], Id),
        Allow::read(All(&[Id, MEMBER])),
        Allow::read(All(&[Claim("verified", "true"), ClaimIn("email", "email")])),
    ];
    type State = SeatState;
    type Command = SeatCommand;
    type Event = Event<SeatState>;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(
        &self,
        _: &SeatState,
        command: &SeatCommand,
        _: &Context<'_>,
    ) -> Result<Decision<Self::Event>, Infallible> {
        Ok(match command {
            SeatCommand::Take { email } => set(SeatState { email: email.clone().unwrap_or_default() }),
            SeatCommand::Leave => Decision::no_change().erase(),
        })
    }

    fn evolve(seat: &mut SeatState, Event::Set { state }: &Self::Event) {
        seat.clone_from(state);
    }
}

pub(super) struct Issue;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(super) struct IssueState {
    assignee: Option<Ref<Seat>>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum IssueCommand {
    Open,
    Assign { to: Ref<Seat> },
    Try { steps: Vec<Step> },
    Name,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Run(String, String, String, Value),
    Read(String, String),
    /// Gives each a seat and spends a credit, in the order of a hash map.
    SeatAll(Vec<String>),
    TakeIfExists(String),
    /// Answers with the entity that a log line would name.
    Name,
    Catch,
    Postpone,
    Erase,
    Idle,
}

impl Entity for Issue {
    const KIND: &'static str = "org.issue";
    const REJECTIONS: &'static [&'static str] = &["no-seat"];
    const ACCESS: &'static [Allow] =
        &[Allow::run(&["open"], All(&[New, MEMBER])), Allow::run(&["assign"], MEMBER), Allow::read(MEMBER)];
    const SHOWN_STATE: &'static [&'static str] = &["assignee"];
    type State = IssueState;
    type Command = IssueCommand;
    type Event = Event<IssueState>;
    type Reply = Vec<Value>;
    type Rejection = Refusal;

    fn decide(
        &self,
        issue: &IssueState,
        command: &IssueCommand,
        context: &Context<'_>,
    ) -> Result<Decision<Self::Event, Vec<Value>>, Refusal> {
        let spend = || Message::new(Org::KIND, context.key.root().1, "spend", json!({}));
        let steps = match command {
            IssueCommand::Open => return Ok(set(issue.clone()).reply(vec![context.run(spend())])),
            IssueCommand::Assign { .. } if context.version == 0 => return Err(Refusal("no-seat")),
            IssueCommand::Assign { to } => {
                context.read::<Seat>(to.id()).ok_or(Refusal("no-seat"))?;
                return Ok(set(IssueState { assignee: Some(to.clone()) }).reply(Vec::new()));
            }
            IssueCommand::Name => return Ok(Decision::no_change().reply(vec![running_entity()])),
            IssueCommand::Try { steps } => steps,
        };
        let mut answers = Vec::new();
        for step in steps {
            answers.push(match step {
                Step::Run(kind, id, command, body) => context.run(Message::new(kind, id, command, body.clone())),
                Step::Read(kind, id) => context.read_json(kind, id).into(),
                Step::SeatAll(names) => {
                    let ids: HashMap<_, _> = names.iter().map(|name| (name, format!("acme/{name}"))).collect();
                    let seat = |id: String| {
                        context.run_on::<Seat>(id, SeatCommand::Take { email: None });
                        context.try_run_on::<Org>("acme", OrgCommand::Spend).map_or_else(Value::from, Value::from)
                    };
                    ids.into_values().map(seat).collect()
                }
                Step::TakeIfExists(id) => {
                    context.run(Message::to::<Seat>(id, SeatCommand::Take { email: None }).if_exists())
                }
                Step::Name => running_entity(),
                Step::Catch => catch_unwind(AssertUnwindSafe(|| context.run(spend()))).unwrap_or_default(),
                Step::Postpone => context.run(spend().at(context.now)),
                Step::Erase => return Ok(Decision::no_change().erase().reply(answers)),
                Step::Idle => return Ok(Decision::no_change().reply(answers)),
            });
        }
        Ok(set(issue.clone()).reply(answers))
    }

    fn evolve(issue: &mut IssueState, Event::Set { state }: &Self::Event) {
        issue.clone_from(state);
    }
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Write {
    Write,
}

macro_rules! note {
    ($type:ident, $kind:literal, $access:expr) => {
        pub(super) struct $type;

        impl Entity for $type {
            const KIND: &'static str = $kind;
            const ACCESS: &'static [Allow] = $access;
            type State = SeatState;
            type Command = Write;
            type Event = Event<SeatState>;
            type Reply = ();
            type Rejection = Infallible;

            fn decide(
                &self,
                note: &SeatState,
                _: &Write,
                _: &Context<'_>,
            ) -> Result<Decision<Self::Event>, Infallible> {
                Ok(set(note.clone()))
            }

            fn evolve(_: &mut SeatState, _: &Self::Event) {}
        }
    };
}

note!(Comment, "org.issue.comment", &[Allow::run(&["write"], All(&[New, MEMBER]))]);
note!(BelowSet, "crdt-set.note", &[]);
