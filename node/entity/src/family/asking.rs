//! `run`, `try_run`, `read` and `query` as a decision sees them. A script waits in its engine for the answer. A kind in Rust never
//! waits: a call without an answer ends the attempt, and the [driver](super::driver) repeats the decision with one more answer.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use super::{Query, Row};
use crate::ambient;
use crate::erased::{Error, State};
use crate::script::Waiting;
use crate::{Context, Entity, Message, Outcome};

/// The text of the failure where no driver can repeat the decision.
const UNANSWERED: &str =
    "run, read and query work only while a node or a test runs decide, and not in a replicated kind";

/// A call that needs an answer.
#[derive(Debug)]
pub struct Question {
    pub(crate) ask: Ask,
    /// Set for a script, whose decision ends if this is dropped.
    pub(crate) waiting: Option<Waiting>,
}

/// One call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ask {
    Read { kind: String, id: String },
    Run(Run),
    Query { kind: String, query: Query },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) kind: String,
    pub(crate) id: String,
    pub(crate) command: String,
    /// JSON.
    pub(crate) body: String,
    pub(crate) if_exists: bool,
    /// True for `try_run`.
    pub(crate) is_tried: bool,
}

/// A call with its answer.
#[derive(Debug)]
pub(crate) struct Asked {
    pub(crate) ask: Ask,
    pub(crate) found: Found,
}

/// The answer to a call.
#[derive(Debug)]
pub(crate) enum Found {
    /// JSON. For `try_run`, it is that of an [`Outcome`].
    Reply(Bytes),
    /// `None` if there is no such relative.
    State(Option<Seen>),
    Rows(Vec<Row<Seen>>),
}

/// The state of a relative.
#[derive(Debug)]
pub(crate) struct Seen {
    pub(crate) state: State,
    pub(crate) json: Bytes,
}

/// The calls of one attempt.
#[derive(Clone, Debug, Default)]
pub(crate) struct Asking {
    pub(crate) answers: Vec<Arc<Asked>>,
    /// The number of answers that the attempt has taken.
    taken: usize,
    /// The call that has ended the attempt, or the mistake in it.
    end: Option<Result<Ask, &'static str>>,
}

impl Asking {
    const OTHER: &str = "decide was repeated, and asked for something else; it may use only its arguments";

    pub(crate) fn new(answers: Vec<Arc<Asked>>) -> Self {
        Self { answers, ..Self::default() }
    }

    fn answer(&mut self, ask: Result<Ask, &'static str>) -> Option<Arc<Asked>> {
        if self.end.is_some() {
            return None;
        }
        self.end = Some(match (ask, self.answers.get(self.taken)) {
            (Ok(ask), Some(asked)) if asked.ask == ask => {
                self.taken += 1;
                return Some(asked.clone());
            }
            (Ok(_), Some(_)) => Err(Self::OTHER),
            (ask, _) => ask,
        });
        None
    }
}

impl Found {
    /// The answer as a script gets it.
    pub(super) fn into_json(self) -> Bytes {
        let rows = match self {
            Self::Reply(json) | Self::State(Some(Seen { json, .. })) => return json,
            Self::State(None) => return Bytes::from_static(b"null"),
            Self::Rows(rows) => rows,
        };
        let mut json = b"[".to_vec();
        for (place, Row { id, state, position }) in rows.into_iter().enumerate() {
            let (comma, id, position) = (if place > 0 { "," } else { "" }, Value::from(id), Value::from(position));
            json.extend_from_slice(format!(r#"{comma}{{"id":{id},"state":"#).as_bytes());
            json.extend_from_slice(&state.json);
            json.extend_from_slice(format!(r#","position":{position}}}"#).as_bytes());
        }
        json.push(b']');
        json.into()
    }
}

impl Seen {
    fn typed<E: Entity>(&self) -> Arc<E::State> {
        self.state.0.clone().downcast().expect("the registry has another type under this kind's name")
    }

    fn value(&self) -> Value {
        serde_json::from_slice(&self.json).unwrap_or_default()
    }
}

impl<'a> Context<'a> {
    /// The id of the entity's parent; `None` if its kind has none.
    pub fn parent(&self) -> Option<&'a str> {
        berth_types::index::parent(self.key.id()).filter(|_| self.key.has_parent())
    }

    /// The id of the family's root, which may be this entity.
    pub fn root(&self) -> &'a str {
        self.key.root().1
    }

    /// Runs a command of a relative now, and returns its reply. The changes of all entities are committed together. If the relative
    /// rejects its command, this call does not return, and the whole command is rejected with the same code.
    ///
    /// The receiver sees an ordinary [message](Message) from this entity: it may run an internal command, and no rule is checked.
    /// Of the message's options, only [`if_exists`](Message::if_exists) is allowed.
    ///
    /// Each call unwinds `decide`, which is then repeated with the reply. So hold no lock across it.
    ///
    /// # Panics
    ///
    /// If neither a node nor a [test](crate::testing) has called `decide`.
    pub fn run(&self, message: Message) -> Value {
        serde_json::from_slice(&run(message, false)).unwrap_or_default()
    }

    /// Like [`run`](Self::run), but a rejection is returned, and undoes only what this call has changed. That includes `not-found`,
    /// `id-retired`, and `invalid-message` for a body that the relative refuses. Panics, limits and cycles still fail the whole command.
    ///
    /// # Panics
    ///
    /// If neither a node nor a [test](crate::testing) has called `decide`.
    #[must_use = "the relative may have rejected its command"]
    pub fn try_run(&self, message: Message) -> Outcome {
        serde_json::from_slice(&run(message, true)).unwrap_or(Outcome::Accepted(Value::Null))
    }

    /// The state of a relative, with the changes of earlier calls of [`run`](Self::run). `None` if the family has no such
    /// entity. It repeats `decide` as `run` does, and no rule is checked.
    ///
    /// # Panics
    ///
    /// If neither a node nor a [test](crate::testing) has called `decide`, or the registry has another type under the kind's name.
    pub fn read<E: Entity>(&self, id: &str) -> Option<Arc<E::State>> {
        read(E::KIND, id, Seen::typed::<E>)
    }

    /// Like [`read`](Self::read), as JSON.
    pub fn read_json(&self, kind: &str, id: &str) -> Option<Value> {
        read(kind, id, Seen::value)
    }

    /// The family's entities of a kind that match a query. It sees them as [`read`](Self::read) does, and no other command of the
    /// family comes between it and this command's commit. It returns every match up to the query's limit, or the command fails.
    ///
    /// # Panics
    ///
    /// If neither a node nor a [test](crate::testing) has called `decide`, or the registry has another type under the kind's name.
    pub fn query<E: Entity>(&self, query: Query) -> Vec<Row<Arc<E::State>>> {
        rows(E::KIND, query, Seen::typed::<E>)
    }

    /// Like [`query`](Self::query), with the states as JSON.
    pub fn query_json(&self, kind: &str, query: Query) -> Vec<Row<Value>> {
        rows(kind, query, Seen::value)
    }
}

/// The error that replaces the result of the attempt that has just ended on this thread, even if the kind has caught the unwinding.
pub(crate) fn interruption(kind: &'static str) -> Option<Error> {
    let asking = ambient::current(|ambient| ambient.asking.take()).flatten()?;
    let message = match asking.end {
        Some(Ok(ask)) => return Some(Error::Asks(Box::new(Question { ask, waiting: None }))),
        Some(Err(message)) => message,
        None if asking.taken < asking.answers.len() => Asking::OTHER,
        None => return None,
    };
    Some(Error::Family { kind, message: message.to_owned() })
}

fn run(message: Message, is_tried: bool) -> Bytes {
    let is_plain = message.answer.is_none() && message.at.is_none() && message.tag.is_none() && message.is_checked;
    let body = message.body_json();
    let Message { kind, id, command, if_exists, .. } = message;
    let ask = Ask::Run(Run { kind, id, command, body, if_exists, is_tried });
    let mistake = "run returns the reply at once, so its message cannot have answer, tag, at or unchecked";
    match &answer(if is_plain { Ok(ask) } else { Err(mistake) }).found {
        Found::Reply(json) => json.clone(),
        _ => Bytes::new(),
    }
}

fn read<S>(kind: &str, id: &str, convert: fn(&Seen) -> S) -> Option<S> {
    match &answer(Ok(Ask::Read { kind: kind.to_owned(), id: id.to_owned() })).found {
        Found::State(seen) => seen.as_ref().map(convert),
        _ => None,
    }
}

fn rows<S>(kind: &str, query: Query, convert: fn(&Seen) -> S) -> Vec<Row<S>> {
    let converted =
        |row: &Row<Seen>| Row { id: row.id.clone(), state: convert(&row.state), position: row.position.clone() };
    match &answer(Ok(Ask::Query { kind: kind.to_owned(), query })).found {
        Found::Rows(rows) => rows.iter().map(converted).collect(),
        _ => Vec::new(),
    }
}

fn answer(ask: Result<Ask, &'static str>) -> Arc<Asked> {
    match ambient::current(|ambient| ambient.asking.get_or_insert_default().answer(ask)) {
        Some(Some(asked)) => asked,
        // Unlike a panic, this prints nothing.
        Some(None) => std::panic::resume_unwind(Box::new(UNANSWERED)),
        None => panic!("{UNANSWERED}"),
    }
}
