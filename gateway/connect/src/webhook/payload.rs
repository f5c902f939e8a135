//! Reads the body of an incoming webhook, which is JSON or a form, and finds its fields. Pure.

use std::collections::{BTreeMap, BTreeSet};

use http::header::CONTENT_TYPE;
use http::request::Parts;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

use crate::driver::Json;

/// Bounds the work for a request that nobody has signed.
const FORM_FIELDS_MAX: usize = 1000;

pub(super) struct Payload<'a> {
    pub head: &'a Parts,
    pub body: &'a [u8],
    /// The distinct values of each name, if the body is a form.
    pub form: Option<BTreeMap<String, BTreeSet<String>>>,
    /// The part of the body that becomes the record.
    pub record: Json,
}

/// A JSON Pointer (RFC 6901).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Pointer(String);

impl<'a> Payload<'a> {
    pub(super) fn read(head: &'a Parts, body: &'a [u8], record: &Pointer) -> Result<Self, String> {
        let media = head.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
        // Tools such as curl call every body a form, unless they are told otherwise.
        let is_form = media.to_ascii_lowercase().starts_with("application/x-www-form-urlencoded")
            && !matches!(body.trim_ascii_start().first(), Some(b'{' | b'['));
        let form = is_form.then(|| read_form(body)).transpose()?;
        let whole: Result<Json, _> = match &form {
            Some(form) => to_raw_value(&form.iter().map(form_member).collect::<BTreeMap<_, _>>()),
            None => serde_json::from_slice(body),
        };
        let whole = whole.map_err(|error| format!("the body is neither a form nor JSON: {error}"))?;
        let found = record.find(&whole)?.ok_or_else(|| format!("the body has nothing at {record}"))?;
        Ok(Self { head, body, form, record: found.to_owned() })
    }

    /// A field of the record: a text without its quotes, and any other value as it was written. Null counts as missing.
    pub(super) fn field(&self, pointer: &Pointer) -> Result<Option<String>, String> {
        let found = pointer.find(&self.record)?.map(RawValue::get);
        Ok(found.and_then(|json| serde_json::from_str(json).unwrap_or_else(|_| Some(json.to_owned()))))
    }
}

impl Pointer {
    /// Refuses to pick one of several items, because the others would be lost, or pass without a signature.
    fn find<'a>(&self, mut value: &'a RawValue) -> Result<Option<&'a RawValue>, String> {
        for token in self.0.split('/').skip(1) {
            let inner = if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(value.get()) {
                if items.len() > 1 {
                    return Err(format!("{self} leads through a list of {} items; send one per request", items.len()));
                }
                items.first().copied().filter(|_| token == "0")
            } else {
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(value.get()).unwrap_or_default();
                members.get(&token.replace("~1", "/").replace("~0", "~")).copied()
            };
            let Some(inner) = inner else { return Ok(None) };
            value = inner;
        }
        Ok(Some(value))
    }
}

impl TryFrom<String> for Pointer {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        if text.starts_with('/') { Ok(Self(text)) } else { Err("must be a JSON Pointer, such as /amount/value") }
    }
}

impl std::fmt::Display for Pointer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

fn read_form(body: &[u8]) -> Result<BTreeMap<String, BTreeSet<String>>, String> {
    let mut form = BTreeMap::<_, BTreeSet<_>>::new();
    for (index, (name, value)) in url::form_urlencoded::parse(body).into_owned().enumerate() {
        if index == FORM_FIELDS_MAX {
            return Err(format!("the form has more than {FORM_FIELDS_MAX} fields"));
        }
        form.entry(name).or_default().insert(value);
    }
    Ok(form)
}

fn form_member<'a>((name, values): (&'a String, &BTreeSet<String>)) -> (&'a String, Value) {
    (name, if values.len() == 1 { json!(values.first()) } else { json!(values) })
}
