//! Finds the numbers beyond 2⁵³, which JavaScript may round. A schema of the type `number` expects a double, and so takes them. Anywhere
//! else, such a number may be an id or an amount that must stay exact. Pure.

use serde_json::Value;

use berth_types::schema::{Forms, Schema};

use super::schemas::SAFE_MAX;
use crate::json::push_segment;

/// A JSON Pointer to the first such number that the schema does not take.
pub(super) fn first_misplaced(schema: &Value, value: &Value) -> Option<String> {
    find(vec![Schema::new(schema)], value)
}

/// `schemas` are those that may apply to the value.
fn find<'a>(schemas: Vec<Schema<'a>>, value: &Value) -> Option<String> {
    if !has_unsafe(value) {
        return None;
    }
    let forms = Forms::of(schemas);
    let inside = |name: &str, value, schema_of: &dyn Fn(Schema<'a>) -> Option<Schema<'a>>| {
        let rest = find(forms.iter().filter_map(schema_of).collect(), value)?;
        let mut pointer = String::new();
        push_segment(&mut pointer, name);
        Some(pointer + &rest)
    };
    match value {
        Value::Array(items) => items
            .iter()
            .enumerate()
            .find_map(|(place, item)| inside(&place.to_string(), item, &|form| form.item(place))),
        Value::Object(members) => members.iter().find_map(|(name, member)| {
            inside(name, member, &|form| {
                form.property(name).or_else(|| Some(form.with(form.json().get("additionalProperties")?)))
            })
        }),
        _ => (!forms.iter().any(|form| form.has_type("number"))).then(String::new),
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
