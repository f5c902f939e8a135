//! Results of calls, parsed from JSON.

use std::time::Duration;

use http::HeaderMap;
use http::header::ETAG;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::call::Answer;
use crate::error::Error;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Outcome {
    /// The entity's id, which is news after [`Client::create`](crate::Client::create).
    #[serde(default)]
    pub id: String,
    /// True if the wait of `until` has ended before the state met the conditions.
    #[serde(skip)]
    pub pending: bool,
    /// The entity's version after it.
    pub version: u64,
    /// Set after a restore or a recovery, which may give a version's number to other data. Send it with the version.
    #[serde(skip)]
    pub history: Option<String>,
    #[serde(default)]
    pub reply: Value,
    /// The entity's state, unless [`without_state`](crate::Execute::without_state) was asked for.
    pub state: Option<Value>,
    /// This is the stored outcome of an earlier request with the same key or sequence number: of this call or another.
    #[serde(skip)]
    pub replayed: bool,
    /// Empty if the command had only a sequence number.
    #[serde(skip)]
    pub idempotency_key: String,
}

/// What a deletion came to.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deleted {
    /// The entity's version after it, where the answer tells.
    pub version: Option<u64>,
    /// As in [`Outcome::history`].
    pub history: Option<String>,
    pub replayed: bool,
    pub idempotency_key: String,
}

/// An entity's state.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct State {
    /// True if the wait of `until` has ended before the state met the conditions. The state is null if there is none yet.
    #[serde(skip)]
    pub pending: bool,
    pub version: u64,
    /// Set after a restore or a recovery, which may give a version's number to other data. Send it with the version.
    #[serde(skip)]
    pub history: Option<String>,
    pub state: Value,
    /// Of a stale read: how far behind the answer may be, where that is known.
    #[serde(skip)]
    pub lag: Option<Duration>,
}

/// A page of an entity's history.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct History {
    pub events: Vec<Event>,
    /// What the next page comes after; none at the end of the history.
    pub next: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct Event {
    /// Its number: 1, 2, 3 … without a gap.
    pub version: u64,
    /// Set after a restore or a recovery, which may give a version's number to other data. Send it with the version.
    #[serde(skip)]
    pub history: Option<String>,
    #[serde(rename = "type")]
    pub event_type: String,
    /// RFC 3339, in UTC.
    pub time: String,
    /// The credential that caused it. This field and the next two need the role `audit`.
    pub principal: Option<String>,
    /// The message that caused it, such as `transfer/17@1.0`.
    pub causation: Option<String>,
    /// The span of its command, if that was recorded.
    pub traceparent: Option<String>,
    #[serde(default)]
    pub data: Value,
}

/// A page of the entities of a kind.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Listing {
    pub entities: Vec<Listed>,
    /// The cursor of the next page; none on the last one.
    pub next: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Listed {
    pub id: String,
    pub version: u64,
    /// As in [`State::history`](crate::State::history).
    pub history: Option<String>,
    /// The state at `version`, if [`with_states`](crate::List::with_states) was called.
    pub state: Option<Value>,
}

impl Outcome {
    /// The reply as a type of one's own.
    pub fn reply_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(&self.reply)
    }

    /// The state as a type of one's own. Where there is none, it is read as `null`.
    pub fn state_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(self.state.as_ref().unwrap_or(&Value::Null))
    }
}

impl State {
    /// The state as a type of one's own.
    pub fn state_as<T: DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        T::deserialize(&self.state)
    }
}

pub(crate) fn json<T: DeserializeOwned>(answer: &Answer) -> Result<T, Error> {
    serde_json::from_slice(&answer.body).map_err(|error| Error::Unexpected(error.to_string()))
}

pub(crate) fn outcome(answer: &Answer, key: &str) -> Result<Outcome, Error> {
    let outcome: Outcome = json(answer)?;
    Ok(Outcome {
        pending: answer.is_pending,
        replayed: is_replayed(&answer.headers),
        history: history_of_tag(&answer.headers),
        idempotency_key: key.to_owned(),
        ..outcome
    })
}

#[expect(clippy::unnecessary_wraps, reason = "both writes are read alike")]
pub(crate) fn deleted(answer: &Answer, key: &str) -> Result<Deleted, Error> {
    // The tag may continue with a dot and the history.
    let tag = answer.headers.get(ETAG).and_then(|tag| tag.to_str().ok()?.split(['"', '.']).nth(1)?.parse().ok());
    let history = history_of_tag(&answer.headers);
    Ok(Deleted { version: tag, history, replayed: is_replayed(&answer.headers), idempotency_key: key.to_owned() })
}

pub(crate) fn state(answer: &Answer) -> Result<State, Error> {
    let lag = answer.headers.get("berth-lag").and_then(|lag| lag.to_str().ok()?.parse().ok());
    let lag = lag.map(Duration::from_millis);
    let history = history_of_tag(&answer.headers);
    if answer.is_pending {
        let Outcome { version, state, .. } = json(answer)?;
        return Ok(State { pending: true, version, history, state: state.unwrap_or_default(), lag });
    }
    Ok(State { history, lag, ..json(answer)? })
}

pub(crate) fn history(answer: &Answer) -> Result<History, Error> {
    let mut page: History = json(answer)?;
    let name = answer.headers.get("berth-history").and_then(|name| name.to_str().ok());
    page.events.iter_mut().for_each(|event| event.history = name.map(str::to_owned));
    Ok(page)
}

/// Writes a version as tags and stream ids have it.
pub(crate) fn tag(version: u64, history: Option<&str>) -> Result<String, Error> {
    match history {
        None => Ok(version.to_string()),
        Some(name) if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric()) => {
            Ok(format!("{version}.{name}"))
        }
        Some(name) => Err(Error::Invalid(format!("{name:?} is not the name of a history"))),
    }
}

/// A proxy that compresses an answer may have added a suffix such as `-gzip`.
fn history_of_tag(headers: &HeaderMap) -> Option<String> {
    let (_, rest) = headers.get(ETAG)?.to_str().ok()?.split_once('.')?;
    rest.split(['"', '-']).next().map(str::to_owned)
}

fn is_replayed(headers: &HeaderMap) -> bool {
    headers.get("idempotency-replayed").is_some_and(|value| value == "true")
}
