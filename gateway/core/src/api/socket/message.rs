//! Parses the messages of a socket's client, and writes those of the gateway. Pure.

use std::time::Duration;

use berth_shared::ids::Version;
use bytes::{BufMut, Bytes, BytesMut};
use http::header::HeaderMap;
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::PATH;
use crate::api::answer::{put_number, put_text};
use crate::api::enclosed::{self, malformed};
use crate::api::problem;
use crate::api::watch::WatchedEntity;
use crate::operations::problem::Problem;

/// The client's number for a request, a watch or a join.
pub(super) type Id = u64;

/// The highest integer that JavaScript reads exactly.
const ID_MAX: Id = (1 << 53) - 1;

/// A message of the client.
#[derive(Debug)]
pub(super) enum Incoming<'a> {
    /// The token, if the client has one.
    Auth(Option<String>),
    Use(Features),
    Request(Id, Request<'a>),
    Watch(Id, Watch, Headers<'a>),
    Join(Id, Join),
    /// The whole value, which may be `null`.
    Presence(Id, &'a RawValue),
    /// The name and the data.
    Broadcast(Id, String, &'a RawValue),
    Cancel(Id),
    /// The client has handled everything before this mark.
    Read(u64),
    Ping,
}

/// The additions to the protocol that a client has chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is chosen by itself")]
pub(super) struct Features {
    pub(super) family: bool,
    pub(super) frames: bool,
    pub(super) patches: bool,
    pub(super) parts: bool,
    pub(super) state_patches: bool,
}

#[derive(Debug)]
pub(super) struct Request<'a> {
    pub(super) method: String,
    pub(super) path: String,
    pub(super) headers: Headers<'a>,
    /// JSON, or empty.
    pub(super) body: &'a str,
    /// True if the client had no answer to an earlier command of this queue yet.
    pub(super) is_behind: bool,
    /// The watches of queries whose results are to come with the answer.
    pub(super) settle: Vec<Id>,
}

/// Headers that are not parsed yet, because a mistake in them fails only their request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Headers<'a>(Option<&'a RawValue>);

#[derive(Debug)]
pub(super) enum Watch {
    Entity(WatchedEntity),
    /// The path of a query or of totals.
    Query(String),
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Join {
    pub(super) kind: String,
    pub(super) id: String,
    /// Tells the entries of one user apart.
    pub(super) key: String,
}

/// The members of all messages. [`Incoming::parse`] takes those of one, and none may be left.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Members<'a> {
    #[serde(borrow, deserialize_with = "even_null")]
    auth: Option<&'a RawValue>,
    #[serde(rename = "use")]
    features: Option<Vec<String>>,
    id: Option<Id>,
    method: Option<String>,
    path: Option<String>,
    #[serde(borrow)]
    headers: Option<&'a RawValue>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
    behind: Option<bool>,
    settle: Option<Vec<Id>>,
    watch: Option<WatchMembers>,
    join: Option<Join>,
    #[serde(borrow, deserialize_with = "even_null")]
    presence: Option<&'a RawValue>,
    broadcast: Option<String>,
    #[serde(borrow, deserialize_with = "even_null")]
    data: Option<&'a RawValue>,
    cancel: Option<bool>,
    read: Option<u64>,
    ping: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WatchMembers {
    kind: Option<String>,
    id: Option<String>,
    version: Option<Version>,
    path: Option<String>,
}

impl<'a> Incoming<'a> {
    pub(super) fn parse(text: &'a str) -> Result<Self, Problem> {
        // The parser would take an array for the members in their order.
        if !text.trim_start().starts_with('{') {
            return Err(Problem::invalid("a message must be a JSON object"));
        }
        let mut members: Members<'a> = serde_json::from_str(text).map_err(|error| malformed("a message", &error))?;
        let message = match members.id.take() {
            Some(id) if id > ID_MAX => return Err(Problem::invalid("an id must be below 2^53")),
            Some(id) => members.take_numbered(id)?,
            None => members.take_unnumbered()?,
        };
        match members.left() {
            Some(name) => Err(Problem::invalid(format!("{name} does not belong into this message"))),
            None => Ok(message),
        }
    }
}

impl<'a> Members<'a> {
    fn take_unnumbered(&mut self) -> Result<Incoming<'a>, Problem> {
        if let Some(token) = self.auth.take() {
            let invalid = |_| Problem::invalid("auth must be a token as a string, or null");
            return serde_json::from_str(token.get()).map(Incoming::Auth).map_err(invalid);
        }
        if let Some(names) = self.features.take() {
            return Features::named(&names).map(Incoming::Use);
        }
        if let Some(mark) = self.read.take() {
            return Ok(Incoming::Read(mark));
        }
        match self.ping.take() {
            Some(true) => Ok(Incoming::Ping),
            _ => Err(Problem::invalid("a message needs an id, unless it is auth, use, read or ping")),
        }
    }

    fn take_numbered(&mut self, id: Id) -> Result<Incoming<'a>, Problem> {
        if let Some(method) = self.method.take() {
            let request = Request {
                method,
                path: self.path.take().ok_or_else(|| Problem::invalid("a request needs a path"))?,
                headers: Headers(self.headers.take()),
                body: self.body.take().map_or("", RawValue::get),
                is_behind: self.behind.take().unwrap_or(false),
                settle: self.settle.take().unwrap_or_default(),
            };
            return Ok(Incoming::Request(id, request));
        }
        if let Some(watch) = self.watch.take() {
            return Ok(Incoming::Watch(id, watch.checked()?, Headers(self.headers.take())));
        }
        if let Some(join) = self.join.take() {
            return Ok(Incoming::Join(id, join));
        }
        if let Some(value) = self.presence.take() {
            return Ok(Incoming::Presence(id, value));
        }
        if let Some(name) = self.broadcast.take() {
            return Ok(Incoming::Broadcast(id, name, self.data.take().unwrap_or(RawValue::NULL)));
        }
        match self.cancel.take() {
            Some(true) => Ok(Incoming::Cancel(id)),
            _ => Err(Problem::invalid("a message with an id needs method, watch, join, presence, broadcast or cancel")),
        }
    }

    /// The name of a member that was not taken.
    fn left(&self) -> Option<&'static str> {
        let members = [
            ("auth", self.auth.is_some()),
            ("use", self.features.is_some()),
            ("method", self.method.is_some()),
            ("path", self.path.is_some()),
            ("headers", self.headers.is_some()),
            ("body", self.body.is_some()),
            ("behind", self.behind.is_some()),
            ("settle", self.settle.is_some()),
            ("watch", self.watch.is_some()),
            ("join", self.join.is_some()),
            ("presence", self.presence.is_some()),
            ("broadcast", self.broadcast.is_some()),
            ("data", self.data.is_some()),
            ("cancel", self.cancel.is_some()),
            ("read", self.read.is_some()),
            ("ping", self.ping.is_some()),
        ];
        members.into_iter().find_map(|(name, is_left)| is_left.then_some(name))
    }
}

impl Features {
    const OFFERED: &str = r#"["family","frames","patches","parts","state-patches"]"#;

    fn named(names: &[String]) -> Result<Self, Problem> {
        let mut features = Self::default();
        for name in names {
            *match name.as_str() {
                "family" => &mut features.family,
                "frames" => &mut features.frames,
                "patches" => &mut features.patches,
                "parts" => &mut features.parts,
                "state-patches" => &mut features.state_patches,
                _ => return Err(Problem::invalid(format!("use may name only the features {}", Self::OFFERED))),
            } = true;
        }
        Ok(features)
    }
}

impl WatchMembers {
    fn checked(self) -> Result<Watch, Problem> {
        match self {
            Self { kind: Some(kind), id: Some(id), version, path: None } => {
                Ok(Watch::Entity(WatchedEntity { kind, id, _version: version }))
            }
            Self { kind: None, id: None, version: None, path: Some(path) } => Ok(Watch::Query(path)),
            _ => Err(Problem::invalid("a watch needs either kind and id, or path")),
        }
    }
}

impl Headers<'_> {
    pub(super) fn parse(self) -> Result<HeaderMap, Problem> {
        enclosed::headers(self.0.map(RawValue::get), |name| {
            Problem::invalid(format!("a message must not set {name}, which belongs to its socket"))
        })
    }
}

/// Tells a member that is `null` from an absent one.
fn even_null<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Option<&'a RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Begins a message with its id. [`end`] completes it.
pub(super) fn begin(id: Id) -> BytesMut {
    let mut out = BytesMut::with_capacity(64);
    put_number(&mut out, "{\"id\":", id);
    out
}

pub(super) fn end(mut out: BytesMut) -> Bytes {
    out.put_u8(b'}');
    out.freeze()
}

/// `{"id",NAME}`, where the value of the member is JSON already.
pub(super) fn with_member(id: Id, name: &str, json: &[u8]) -> Bytes {
    let mut out = begin(id);
    out.reserve(name.len() + json.len() + 5);
    out.put_slice(b",\"");
    out.put_slice(name.as_bytes());
    out.put_slice(b"\":");
    out.put_slice(json);
    end(out)
}

/// `{"user","expiresIn"?,"features","keySeconds"?,"cookies"?}`
pub(super) fn user(name: &str, expires_in: Option<u64>, key_lifetime: Option<Duration>, reads_cookies: bool) -> Bytes {
    let mut out = BytesMut::from("{\"user\":\"");
    put_text(&mut out, name);
    out.put_u8(b'"');
    if let Some(seconds) = expires_in {
        put_number(&mut out, ",\"expiresIn\":", seconds);
    }
    out.put_slice(b",\"features\":");
    out.put_slice(Features::OFFERED.as_bytes());
    if let Some(lifetime) = key_lifetime {
        put_number(&mut out, ",\"keySeconds\":", lifetime.as_secs());
    }
    if reads_cookies {
        out.put_slice(b",\"cookies\":true");
    }
    end(out)
}

/// `{"problem"}`, which tells why the socket is closed.
pub(super) fn farewell(problem: Problem, trace_id: u128) -> Bytes {
    problem.log(trace_id);
    let mut out = BytesMut::from("{\"problem\":");
    out.put_slice(&problem::document(&problem.into_content(), PATH, trace_id));
    end(out)
}
