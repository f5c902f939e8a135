//! Prepares the unique values of an entity that returns from a deletion. Others may have taken them meanwhile, so each goes back into
//! the field from which it is claimed. Pure.
//!
//! It edits the JSON as text, because scripts can see the order of members.

use std::fmt;

use serde::de::{self, MapAccess};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use serde_json::value::RawValue;

use berth_types::field_path::FieldPath;

use crate::erased::{Error, Kind, State};

/// The members of an object in their order, each with its JSON.
#[derive(Default)]
struct Members(Vec<(String, String)>);

/// Moves the values of these unique fields into the fields from which they are claimed, and gives the unique fields their initial
/// values. A field that the kind does not declare as unique is left alone.
pub fn reclaim(kind: &dyn Kind, state: State, fields: &[String]) -> Result<State, Error> {
    if fields.is_empty() {
        return Ok(state);
    }
    let text = |state: &State| kind.state_json(state).map(|json| String::from_utf8_lossy(&json).into_owned());
    let (mut json, initial) = (text(&state)?, text(&kind.initial())?);

    for unique in kind.unique().iter().filter(|unique| fields.iter().any(|field| field == unique.field)) {
        let paths = [unique.field, unique.claimed_from].map(FieldPath::literal);
        let [held, wanted] = paths.each_ref().map(|path| path.names().collect::<Vec<_>>());
        let Some(value) = get(&json, &held) else { continue };

        // An optional object around the field may be missing from the initial state, while the field itself is required.
        let is_in_initial = get(&initial, &held[..held.len().saturating_sub(1)]).is_some_and(|outer| outer != "null");
        let empty = get(&initial, &held).or_else(|| (!is_in_initial).then(|| "null".to_owned()));
        json = set(&set(&json, &held, empty.as_deref()), &wanted, Some(&value));
    }
    kind.state_from_json(json.as_bytes())
}

/// The JSON at a path.
fn get(json: &str, names: &[&str]) -> Option<String> {
    let Some((name, rest)) = names.split_first() else { return Some(json.to_owned()) };
    let Members(members) = serde_json::from_str(json).ok()?;
    get(&members.iter().find(|(known, _)| known == name)?.1, rest)
}

/// Replaces or removes the member at a path. Anything but an object on the way becomes one.
fn set(json: &str, names: &[&str], value: Option<&str>) -> String {
    let Some((name, rest)) = names.split_first() else { return value.unwrap_or("null").to_owned() };
    let Members(mut members) = serde_json::from_str(json).unwrap_or_default();

    match members.iter().position(|(known, _)| known == name) {
        Some(place) if rest.is_empty() && value.is_none() => drop(members.remove(place)),
        Some(place) => members[place].1 = set(&members[place].1, rest, value),
        None if value.is_none() => {}
        None => members.push(((*name).to_owned(), set("null", rest, value))),
    }

    let members: Vec<_> = members.into_iter().map(|(name, json)| format!("{}:{json}", Value::from(name))).collect();
    format!("{{{}}}", members.join(","))
}

impl<'de> Deserialize<'de> for Members {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> de::Visitor<'de> for Members {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((name, json)) = map.next_entry::<String, Box<RawValue>>()? {
            self.0.push((name, json.get().to_owned()));
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn edits_keep_order_and_spelling() {
        let json = r#"{"z":1.50,"login":{"name":"ann","b":[]},"a":null}"#;
        assert_eq!(get(json, &["login", "name"]).as_deref(), Some(r#""ann""#));
        assert_eq!(get(json, &["a", "name"]), None);

        assert_eq!(set(json, &["login", "name"], Some("null")), r#"{"z":1.50,"login":{"name":null,"b":[]},"a":null}"#);
        assert_eq!(set(json, &["login", "name"], None), r#"{"z":1.50,"login":{"b":[]},"a":null}"#);
        assert_eq!(set(json, &["a", "x"], Some("7")), r#"{"z":1.50,"login":{"name":"ann","b":[]},"a":{"x":7}}"#);
    }
}
