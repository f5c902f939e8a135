//! The parts of a schema that a library such as zod has written, which `js/standard.js` marks. The script runs the library's own
//! check, and JSON Schema only approximates that: a pattern has lost its flags, and a text is not trimmed yet. So Rust checks
//! less here, and leaves a client's body to the library altogether. Pure.

use serde_json::Value;

const MARK: &str = "berth: checked by ";
/// The keywords on which the libraries and JSON Schema disagree.
const INEXACT: [&str; 4] = ["pattern", "format", "minLength", "multipleOf"];

pub(super) fn is_marked(schema: &Value) -> bool {
    schema["$comment"].as_str().is_some_and(|comment| comment.starts_with(MARK))
}

/// The schema without the inexact keywords of libraries.
pub(super) fn loosened(schema: &Value) -> Value {
    fn loosen(schema: &mut Value) {
        inner(schema).for_each(loosen);
        let Value::Object(keywords) = schema else { return };
        keywords.retain(|keyword, _| !INEXACT.contains(&keyword.as_str()));
        // A value may now fit several forms.
        if let Some(forms) = keywords.remove("oneOf") {
            keywords.entry("anyOf").or_insert(forms);
        }
    }
    with_marked(schema, loosen)
}

/// The schema in which the parts of libraries accept anything. `None` if it has none.
pub(super) fn opened(schema: &Value) -> Option<Value> {
    Some(with_marked(schema, |part| *part = Value::Bool(true))).filter(|opened| opened != schema)
}

/// The schema as clients see it.
pub(super) fn unmarked(schema: &Value) -> Value {
    with_marked(schema, |part| drop(part.as_object_mut().and_then(|keywords| keywords.remove("$comment"))))
}

fn with_marked(schema: &Value, change: fn(&mut Value)) -> Value {
    let mut changed = schema.clone();
    let mut waiting = vec![&mut changed];
    while let Some(schema) = waiting.pop() {
        if is_marked(schema) {
            change(schema);
        } else {
            waiting.extend(inner(schema));
        }
    }
    changed
}

/// The schemas directly inside one.
fn inner(schema: &mut Value) -> impl Iterator<Item = &mut Value> {
    let keywords = schema.as_object_mut().into_iter().flatten();
    keywords.flat_map(|(keyword, says)| match (keyword.as_str(), says) {
        ("items" | "additionalProperties" | "propertyNames", one) => vec![one],
        ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(all)) => all.iter_mut().collect(),
        ("properties" | "patternProperties" | "$defs", Value::Object(all)) => all.values_mut().collect(),
        _ => Vec::new(),
    })
}
