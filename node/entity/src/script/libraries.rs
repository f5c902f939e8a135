//! The parts of a schema that a library such as zod has written, which `js/standard.js` marks. The script runs the library's own
//! check, and JSON Schema only approximates that: a pattern has lost its flags, and a text is not trimmed yet. So Rust checks
//! less here, and leaves a client's body to the library, except for the decimals, which no library knows. Pure.

use serde_json::Value;

use berth_types::decimal;

use crate::violations::has_member;

const MARK: &str = "berth: checked by ";
/// The keywords on which the libraries and JSON Schema disagree.
const INEXACT: [&str; 4] = ["pattern", "format", "minLength", "multipleOf"];
/// The keywords that lead to the parts of a value.
const LEADING: [&str; 9] = [
    "properties",
    "patternProperties",
    "additionalProperties",
    "items",
    "prefixItems",
    "anyOf",
    "allOf",
    "$ref",
    "$defs",
];
/// The keywords that tell the forms of a union apart.
const TELLING: [&str; 4] = ["type", "const", "enum", "required"];

pub(super) fn is_marked(schema: &Value) -> bool {
    schema["$comment"].as_str().is_some_and(|comment| comment.starts_with(MARK))
}

/// The schema without the inexact keywords of libraries.
pub(super) fn loosened(schema: &Value) -> Value {
    with_marked(schema, loosen)
}

/// The schema in which the parts of libraries accept anything but a wrong decimal. `None` if it has no such parts.
pub(super) fn opened(schema: &Value) -> Option<Value> {
    fn open(part: &mut Value) {
        if has_decimal(part) {
            loosen(part);
            keep_decimals(part, false);
        } else {
            *part = Value::Bool(true);
        }
    }
    Some(with_marked(schema, open)).filter(|opened| opened != schema)
}

/// The schema in which the objects of libraries have only their declared fields.
pub(super) fn closed(schema: &Value) -> Value {
    fn close(part: &mut Value) {
        // Each part of an intersection also gets the fields of the others.
        if part.get("allOf").is_some() {
            return;
        }
        inner(part).for_each(close);
        if let Some(keywords) = part.as_object_mut().filter(|keywords| keywords.contains_key("properties")) {
            keywords.entry("additionalProperties").or_insert(Value::Bool(false));
        }
    }
    with_marked(schema, close)
}

/// The schema as clients see it.
pub(super) fn unmarked(schema: &Value) -> Value {
    with_marked(schema, |part| drop(part.as_object_mut().and_then(|keywords| keywords.remove("$comment"))))
}

fn loosen(schema: &mut Value) {
    inner(schema).for_each(loosen);
    let Value::Object(keywords) = schema else { return };
    keywords.retain(|keyword, _| !INEXACT.contains(&keyword.as_str()));
    // A value may now fit several forms.
    if let Some(forms) = keywords.remove("oneOf") {
        keywords.entry("anyOf").or_insert(forms);
    }
}

/// Removes all other limits. In a union with a decimal, the forms must stay apart, or another one would accept the wrong decimal.
fn keep_decimals(schema: &mut Value, is_in_union: bool) {
    let Value::Object(keywords) = schema else {
        *schema = Value::Bool(true);
        return;
    };
    keywords.retain(|keyword, _| {
        let keyword = keyword.as_str();
        [decimal::KEYWORD, decimal::MINIMUM, decimal::MAXIMUM].contains(&keyword)
            || LEADING.contains(&keyword)
            || (is_in_union && TELLING.contains(&keyword))
    });
    let is_in_union = is_in_union || has_decimal(&schema["anyOf"]);
    inner(schema).for_each(|inner| keep_decimals(inner, is_in_union));
}

fn has_decimal(schema: &Value) -> bool {
    has_member(schema, &|name, _| name == decimal::KEYWORD)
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
