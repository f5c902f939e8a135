//! Finds the numbers beyond 2⁵³, which JavaScript may round. A schema of the type `number` expects a double, and so takes them. Anywhere
//! else, such a number may be an id or an amount that must stay exact. Pure.

use serde_json::Value;

use super::schemas::SAFE_MAX;
use crate::json::push_segment;

/// A JSON Pointer to the first such number that the schema does not take.
pub(super) fn first_misplaced(schema: &Value, value: &Value) -> Option<String> {
    find(schema, vec![schema], value)
}

/// `schemas` are those that may apply to the value.
fn find<'a>(root: &'a Value, schemas: Vec<&'a Value>, value: &Value) -> Option<String> {
    if !has_unsafe(value) {
        return None;
    }
    let forms = forms(root, schemas);
    let inside = |name: &str, value, schema_of: &dyn Fn(&'a Value) -> Option<&'a Value>| {
        let rest = find(root, forms.iter().filter_map(|form| schema_of(form)).collect(), value)?;
        let mut pointer = String::new();
        push_segment(&mut pointer, name);
        Some(pointer + &rest)
    };
    match value {
        Value::Array(items) => items.iter().enumerate().find_map(|(place, item)| {
            inside(&place.to_string(), item, &|form| form["prefixItems"].get(place).or(form.get("items")))
        }),
        Value::Object(members) => members.iter().find_map(|(name, member)| {
            inside(name, member, &|form| form["properties"].get(name).or(form.get("additionalProperties")))
        }),
        _ => (!forms.iter().any(|form| takes_doubles(&form["type"]))).then(String::new),
    }
}

fn has_unsafe(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.as_f64().is_none_or(|number| number.abs() > SAFE_MAX),
        Value::Array(items) => items.iter().any(has_unsafe),
        Value::Object(members) => members.values().any(has_unsafe),
        _ => false,
    }
}

/// The schemas, and all to which their references and unions lead, each once.
fn forms<'a>(root: &'a Value, mut waiting: Vec<&'a Value>) -> Vec<&'a Value> {
    let mut all: Vec<&Value> = Vec::new();
    while let Some(schema) = waiting.pop() {
        if all.iter().any(|known| std::ptr::eq(*known, schema)) {
            continue;
        }
        all.push(schema);
        waiting.extend(schema["$ref"].as_str().and_then(|reference| root.pointer(reference.strip_prefix('#')?)));
        waiting.extend(["anyOf", "oneOf", "allOf"].iter().filter_map(|keyword| schema[*keyword].as_array()).flatten());
    }
    all
}

fn takes_doubles(types: &Value) -> bool {
    types == "number" || types.as_array().is_some_and(|types| types.iter().any(|name| name == "number"))
}
