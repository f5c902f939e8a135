//! Messages to other entities, and calls that are due later, as a kind writes them. The node delivers them.

use std::fmt;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::any_kind::{answering_command, name_and_body, read_reply};
use super::{AnyKind, Entity, Timestamp};

/// A command for another entity. It is committed together with the events of the [`Decision`](super::Decision) that sends it, and
/// has its effect once, whatever fails in between. Messages between two entities arrive in the order in which they were sent.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Message;
/// use berth_node::entity::kinds::{Account, account, transfer};
///
/// let open = Message::to::<Account>("alice", account::Command::Open)
///     .answer_with::<transfer::Transfer>(|outcome| transfer::Command::Deposited { outcome });
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    #[doc(hidden)]
    pub kind: String,
    #[doc(hidden)]
    pub id: String,
    #[doc(hidden)]
    pub command: String,
    #[doc(hidden)]
    pub body: Value,
    #[doc(hidden)]
    pub answer: Option<String>,
    #[doc(hidden)]
    pub at: Option<Timestamp>,
    #[doc(hidden)]
    pub if_exists: bool,
    #[doc(hidden)]
    pub tag: Option<Value>,
    pub(crate) is_checked: bool,
    /// True for [`Self::even_if_deleted`], and if a script has written `ifExists: false`.
    #[doc(hidden)]
    pub even_if_deleted: bool,
    /// Set if the sender's script knows that a library such as zod would refuse the body.
    pub(crate) refusal: Option<Box<str>>,
    pub(crate) body_json: Written,
    pub(crate) tag_json: Written,
}

/// The JSON of a value as a script wrote it, because a [`Value`] sorts its keys. It makes no difference to comparisons.
#[derive(Clone, Default, Eq)]
pub(crate) struct Written(Option<Box<str>>);

impl Written {
    pub(crate) fn new(json: Option<&str>) -> Self {
        Self(json.map(Box::from))
    }

    /// The JSON, or that of `value` if no script wrote it.
    pub(crate) fn or(&self, value: &Value) -> String {
        self.0.as_deref().map_or_else(|| value.to_string(), str::to_owned)
    }
}

impl PartialEq for Written {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for Written {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl Message {
    /// A command for the entity `id` of the kind `K`.
    ///
    /// # Panics
    ///
    /// If the command cannot be written as JSON.
    #[track_caller]
    pub fn to<K: AnyKind<Command: Serialize>>(id: impl Into<String>, command: K::Command) -> Self {
        let (name, body) = name_and_body(&command);
        Self::new(K::kind_name(), id, name, body)
    }

    /// Like [`Self::to`], with names and the body that a client would send. It is for kinds whose types this program lacks, such as
    /// those in TypeScript.
    pub fn new(kind: impl Into<String>, id: impl Into<String>, command: impl Into<String>, body: Value) -> Self {
        let (kind, id, command) = (kind.into(), id.into(), command.into());
        let (answer, at, tag, body_json, tag_json) = Default::default();
        Self {
            kind,
            id,
            command,
            body,
            answer,
            at,
            if_exists: false,
            tag,
            is_checked: true,
            even_if_deleted: false,
            refusal: None,
            body_json,
            tag_json,
        }
    }

    /// The body as it is sent.
    #[doc(hidden)]
    pub fn body_json(&self) -> String {
        self.body_json.or(&self.body)
    }

    /// The tag as it is sent.
    #[doc(hidden)]
    pub fn tag_json(&self) -> Option<String> {
        self.tag.as_ref().map(|tag| self.tag_json.or(tag))
    }

    /// Has an [internal](Entity::INTERNAL) command of the sender `E` called with the outcome, as in
    /// `answer_with::<Self>(|outcome| Command::Paid { outcome })`. The function is called at once with placeholders, only to learn the
    /// command's name.
    ///
    /// # Panics
    ///
    /// If the command depends on the outcome, is not internal, or has another field than `outcome`. Pass further values as the
    /// [`tag`](Self::tag).
    #[must_use]
    #[track_caller]
    pub fn answer_with<E: Entity<Command: Serialize>>(
        self,
        command: impl FnOnce(Outcome) -> E::Command + Clone,
    ) -> Self {
        let samples = [Outcome::Accepted(Value::Null), Outcome::Rejected(String::new())];
        let (name, fields) = answering_command::<E, _>(&command, "outcome", samples);
        assert!(
            fields == serde_json::json!({}),
            "the answer {name} must have the outcome in its only field, `outcome`; pass further values as the message's tag"
        );
        self.answer(name)
    }

    /// Like [`Self::answer_with`], with the command's name.
    #[must_use]
    pub fn answer(self, command: impl Into<String>) -> Self {
        Self { answer: Some(command.into()), ..self }
    }

    /// Attaches a value that comes back with the [answer](Self::answer), in [`Context::answer`](super::Context::answer). It tells
    /// answers apart when several messages are under way. It has at most 1 KiB of JSON, and the receiver does not see it.
    #[must_use]
    pub fn tag(self, value: impl Into<Value>) -> Self {
        Self { tag: Some(value.into()), tag_json: Written::default(), ..self }
    }

    /// Runs the command at this time, or as soon as possible if that is over.
    #[must_use]
    pub fn at(self, time: Timestamp) -> Self {
        Self { at: Some(time), ..self }
    }

    /// Runs the command only if the entity exists. The answer is otherwise a rejection, `not-found`.
    #[must_use]
    pub fn if_exists(self) -> Self {
        Self { if_exists: true, even_if_deleted: false, ..self }
    }

    /// Delivers the message even if its receiver is deleted or expires before it arrives, so that it may create the entity anew.
    /// Such a message is otherwise dropped.
    ///
    /// It also lets [`run`](crate::Context::run) reach a deleted relative, with a command that does nothing but
    /// [erase](crate::Decision::erase) it.
    #[must_use]
    pub fn even_if_deleted(self) -> Self {
        Self { if_exists: false, even_if_deleted: true, ..self }
    }

    /// Sends the message even if the receiver's kind refuses its body. Its [answer](Self::answer) is then the rejection
    /// `invalid-message`, and a message that asks for no answer is parked. Without this, the sender's own command is
    /// rejected. For a sender that serves many receivers, none of which may hold up the others.
    #[must_use]
    pub fn unchecked(self) -> Self {
        Self { is_checked: false, ..self }
    }

    /// True if a receiver that refuses the body answers with `invalid-message`, instead of parking the message.
    #[doc(hidden)]
    pub fn hears_if_invalid(&self) -> bool {
        !self.is_checked && self.answer.is_some()
    }
}

/// Result of a [`Message`], for the entity that asked for an [answer](Message::answer).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    /// The command was executed. This is its reply.
    Accepted(Value),
    /// It was refused, with this code: one of the receiver's own rejections, `not-found`, `too-large`, `invalid-message` if
    /// the receiver would have sent one or has refused an unchecked body, or `failed` for a message that was dropped, by an
    /// operator or because its receiver was removed while it was under way.
    Rejected(String),
}

impl Outcome {
    /// The reply of a receiver of the kind `K`, or the code of the rejection.
    ///
    /// # Panics
    ///
    /// If the reply has another type.
    #[track_caller]
    pub fn reply_of<K: AnyKind<Reply: DeserializeOwned>>(&self) -> Result<K::Reply, &str> {
        match self {
            Self::Accepted(reply) => Ok(read_reply::<K>(reply)),
            Self::Rejected(code) => Err(code),
        }
    }
}

/// The details of an answer besides its [`Outcome`]. See [`Context::answer`](super::Context::answer).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Answer {
    /// The message's [tag](Message::tag). It is `null` if the message had none, or if a restore has cleared it because one of the
    /// two entities was erased.
    pub tag: Value,
    /// The text of the receiver's rejection, for people. It is empty if the command was accepted.
    pub detail: String,
    pub(crate) tag_json: Written,
}

impl Answer {
    #[doc(hidden)]
    pub fn new(tag: Value, detail: String) -> Self {
        Self { tag, detail, tag_json: Written::default() }
    }

    /// Like [`Self::new`], from the tag as it was sent.
    #[doc(hidden)]
    pub fn of_json(tag: Option<&str>, detail: String) -> Self {
        let value = tag.and_then(|tag| serde_json::from_str(tag).ok());
        Self { tag_json: Written::new(tag.filter(|_| value.is_some())), tag: value.unwrap_or_default(), detail }
    }
}

/// When an entity is to be called if nothing happens before, and with what. See [`Entity::due`](super::Entity::due).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due<C> {
    pub(crate) at: Timestamp,
    pub(crate) command: C,
}

impl<C> Due<C> {
    pub fn at(time: Timestamp, command: C) -> Self {
        Self { at: time, command }
    }
}
