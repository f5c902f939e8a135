//! What the Kafka and NATS drivers share: the form of an address, the record that a message becomes, and the care of positions.
//!
//! Both sources read a partition strictly in order, from a position before which every record is done. So whichever process sends
//! an entity's record has seen all its earlier records take effect, and a frozen process that returns can only repeat. Neither
//! source uses the broker's redelivery of single messages: a redelivered record would arrive after a higher sequence number, be
//! taken for a repetition, and be lost.

mod bookmark;
mod ledger;

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
#[cfg(feature = "nats")]
pub(crate) use bookmark::Owned;
pub(crate) use bookmark::{Bookmark, Bookmarks, Ordered, Start, StartPosition};
pub(crate) use ledger::Ledger;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::driver::{Context, Error, Invalid, Json, Page, Record, SecretRef, Sequence, Unreadable};

/// How often an idle sink looks for the last record that it has written.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The addresses of servers, separated by commas: in the file itself, or kept like a secret.
#[derive(Clone, Debug)]
pub(crate) enum Addresses {
    Plain(String),
    Kept(SecretRef),
}

/// A message, as a source has read it.
pub(crate) struct Incoming<'a> {
    pub(crate) envelope: Envelope<'a>,
    /// Empty for a message without a value, such as a tombstone.
    pub(crate) payload: &'a [u8],
    pub(crate) key: String,
    pub(crate) position: String,
    pub(crate) sequence: Sequence,
    /// Why the message is unreadable, whatever its payload is.
    pub(crate) flaw: Option<String>,
}

/// The fields of a record beside `data`.
#[derive(Serialize)]
pub(crate) struct Envelope<'a> {
    #[serde(flatten)]
    pub(crate) place: Place<'a>,
    pub(crate) time: Option<String>,
    /// Of a repeated header, the last value.
    pub(crate) headers: BTreeMap<String, String>,
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Place<'a> {
    #[cfg(feature = "kafka")]
    Kafka { topic: &'a str, partition: i32, offset: i64, key: Option<&'a str> },
    #[cfg(feature = "nats")]
    Nats { subject: &'a str, sequence: u64 },
}

impl Addresses {
    pub(crate) fn read(&self, key: &str, context: &Context) -> Result<Vec<String>, Invalid> {
        let text = match self {
            Self::Plain(text) => text.clone(),
            Self::Kept(secret) => secret.read(key, &context.environment)?.expose().to_owned(),
        };
        let found: Vec<String> =
            text.split(',').map(str::trim).filter(|one| !one.is_empty()).map(str::to_owned).collect();
        if found.is_empty() { Err(Invalid::new(key, "name at least one server")) } else { Ok(found) }
    }
}

impl<'de> Deserialize<'de> for Addresses {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(deserializer)?;
        match (SecretRef::deserialize(&value), value) {
            (Ok(secret), _) => Ok(Self::Kept(secret)),
            (Err(_), Value::String(text)) if !text.contains('@') => Ok(Self::Plain(text)),
            _ => Err(serde::de::Error::custom(
                "give addresses without credentials and separated by commas, the name of an environment variable in capitals, \
                 or { file = \"PATH\" }",
            )),
        }
    }
}

impl Incoming<'_> {
    /// Adds the message to the page's records, or to the unreadable ones if it has a flaw or is not JSON.
    pub(crate) fn add_to(self, page: &mut Page) {
        let envelope = encode(&self.envelope);
        let whole = |data: &str| format!("{},\"data\":{data}}}", &envelope[..envelope.len() - 1]);
        // A dead letter has the text of the whole record, so that a replay works once its data is repaired. The prefixes keep it
        // from being JSON before that.
        let unreadable = |data: String, cause: String| (string(&whole(&data)), Some(cause));
        let (value, cause) = match std::str::from_utf8(self.payload) {
            Ok(text) => {
                let json = if text.is_empty() { "null" } else { text.trim_start_matches('\u{feff}') };
                match serde_json::from_str::<&RawValue>(json).and_then(|data| RawValue::from_string(whole(data.get())))
                {
                    Ok(value) if self.flaw.is_some() => (string(value.get()), self.flaw),
                    Ok(value) => (value, None),
                    Err(error) => unreadable(format!("text:{text}"), format!("the message is not JSON: {error}")),
                }
            }
            Err(_) => {
                unreadable(format!("base64:{}", STANDARD.encode(self.payload)), "the message is not UTF-8".to_owned())
            }
        };
        let mut record = Record::new(value, self.key, self.position);
        record.sequence = Some(self.sequence);
        record.set_trace(|name| self.envelope.headers.get(name).map(String::as_str));
        match cause {
            None => page.records.push(record),
            Some(cause) => page.unreadable.push(Unreadable { record, cause }),
        }
    }
}

/// Stops a partition whose records are gone, until an operator lets it continue at `resume`.
pub(crate) fn gap(cause: String, resume: &impl Serialize) -> Error {
    Error::Gap { cause, resume: Some(encode(resume)) }
}

/// Stops a partition whose sink no longer has what the flow wrote.
pub(crate) fn sink_gap(cause: &str, flow: &str) -> Error {
    let cause =
        format!("{cause}. `berth-connect reset {flow}` writes all records again, and `resume` only the new ones");
    Error::Gap { cause, resume: Some(String::new()) }
}

/// The bytes as they are if they are UTF-8, and otherwise in a form that keeps different ones apart.
pub(crate) fn text(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| format!("base64:{}", STANDARD.encode(bytes)), str::to_owned)
}

pub(crate) fn decode<T: DeserializeOwned>(position: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(position).map_err(|error| Error::Fatal(format!("the stored position is damaged: {error}")))
}

pub(crate) fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("positions and envelopes consist of numbers and strings")
}

fn string(text: &str) -> Json {
    to_raw_value(text).expect("a string is valid JSON")
}

#[cfg(all(test, feature = "nats"))]
mod tests {
    use super::*;

    fn page_of(payload: &[u8]) -> Page {
        let envelope =
            Envelope { place: Place::Nats { subject: "a", sequence: 7 }, time: None, headers: BTreeMap::new() };
        let sequence = Sequence { sender: "s".into(), number: 7 };
        let mut page = Page::default();
        Incoming { envelope, payload, key: "a".into(), position: "7".into(), sequence, flaw: None }.add_to(&mut page);
        page
    }

    #[test]
    fn payloads_keep_every_digit() {
        let page = page_of(b"{\"n\":123456789012345678901234567890.10}");
        let expected =
            r#"{"subject":"a","sequence":7,"time":null,"headers":{},"data":{"n":123456789012345678901234567890.10}}"#;
        assert_eq!(page.records[0].value.get(), expected);
        assert!(page_of(b"").records[0].value.get().ends_with(r#""data":null}"#));
    }

    #[test]
    fn other_payloads_are_kept_as_unreadable() {
        for (payload, kept) in [(&b"1, \"subject\": 2"[..], r#"text:1, "subject": 2"#), (&[0xff, 0], "base64:/wA=")] {
            let page = page_of(payload);
            assert!(page.records.is_empty());
            let text: String = serde_json::from_str(page.unreadable[0].record.value.get()).unwrap();
            assert!(serde_json::from_str::<Value>(&text).is_err());
            assert_eq!(text.replace(kept, "5"), page_of(b"5").records[0].value.get());
        }
    }

    #[test]
    fn credentials_in_an_address_are_refused_unquoted() {
        let refused = Addresses::deserialize(Value::from("nats://shop:hunter2@broker")).unwrap_err().to_string();
        assert!(refused.contains("without credentials") && !refused.contains("hunter2"));
    }
}
