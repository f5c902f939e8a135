//! Makes a small value that fits a schema, for the examples in the document. It gives up where it might be wrong. Pure.

use berth_shared::schema::Schema;
use serde_json::{Value, json};

/// Bounds the work for schemas that refer to themselves, or to the same part many times.
const STEPS_MAX: usize = 256;
/// Keywords that a value of ours might violate.
const UNSUPPORTED: [&str; 8] =
    ["pattern", "multipleOf", "exclusiveMaximum", "minProperties", "prefixItems", "allOf", "not", "dependentRequired"];

/// A value with only the required members.
pub(super) fn of(schema: &Value) -> Option<Value> {
    within(schema, schema)
}

/// Like [`of`], for a schema whose references lead into `root`.
pub(super) fn within(schema: &Value, root: &Value) -> Option<Value> {
    let mut steps = STEPS_MAX;
    part(schema, root, &mut steps)
}

fn part(schema: &Value, root: &Value, steps: &mut usize) -> Option<Value> {
    *steps = steps.checked_sub(1)?;
    if let Some(given) = ["/const", "/examples/0", "/enum/0"].into_iter().find_map(|place| schema.pointer(place)) {
        return Some(given.clone());
    }
    if UNSUPPORTED.into_iter().any(|keyword| schema.get(keyword).is_some()) {
        return None;
    }
    if let Some(reference) = schema["$ref"].as_str() {
        return part(Schema::new(root).resolve(reference)?.json(), root, steps);
    }
    if let Some(forms) = schema["oneOf"].as_array().or(schema["anyOf"].as_array()) {
        return forms.iter().find_map(|form| part(form, root, steps));
    }

    let number = |keyword: &str| schema[keyword].as_f64();
    match schema["type"].as_str().or(schema["type"][0].as_str()).unwrap_or("object") {
        "object" => {
            let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
            required.map(|name| Some((name, part(&schema["properties"][name], root, steps)?))).collect()
        }
        "array" => match schema["minItems"].as_u64() {
            None | Some(0) => Some(json!([])),
            Some(1) => Some(Value::Array(vec![part(&schema["items"], root, steps)?])),
            Some(_) => None,
        },
        "string" if schema.get("format").is_none() => {
            let length =
                schema["minLength"].as_u64().unwrap_or(0).max(schema["maxLength"].as_u64().unwrap_or(7).min(7));
            (length <= 256).then(|| "example".chars().cycle().take(length as usize).collect::<String>().into())
        }
        "string" => match schema["format"].as_str()? {
            "date-time" => Some("2030-01-31T12:00:00Z".into()),
            "date" => Some("2030-01-31".into()),
            "email" => Some("ann@example.com".into()),
            "uri" => Some("https://example.com/".into()),
            "uuid" => Some("00000000-0000-4000-8000-000000000000".into()),
            _ => None,
        },
        "integer" | "number" => {
            let above = number("exclusiveMinimum").map_or(1.0, |bound| bound + 1.0);
            let value = number("minimum").unwrap_or(1.0).max(above).max(1.0).ceil();
            number("maximum").is_none_or(|most| value <= most).then(|| json!(value as i64))
        }
        "boolean" => Some(json!(true)),
        "null" => Some(Value::Null),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn examples_fit_or_are_left_out() {
        let members = json!({
            "name": { "type": "string", "maxLength": 3 },
            "count": { "type": "integer", "minimum": 5 },
            "tags": { "type": "array", "minItems": 1, "items": { "$ref": "#/$defs/tag" } },
            "note": { "type": "string", "pattern": "^a" },
        });
        let schema = |required: &[&str]| json!({ "type": "object", "properties": members, "required": required, "$defs": { "tag": { "enum": ["new"] } } });
        assert_eq!(
            of(&schema(&["name", "count", "tags"])),
            Some(json!({ "name": "exa", "count": 5, "tags": ["new"] }))
        );
        assert_eq!(of(&schema(&["name", "note"])), None);
        assert_eq!(of(&json!({ "required": ["next"], "properties": { "next": { "$ref": "#" } } })), None);
    }
}
