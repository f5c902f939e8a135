//! Finds the formats that the schema of a command in Rust promises, but that its types do not enforce. A `String` with
//! `#[schemars(email)]` takes any text, whereas a `Timestamp` checks its own. Pure.

use jsonschema::Draft;
use serde_json::Value;

use berth_types::schema::Schema;

use super::{Step, body_with};

/// No format allows this text.
const INVALID: &str = "( {";

/// `stops_at` returns where the types stop when they parse a body.
pub(super) fn has_unenforced(schema: &Value, stops_at: &dyn Fn(&Value) -> Option<String>) -> bool {
    let mut waiting = vec![(Schema::new(schema), Vec::new())];
    while let Some((schema, place)) = waiting.pop() {
        let refuses = |value: Value| {
            let (pointer, body) = body_with(&place, value);
            stops_at(&body) == Some(pointer)
        };

        // With a pattern, the author has a check. If even a wrong type is not refused at this place, as inside a
        // flattened struct, then the probe says nothing.
        if let Some(format) = schema.json()["format"].as_str()
            && schema.has_type("string")
            && schema.json().get("pattern").is_none()
            && refuses(true.into())
            && !refuses(INVALID.into())
            && jsonschema::options().is_known_format(Draft::Draft202012, format)
        {
            return true;
        }

        let inside = |step| [&place[..], &[step]].concat();
        waiting.extend(schema.unions().flatten().map(|form| (form, place.clone())));
        waiting.extend(schema.properties().map(|(name, field)| (field, inside(Step::Property(name.to_owned())))));
        waiting.extend(schema.entries().map(|entry| (entry, inside(Step::Property("*".to_owned())))));
        waiting.extend(schema.item(0).map(|item| (item, inside(Step::FirstItem))));
    }
    false
}
