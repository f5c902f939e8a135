//! Finds the texts that a field may hold if its schema lists them, as for an enum. A condition with another text is a typing
//! mistake, and would silently match nothing or everything. Pure.

use std::collections::BTreeSet;

use berth_shared::query::{Condition, Operator, Scalar, TENANT};
use serde_json::Value;

use crate::operations::problem::Problem;

/// Limit on the subschemas visited for one field. References may form cycles.
const VISITS_MAX: usize = 256;
/// Limit on the texts that a refusal lists.
const SHOWN_MAX: usize = 32;

/// Refuses `eq` and `ne` with a text that the field never holds.
pub(super) fn check(schemas: &[Value], condition: &Condition) -> Result<(), Problem> {
    let Condition { field, operator: Operator::Eq | Operator::Ne, value } = condition else { return Ok(()) };
    let Scalar::Text(text) = value.scalar() else { return Ok(()) };
    match of(schemas, field).filter(|_| field != TENANT && !value.is_cut()) {
        Some(texts) if !texts.contains(&*text) => {
            let shown: Vec<_> = texts.iter().take(SHOWN_MAX).map(|text| format!("{text:?}")).collect();
            let more = if texts.len() > SHOWN_MAX { " and more" } else { "" };
            Err(Problem::invalid(format!(
                "the field {field:?} is never {text:?}; its values are {}{more}",
                shown.join(", ")
            )))
        }
        _ => Ok(()),
    }
}

/// The texts that `field` may hold in any of the schemas. `None` if it may hold others, or if that is unclear.
fn of<'a>(schemas: &'a [Value], field: &str) -> Option<BTreeSet<&'a str>> {
    let path: Vec<&str> = field.split('.').collect();
    let mut open: Vec<_> = schemas.iter().map(|root| (root, root, &path[..])).collect();
    let mut texts = BTreeSet::new();
    for _ in 0..VISITS_MAX {
        let Some((root, schema, path)) = open.pop() else { return Some(texts).filter(|texts| !texts.is_empty()) };
        let wanted = if path.is_empty() { "string" } else { "object" };
        let is_excluded = match &schema["type"] {
            Value::String(name) => name != wanted,
            Value::Array(names) => !names.iter().any(|name| name == wanted),
            _ => *schema == Value::Bool(false),
        };
        if is_excluded {
            continue;
        }
        let before = open.len();
        let mut is_described = false;
        if let Some((name, rest)) = path.split_first() {
            if let Some(property) = schema["properties"].get(name) {
                open.push((root, property, rest));
                continue;
            }
            let patterns = schema["patternProperties"].as_object().into_iter().flat_map(|patterns| patterns.values());
            let others =
                ["additionalProperties", "unevaluatedProperties"].into_iter().filter_map(|key| schema.get(key));
            open.extend(patterns.chain(others).map(|entry| (root, entry, rest)));
            is_described = schema.get("properties").is_some();
        } else if let Some(listed) =
            schema.get("const").map(std::slice::from_ref).or(schema["enum"].as_array().map(Vec::as_slice))
        {
            texts.extend(listed.iter().filter_map(Value::as_str));
            continue;
        }
        let referred = schema["$ref"].as_str().and_then(|target| root.pointer(target.strip_prefix('#')?));
        let alternatives = ["anyOf", "oneOf", "allOf"].into_iter().filter_map(|key| schema[key].as_array()).flatten();
        open.extend(referred.into_iter().chain(alternatives).map(|alternative| (root, alternative, path)));
        if !is_described && open.len() == before {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_has_choices_only_if_every_branch_lists_its_texts() {
        let status = json!({ "$ref": "#/$defs/Status" });
        let schema = json!({
            "type": "object",
            "properties": {
                "status": status,
                "optional": { "anyOf": [status, { "type": "null" }] },
                "free": { "anyOf": [status, { "type": "string" }] },
                "map": { "type": "object", "additionalProperties": status },
                "any": true,
                "cycle": { "$ref": "#/properties/cycle" },
            },
            "$defs": { "Status": { "oneOf": [{ "type": "string", "enum": ["a", "b"] }, { "const": "c" }, { "type": "object" }] } },
        });
        let newer = json!({ "properties": { "status": { "enum": ["d"] } } });
        let schemas = [schema, newer];
        for field in ["optional", "map.key"] {
            assert_eq!(of(&schemas, field), Some(["a", "b", "c"].into()), "{field}");
        }
        assert_eq!(of(&schemas, "status"), Some(["a", "b", "c", "d"].into()));
        for field in ["free", "any", "any.name", "cycle", "status.name", "@tenant"] {
            assert_eq!(of(&schemas, field), None, "{field}");
        }
    }
}
