//! The end of a call as a node writes it, and its adaptation to the command that gets it. The text of a response stays as it came
//! until then, so that neither the order of its members nor a digit is lost. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::members::Members;
use super::{RESPONSE_BYTES_MAX, RESULT};
use crate::erased::{Command, CommandError, Kind};
use crate::{DEPTH_MAX, json};

/// The members of results that release 0.2.0 did not have. Its schemas refuse them.
const NEWER_MEMBERS: [&str; 5] = ["headers", "base64", "repeated", "lastBody", "lastHeaders"];
/// Limit on a body in the result. Escapes make control characters six times as long.
const WRITTEN_BYTES_MAX: usize = 2 * RESPONSE_BYTES_MAX;
/// 2⁵³ − 1. Beyond it, JavaScript rounds integers.
const SAFE_MAX: f64 = 9_007_199_254_740_991.0;
/// Limit on the levels of a body. It leaves room for the command, the event or the state around it.
const BODY_DEPTH_MAX: usize = DEPTH_MAX - 16;

/// The body of a response, without its content coding and charset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// It is declared as JSON, or not declared at all.
    Json(String),
    /// It is declared as something else. Many servers declare JSON wrongly, so an object or an array is still read as such.
    Text(String),
    Binary(Vec<u8>),
    /// It has more than [`RESPONSE_BYTES_MAX`].
    TooLarge,
}

/// A response, as far as a kind may see it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Received {
    pub status: u16,
    body: Option<Box<RawValue>>,
    too_large: bool,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    repeated: bool,
}

/// Has the JSON of a [`CallResult`](super::CallResult).
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase")]
pub enum Ending {
    Response(Received),
    Unsent,
    Unknown {
        last_status: Option<u16>,
        #[serde(skip_serializing_if = "Option::is_none")]
        last_body: Option<Box<RawValue>>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        last_headers: BTreeMap<String, String>,
    },
}

impl Received {
    pub fn new(status: u16, headers: BTreeMap<String, String>, content: Content) -> Self {
        let (body, base64) = match &content {
            Content::Json(text) => (as_json(text).or_else(|| as_string(text)), None),
            Content::Text(text) => {
                let is_structured = text.trim_start().starts_with(['{', '[']);
                (is_structured.then(|| as_json(text)).flatten().or_else(|| as_string(text)), None)
            }
            Content::Binary(bytes) => (as_string(&String::from_utf8_lossy(bytes)), Some(STANDARD.encode(bytes))),
            Content::TooLarge => (None, None),
        };
        let room = WRITTEN_BYTES_MAX.saturating_sub(base64.as_ref().map_or(0, String::len));
        let too_large = content == Content::TooLarge || body.as_ref().is_some_and(|body| body.get().len() > room);
        Self { status, body: body.filter(|_| !too_large), too_large, headers, base64, repeated: false }
    }

    /// The beginning of the body as JSON on one line, for operators. `None` if there is no body to show.
    pub fn excerpt(&self) -> Option<String> {
        const CHARACTERS_MAX: usize = 300;
        let body = self.body.as_ref().map(|body| body.get()).filter(|body| *body != "\"\"" && self.base64.is_none())?;
        let words = body.split(|one: char| one.is_whitespace() || one.is_control()).filter(|word| !word.is_empty());
        let mut characters = words.flat_map(|word| [' '].into_iter().chain(word.chars())).skip(1);
        let excerpt: String = characters.by_ref().take(CHARACTERS_MAX).collect();
        Some(if characters.next().is_some() { excerpt + "…" } else { excerpt })
    }

    /// Leaves out the body, and then the headers, until no more than `bytes_max` are left.
    #[must_use]
    pub fn shortened(mut self, bytes_max: usize) -> Self {
        self.headers.retain(|_, value| value.len() <= bytes_max);
        let headers: usize = self.headers.values().map(String::len).sum();
        if headers > bytes_max {
            self.headers.clear();
        }
        Self { body: self.body.filter(|body| headers + body.get().len() <= bytes_max), base64: None, ..self }
    }
}

impl Ending {
    /// `repeated` is true if an earlier attempt may have arrived.
    pub fn response(received: Received, repeated: bool) -> Self {
        Self::Response(Received { repeated, ..received })
    }

    pub fn unknown(last: Option<Received>) -> Self {
        let (last_status, last_body, last_headers) =
            last.map_or_default(|last| (Some(last.status), last.body, last.headers));
        Self::Unknown { last_status, last_body, last_headers }
    }
}

/// Decodes an answering command. A number that the kind would round, or could not store, becomes a string, and the newer members that its schema
/// refuses are left out.
pub fn decode_result(kind: &dyn Kind, command: &str, body: &str) -> Result<Command, CommandError> {
    let decode = |body: &str| match kind.script() {
        Some(_) => kind.decode(command, body.as_bytes()),
        // A kind in Rust may refuse numbers that a double does not keep, but must get its result.
        None => {
            let parsed = serde_json::from_str::<Value>(body).map(|value| value.to_string());
            kind.decode(command, parsed.as_deref().unwrap_or(body).as_bytes())
        }
    };
    let Some(parts) = Parts::read(body, kind.script().is_some()) else { return decode(body) };
    let newer: Vec<&str> = NEWER_MEMBERS.into_iter().filter(|name| parts.members.has(name)).collect();
    let mut decoded = decode(&parts.write(&[]));
    // Each bit says that one member is left out. A result has at most three of them.
    for choice in 1..1_usize << newer.len() {
        if decoded.is_ok() {
            break;
        }
        let chosen = newer.iter().enumerate().filter(|(place, _)| (choice >> place) & 1 == 1);
        decoded = decode(&parts.write(&chosen.map(|(_, name)| *name).collect::<Vec<_>>()));
    }
    decoded
}

/// The body of an answering command, taken apart.
struct Parts {
    fields: Members,
    /// `response` or `unknown`.
    variant: String,
    members: Members,
}

impl Parts {
    /// `None` for `"unsent"`.
    fn read(body: &str, is_for_script: bool) -> Option<Self> {
        let mut fields: Members = serde_json::from_str(body).ok()?;
        let (_, result) = fields.0.remove(fields.0.iter().position(|(name, _)| name == RESULT)?);
        let is_kept = |number: &str| match is_for_script {
            true => number.parse::<f64>().is_ok_and(|number| number.abs() <= SAFE_MAX),
            false => number.contains(['.', 'e', 'E']) || number.parse::<i64>().is_ok() || number.parse::<u64>().is_ok(),
        };
        let result = json::with_numbers(result.get(), |number| (!is_kept(number)).then(|| format!("\"{number}\"")))
            .map_or(Cow::Borrowed(result.get()), Cow::Owned);
        let (variant, members) = serde_json::from_str::<BTreeMap<String, Members>>(&result).ok()?.pop_first()?;
        Some(Self { fields, variant, members })
    }

    fn write(&self, left_out: &[&str]) -> String {
        let member = |(name, value): &(String, Box<RawValue>)| format!("{}:{value}", Value::from(name.as_str()));
        let kept: Vec<_> = self.members.0.iter().filter(|(name, _)| !left_out.contains(&&**name)).map(member).collect();
        let result = format!(r#""{RESULT}":{{{}:{{{}}}}}"#, Value::from(self.variant.as_str()), kept.join(","));
        format!("{{{}}}", self.fields.0.iter().map(member).chain([result]).collect::<Vec<_>>().join(","))
    }
}

/// `None` unless the text is JSON that a kind can get and store. Half of a surrogate pair becomes U+FFFD, and a number beyond the
/// range of doubles becomes a string.
fn as_json(text: &str) -> Option<Box<RawValue>> {
    // This checks only the grammar, which allows both.
    let text = json::with_whole_characters(serde_json::from_str::<&RawValue>(text).ok()?.get());
    let quote = |number: &str| serde_json::from_str::<f64>(number).is_err().then(|| format!("\"{number}\""));
    let text = &json::with_numbers(&text, quote).unwrap_or(text);
    let fits = !json::is_deeper_than(BODY_DEPTH_MAX, text.as_bytes())
        && !json::has_reserved_key(text)
        && serde_json::from_str::<Value>(text).is_ok();
    fits.then(|| serde_json::from_str(text).ok())?
}

fn as_string(text: &str) -> Option<Box<RawValue>> {
    (!text.is_empty()).then(|| to_raw_value(text).ok())?
}
