//! `run`, `try_run`, `read` and `query` as a decision sees them. A script waits in its engine for the answer. For a kind in Rust, the
//! [driver](super::driver) answers from within the call, so that `decide` runs once from its beginning to its end.
//!
//! Most decisions make no call, so an executor first tries each without a driver. A call then unwinds that attempt, which is
//! discarded. The driver's attempt may therefore ask for other things, or in another order, as the loop over a hash map does.

use std::sync::Arc;

use bytes::Bytes;
use scoped_tls_hkt::scoped_thread_local;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Query, Row};
use crate::ambient;
use crate::any_kind::read_reply;
use crate::erased::{Error, State};
use crate::script::Waiting;
use crate::{Context, Entity, Message, Outcome};

/// The text of the failure where no driver can answer.
const UNANSWERED: &str =
    "run, read and query work only while a node or a test runs decide, and not in a replicated kind";

// Answers the calls of the decision that runs on this thread. It is unset while it answers, and returns `None` to end the decision.
scoped_thread_local!(static mut DRIVER: for<'a> &'a mut (dyn FnMut(&Ask) -> Option<Found> + 'a));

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
    /// True if an erasing command may run on a deleted relative.
    pub(crate) even_if_deleted: bool,
    /// True for `try_run`.
    pub(crate) is_tried: bool,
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

/// The reason why an attempt is over, although the driver has not ended it.
#[derive(Clone, Debug)]
pub(crate) enum Interruption {
    /// There is no driver to answer this call.
    Unanswered(Ask),
    Mistake(&'static str),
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
    /// Of the message's options, only [`if_exists`](Message::if_exists) and [`even_if_deleted`](Message::even_if_deleted) are
    /// allowed.
    ///
    /// The call may unwind `decide`, which then begins again. So hold no lock across it.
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

    /// Like [`run`](Self::run), with the command and the reply as the types of the kind `E`.
    pub fn run_on<E>(&self, id: impl Into<String>, command: E::Command) -> E::Reply
    where
        E: Entity<Command: Serialize, Reply: DeserializeOwned>,
    {
        read_reply::<E>(&self.run(Message::to::<E>(id, command)))
    }

    /// Like [`try_run`](Self::try_run), with the types of the kind `E`. The error is the code of the rejection.
    pub fn try_run_on<E>(&self, id: impl Into<String>, command: E::Command) -> Result<E::Reply, String>
    where
        E: Entity<Command: Serialize, Reply: DeserializeOwned>,
    {
        self.try_run(Message::to::<E>(id, command)).reply_of::<E>().map_err(str::to_owned)
    }

    /// The state of a relative, with the changes of earlier calls of [`run`](Self::run). `None` if the family has no such
    /// entity. It may unwind `decide` as `run` does, and no rule is checked.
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
    Some(match *ambient::current(|ambient| ambient.interruption.take()).flatten()? {
        Interruption::Unanswered(ask) => Error::Asks(Box::new(Question { ask, waiting: None })),
        Interruption::Mistake(message) => Error::Family { kind, message: message.to_owned() },
    })
}

/// Runs a decision in Rust, and has `driver` answer its calls.
pub(super) fn answering<T>(driver: &mut dyn FnMut(&Ask) -> Option<Found>, decide: impl FnOnce() -> T) -> T {
    DRIVER.set(driver, decide)
}

fn run(message: Message, is_tried: bool) -> Bytes {
    let is_plain = message.answer.is_none() && message.at.is_none() && message.tag.is_none() && message.is_checked;
    let body = message.body_json();
    let Message { kind, id, command, if_exists, even_if_deleted, .. } = message;
    let ask = Ask::Run(Run { kind, id, command, body, if_exists, even_if_deleted, is_tried });
    let mistake = "run returns the reply at once, so its message cannot have answer, tag, at or unchecked";
    match answer(if is_plain { Ok(ask) } else { Err(mistake) }) {
        Found::Reply(json) => json,
        _ => Bytes::new(),
    }
}

fn read<S>(kind: &str, id: &str, convert: fn(&Seen) -> S) -> Option<S> {
    match answer(Ok(Ask::Read { kind: kind.to_owned(), id: id.to_owned() })) {
        Found::State(seen) => seen.as_ref().map(convert),
        _ => None,
    }
}

fn rows<S>(kind: &str, query: Query, convert: fn(&Seen) -> S) -> Vec<Row<S>> {
    let converted = |Row { id, state, position }| Row { id, state: convert(&state), position };
    match answer(Ok(Ask::Query { kind: kind.to_owned(), query })) {
        Found::Rows(rows) => rows.into_iter().map(converted).collect(),
        _ => Vec::new(),
    }
}

fn answer(ask: Result<Ask, &'static str>) -> Found {
    let Some(is_over) = ambient::current(|ambient| ambient.interruption.is_some()) else { panic!("{UNANSWERED}") };
    let found = match ask {
        _ if is_over => None,
        Ok(ask) if DRIVER.is_set() => {
            let _in_node = crate::slots::leave_kind();
            DRIVER.with(|driver| driver(&ask))
        }
        ask => {
            let interruption = ask.map_or_else(Interruption::Mistake, Interruption::Unanswered);
            ambient::current(|ambient| ambient.interruption = Some(Box::new(interruption)));
            None
        }
    };
    // Without unwinding, the process ends here, and only a panic says why.
    assert!(found.is_some() || cfg!(panic = "unwind"), "run, read and query need panic = \"unwind\"");
    // Unlike a panic, this prints nothing.
    found.unwrap_or_else(|| std::panic::resume_unwind(Box::new(UNANSWERED)))
}
