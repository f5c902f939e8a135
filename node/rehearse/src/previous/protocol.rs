//! The lines that two releases exchange. Any later release must understand any earlier one, so members are only added, and
//! readers ignore those that they do not know. `samples/` has a conversation of each version.
//!
//! The previous program begins with a [`Hello`], and then answers each [`Request`] with a [`Response`]. Each is one line of JSON.
//! Its own lines begin with [`MARK`], so that other output of the program does no harm.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::outline::Outline;

pub(crate) const VERSION: u32 = 1;
pub(crate) const MARK: &[u8] = b"berth-rehearse ";

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    /// The highest version that the program speaks. It speaks all earlier ones too.
    pub(crate) protocol: u32,
    pub(crate) kinds: BTreeMap<String, Outline>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Request<'a> {
    #[serde(borrow)]
    pub(crate) kind: Cow<'a, str>,
    #[serde(borrow)]
    pub(crate) histories: Vec<History<'a>>,
    /// Asks whether the kind can decode these.
    #[serde(borrow)]
    pub(crate) commands: Vec<Command<'a>>,
}

/// A history, or the next part of one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct History<'a> {
    #[serde(borrow)]
    pub(crate) events: Vec<Event<'a>>,
    /// True if the next history continues this one. It may be in the next request.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) more: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) deleted: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Event<'a> {
    #[serde(rename = "type", borrow)]
    pub(crate) name: Cow<'a, str>,
    #[serde(borrow)]
    pub(crate) data: &'a RawValue,
    /// Only of a summary.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub(crate) metadata: Option<&'a RawValue>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Command<'a> {
    #[serde(borrow)]
    pub(crate) name: Cow<'a, str>,
    #[serde(borrow)]
    pub(crate) body: &'a RawValue,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Response {
    /// One for each history that has ended; `null` if the kind has failed.
    pub(crate) entities: Vec<Option<Entity>>,
    /// One for each command.
    pub(crate) decoded: Vec<bool>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Entity {
    pub(crate) state: Box<RawValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) due_micros: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) expiry_micros: Option<u64>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_guarded: bool,
}

pub(crate) fn write_line(mut out: impl Write, mark: &[u8], message: &impl Serialize) -> io::Result<()> {
    let mut line = mark.to_vec();
    serde_json::to_writer(&mut line, message)?;
    // Raw JSON may have line ends between its tokens.
    line.iter_mut().filter(|byte| **byte == b'\n').for_each(|byte| *byte = b' ');
    line.push(b'\n');
    out.write_all(&line).and_then(|()| out.flush())
}

/// The JSON of a line of the previous program. Its other output may lack a line end, so the mark need not be first.
pub(crate) fn marked(line: &[u8]) -> Option<&[u8]> {
    line.windows(MARK.len()).position(|window| window == MARK).map(|place| &line[place + MARK.len()..])
}

/// Stored bytes as raw JSON. No kind can read those that are none, nor `null` in their place.
pub(crate) fn raw(json: &[u8]) -> &RawValue {
    serde_json::from_slice(json).unwrap_or(RawValue::NULL)
}
