//! Walks over the members of JSON objects and arrays without building them, and finds the principals in a field of a state. Pure.

use std::borrow::Cow;
use std::fmt;

use serde::Deserializer;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Calls `visit` with the name and the value of each member of an object, or with `None` and each element of an array. Both are
/// JSON. Returns false if `json` is neither, or is malformed.
pub(super) fn each<'a>(json: &'a str, visit: impl FnMut(Option<&'a str>, &'a str)) -> bool {
    serde_json::Deserializer::from_str(json).deserialize_any(Each(visit)).is_ok()
}

/// The content of a JSON string; `None` for any other value.
pub(super) fn text(json: &str) -> Option<Cow<'_, str>> {
    let content = json.strip_prefix('"')?.strip_suffix('"')?;
    if content.contains('\\') { serde_json::from_str(json).ok().map(Cow::Owned) } else { Some(content.into()) }
}

/// True if the field at this dotted path is `principal`, or has it as an element or as a key.
pub(super) fn contain(state: &[u8], field: &str, principal: &str) -> bool {
    let mut is_found = false;
    principals(state, field, |found| is_found |= found == principal);
    is_found
}

/// All principals in the field at this dotted path.
pub fn all(state: &[u8], field: &str) -> Vec<String> {
    let mut all = Vec::new();
    principals(state, field, |found| all.push(found.into_owned()));
    all
}

/// The place of the field's value in the state.
pub(super) fn span(state: &[u8], field: &str) -> Option<std::ops::Range<usize>> {
    let value = value_at(state, field)?;
    let start = value.as_ptr().addr() - state.as_ptr().addr();
    Some(start..start + value.len())
}

fn value_at<'a>(state: &'a [u8], field: &str) -> Option<&'a str> {
    field.split('.').try_fold(std::str::from_utf8(state).ok()?, member)
}

fn principals<'a>(state: &'a [u8], field: &str, mut visit: impl FnMut(Cow<'a, str>)) {
    let Some(value) = value_at(state, field) else { return };
    match text(value) {
        Some(principal) => visit(principal),
        None => _ = each(value, |key, element| text(key.unwrap_or(element)).into_iter().for_each(&mut visit)),
    }
}

fn member<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    let mut found = None;
    let is_sound = each(object, |key, value| {
        if key.and_then(text).is_some_and(|key| key == name) {
            found = Some(value);
        }
    });
    found.filter(|_| is_sound)
}

struct Each<F>(F);

impl<'a, F: FnMut(Option<&'a str>, &'a str)> Visitor<'a> for Each<F> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some((key, value)) = members.next_entry::<&RawValue, &RawValue>()? {
            (self.0)(Some(key.get()), value.get());
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'a>>(mut self, mut elements: A) -> Result<(), A::Error> {
        while let Some(element) = elements.next_element::<&RawValue>()? {
            (self.0)(None, element.get());
        }
        Ok(())
    }
}
