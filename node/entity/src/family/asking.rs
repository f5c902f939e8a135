//! `run` and `read` as a decision sees them. A script waits in its engine for the answer. A kind in Rust never waits: a call without
//! an answer ends the attempt, and the [driver](super::driver) repeats the decision with one more answer.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;

use crate::ambient;
use crate::erased::{Error, State};
use crate::script::Waiting;
use crate::{Context, Entity, Message};

/// The text of the failure where no driver can repeat the decision.
const UNANSWERED: &str = "run and read work only while a node or a test runs decide, and not in a replicated kind";

/// A call of `run` or `read` that needs an answer.
#[derive(Debug)]
pub struct Question {
    pub(crate) ask: Ask,
    /// Set for a script, whose decision ends if this is dropped.
    pub(crate) waiting: Option<Waiting>,
}

/// One call of `run` or `read`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ask {
    pub(crate) kind: String,
    pub(crate) id: String,
    /// `None` for `read`.
    pub(crate) run: Option<Run>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Run {
    pub(crate) command: String,
    /// JSON.
    pub(crate) body: String,
    pub(crate) if_exists: bool,
}

/// A call with its answer.
#[derive(Clone, Debug)]
pub(crate) struct Asked {
    pub(crate) ask: Ask,
    /// The reply, or the state. It is `null` for an entity that does not exist.
    pub(crate) json: Bytes,
    pub(crate) state: Option<State>,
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

impl Context<'_> {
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
        let is_plain = message.answer.is_none() && message.at.is_none() && message.tag.is_none() && message.is_checked;
        let run = Run { body: message.body_json(), command: message.command, if_exists: message.if_exists };
        let ask = Ask { kind: message.kind, id: message.id, run: Some(run) };
        let mistake = "run returns the reply at once, so its message cannot have answer, tag, at or unchecked";
        serde_json::from_slice(&answer(if is_plain { Ok(ask) } else { Err(mistake) }).json).unwrap_or_default()
    }

    /// The state of a relative, with the changes of earlier calls of [`run`](Self::run). `None` if the family has no such
    /// entity. It repeats
    /// `decide` as `run` does, and no rule is checked.
    ///
    /// # Panics
    ///
    /// If neither a node nor a [test](crate::testing) has called `decide`, or the registry has another type under the kind's name.
    pub fn read<E: Entity>(&self, id: &str) -> Option<Arc<E::State>> {
        let state = read(E::KIND, id).state.clone()?;
        Some(state.0.downcast().expect("the registry has another type under this kind's name"))
    }

    /// Like [`read`](Self::read), as JSON.
    pub fn read_json(&self, kind: &str, id: &str) -> Option<Value> {
        let asked = read(kind, id);
        asked.state.as_ref().and_then(|_| serde_json::from_slice(&asked.json).ok())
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

fn read(kind: &str, id: &str) -> Arc<Asked> {
    answer(Ok(Ask { kind: kind.to_owned(), id: id.to_owned(), run: None }))
}

fn answer(ask: Result<Ask, &'static str>) -> Arc<Asked> {
    match ambient::current(|ambient| ambient.asking.get_or_insert_default().answer(ask)) {
        Some(Some(asked)) => asked,
        // Unlike a panic, this prints nothing.
        Some(None) => std::panic::resume_unwind(Box::new(UNANSWERED)),
        None => panic!("{UNANSWERED}"),
    }
}
