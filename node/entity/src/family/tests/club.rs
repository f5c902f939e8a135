//! A club with members and their slots. All three kinds have one command, which does whatever its body lists.

use std::sync::Arc;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::kinds::{Event, Refusal};
use crate::{Context, Decision, Entity, Index, Message, Query, Registry, Row};

pub(super) const SLOT: &str = "club.member.slot";

pub(super) fn all() -> Registry {
    Registry::new().add(Club).unwrap().add(Member).unwrap().add(Slot).unwrap()
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct State {
    pub(super) room: String,
    pub(super) start: i64,
    pub(super) end: i64,
    pub(super) tags: Vec<String>,
    pub(super) note: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Command {
    Act { steps: Vec<Value> },
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Step {
    /// An entity as `kind/id`, and its steps.
    Run(String, Value),
    Try(String, Value),
    Read(String),
    /// Answers with the ids and the starts of the rows.
    Query(Asked),
    Count(Asked),
    LastPosition(Asked),
    /// Rejects the command if another slot overlaps this one.
    Book(State),
    Set(State),
    /// Sets a note of this many bytes.
    Grow(usize),
    /// Runs this many slots inside each other.
    Nest(usize),
    Place,
    Reject,
    Panic,
    Delete,
    Erase,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Asked {
    kind: Option<String>,
    index: String,
    /// Each is a field, an operator and a value.
    conditions: Vec<(String, String, Value)>,
    limit: Option<usize>,
    descending: bool,
    after: Option<String>,
}

impl Asked {
    fn rows(&self, context: &Context<'_>) -> Vec<Row<Value>> {
        let and = |query: Query, (field, operator, value): &(String, String, Value)| match operator.as_str() {
            "eq" => query.eq(field, value),
            "ne" => query.ne(field, value),
            "lt" => query.lt(field, value),
            "le" => query.le(field, value),
            "gt" => query.gt(field, value),
            "ge" => query.ge(field, value),
            "prefix" => query.prefix(field, value.as_str().unwrap()),
            _ => query.one_of(field, value.as_array().unwrap()),
        };
        let query = self.conditions.iter().fold(Query::index(&self.index), and);
        let query = self.after.iter().fold(self.limit.into_iter().fold(query, Query::limit), Query::after);
        context
            .query_json(self.kind.as_deref().unwrap_or(SLOT), if self.descending { query.descending() } else { query })
    }
}

fn message(entity: &str, steps: &Value) -> Message {
    let (kind, id) = entity.split_once('/').unwrap();
    Message::new(kind, id, "act", json!({ "steps": steps }))
}

fn is_free(slot: &State, context: &Context<'_>) -> bool {
    let overlapping = Query::index("room").eq("room", &slot.room).lt("start", slot.end).gt("end", slot.start);
    let rows: Vec<Row<Arc<State>>> = context.query::<Slot>(overlapping.limit(2));
    rows.iter().all(|row| row.id == context.key.id() && row.state.room == slot.room)
}

fn act(steps: &[Value], context: &Context<'_>) -> Result<Decision<Event<State>, Vec<Value>>, Refusal> {
    let (mut decision, mut answers) = (Decision::no_change(), Vec::new());
    let set = |state| Decision::event(Event::Set { state });
    for step in steps {
        match Step::deserialize(step).unwrap() {
            Step::Run(entity, steps) => drop(context.run(message(&entity, &steps))),
            Step::Try(entity, steps) => answers.push(json!(context.try_run(message(&entity, &steps)))),
            Step::Read(entity) => {
                let (kind, id) = entity.split_once('/').unwrap();
                answers.push(context.read_json(kind, id).map(|state| state["start"].clone()).into());
            }
            Step::Query(asked) => {
                answers.push(asked.rows(context).iter().map(|row| json!([row.id, row.state["start"]])).collect());
            }
            Step::Count(asked) => answers.push(asked.rows(context).len().into()),
            Step::LastPosition(asked) => answers.push(asked.rows(context).pop().map(|row| row.position).into()),
            Step::Book(state) if !is_free(&state, context) => return Err(Refusal("overlap")),
            Step::Book(state) | Step::Set(state) => decision = set(state),
            Step::Grow(bytes) => decision = set(State { note: "n".repeat(bytes), ..State::default() }),
            Step::Nest(0) => {}
            Step::Nest(depth) => {
                context.run(message(&format!("{SLOT}/a/ann/nested-{depth}"), &json!([{ "nest": depth - 1 }])));
            }
            Step::Place => answers.push(json!([context.parent(), context.root()])),
            Step::Reject => return Err(Refusal("refused")),
            Step::Panic => panic!("a fault of the kind"),
            Step::Delete => decision = decision.delete(),
            Step::Erase => decision = decision.erase(),
        }
    }
    Ok(decision.reply(answers))
}

macro_rules! acting {
    ($type:ident, $kind:expr, $indexes:expr) => {
        pub(super) struct $type;

        impl Entity for $type {
            const KIND: &'static str = $kind;
            const ERASING: &'static [&'static str] = &["act"];
            const INDEXES: &'static [Index] = $indexes;
            type State = State;
            type Command = Command;
            type Event = Event<State>;
            type Reply = Vec<Value>;
            type Rejection = Refusal;

            fn decide(
                &self,
                _: &State,
                Command::Act { steps }: &Command,
                context: &Context<'_>,
            ) -> Result<Decision<Self::Event, Vec<Value>>, Refusal> {
                act(steps, context)
            }

            fn evolve(own: &mut State, Event::Set { state }: &Self::Event) {
                own.clone_from(state);
            }
        }
    };
}

acting!(Club, "club", &[]);
acting!(Member, "club.member", &[]);
acting!(
    Slot,
    SLOT,
    &[
        Index::on(&["start"]),
        Index::on(&["@tenant", "room", "start"]).with(&["end"]).named("room"),
        Index::on(&["@parent"]).named("children"),
        Index::on(&["@tenant", "tags[]"]).named("tag"),
    ]
);

acting!(NamedRoot, "root", &[Index::on(&["@tenant"]).named("all")]);
acting!(Unconfined, "club.a", &[Index::on(&["room", "@tenant"]).named("room")]);
acting!(ByUpdate, "club.a", &[Index::on(&["@tenant"]).with(&["@updated"]).named("all")]);
acting!(Misspelt, "club.a", &[Index::on(&["@tenant"]).named("All")]);
acting!(OneNameTwice, "club.a", &[Index::on(&["@tenant"]).named("all"), Index::on(&["@parent"]).named("all")]);
acting!(TwoNames, "club.a", &[Index::on(&["@tenant"]).named("all"), Index::on(&["@tenant"]).named("each")]);
acting!(Unnamed, SLOT, &[Index::on(&["@parent"])]);
