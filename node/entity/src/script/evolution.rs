//! Decides whether a kind's new definition can go on from the states that the old one has stored. Pure.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::{Definition, Migrate};

/// Keywords that do not limit values.
const ANNOTATIONS: [&str; 7] = ["title", "description", "default", "examples", "deprecated", "format", "$comment"];

/// The error continues a sentence that begins with the kind.
pub(super) fn check(before: &Definition, after: &Definition) -> Result<(), String> {
    let (old, new) = (before.state_version, after.state_version);
    if new < old {
        return Err(format!(
            "has the stateVersion {new}, but {old} is deployed, and it cannot go back. Set it to {old}, or, to return to an earlier \
             shape, to {} with a `migrate` that restores that shape",
            old.saturating_add(1)
        ));
    }
    // A pass of an earlier deployment may still be running, and entities whose migration failed wait for a repair.
    let needs_migration = new > old || before.migrate != Migrate::None;
    if needs_migration && new > 0 && after.migrate == Migrate::None && !after.is_removed {
        return Err(format!("has the stateVersion {new}, so it needs `migrate` for the states of earlier versions"));
    }
    match difference(&before.state, &after.state, "state").filter(|_| new == old) {
        Some(change) => Err(format!(
            "has changed its state's schema, so that stored states may not fit: {change}. Set stateVersion to {}, and add `migrate`",
            old.saturating_add(1)
        )),
        None => Ok(()),
    }
}

/// Describes the first change by which `new` may refuse a value that `old` allows. Unknown changes count as such.
fn difference(old: &Value, new: &Value, path: &str) -> Option<String> {
    let (Value::Object(old), Value::Object(new)) = (old, new) else {
        return (old != new).then(|| format!("{path} has another type"));
    };
    let keywords: BTreeSet<&str> = old.keys().chain(new.keys()).map(String::as_str).collect();
    let (none, no_members) = (Vec::new(), Map::new());
    keywords.into_iter().filter(|keyword| !ANNOTATIONS.contains(keyword)).find_map(|keyword| {
        let (before, after) = (old.get(keyword).unwrap_or(&Value::Null), new.get(keyword).unwrap_or(&Value::Null));
        let lists = (before.as_array().unwrap_or(&none), after.as_array().unwrap_or(&none));
        let is_within = |order| before.as_f64().zip(after.as_f64()).is_some_and(|(a, b)| b.total_cmp(&a) == order);
        match keyword {
            _ if before == after => None,
            "properties" => {
                before.as_object().unwrap_or(&no_members).iter().find_map(|(name, old)| match after.get(name) {
                    Some(new) => difference(old, new, &format!("{path}.{name}")),
                    None => Some(format!("{path}.{name} is gone")),
                })
            }
            "required" => {
                let added = lists.1.iter().find(|name| !lists.0.contains(name))?;
                Some(format!("{path}.{} is required now, and is not t.optional", added.as_str().unwrap_or_default()))
            }
            "items" | "additionalProperties" if before.is_object() => difference(before, after, &format!("{path}[]")),
            "type" | "enum" | "pattern" if after.is_null() => None,
            "type" if !before.is_null() && names(before).iter().all(|name| names(after).contains(name)) => None,
            "enum" if before.is_array() && lists.0.iter().all(|value| lists.1.contains(value)) => None,
            "anyOf" if before.is_array() => lists.0.iter().enumerate().find_map(|(place, old)| {
                let is_kept = lists.1.iter().any(|new| difference(old, new, path).is_none());
                (!is_kept).then(|| difference(old, lists.1.get(place).unwrap_or(&Value::Null), path)).flatten()
            }),
            "maximum" | "maxLength" | "maxItems" | "maxProperties"
                if after.is_null() || is_within(std::cmp::Ordering::Greater) =>
            {
                None
            }
            "minimum" | "minLength" | "minItems" | "minProperties"
                if after.is_null() || is_within(std::cmp::Ordering::Less) =>
            {
                None
            }
            _ => Some(format!("{path} has another `{keyword}`")),
        }
    })
}

/// The names in the keyword `type`.
fn names(types: &Value) -> &[Value] {
    types.as_array().map_or(std::slice::from_ref(types), Vec::as_slice)
}
