//! Finds the texts that a field may hold if its schema lists them, as for an enum. A condition with another text is a typing
//! mistake, and would silently match nothing or everything. Pure.

use std::collections::BTreeSet;

use berth_shared::protocol::query::{Condition, Operator, Scalar, is_built_in};
use serde_json::Value;

use super::subschemas;
use crate::operations::problem::Problem;

/// Limit on the texts that a refusal lists.
const SHOWN_MAX: usize = 32;

/// Refuses `eq`, `ne` and `in` with a text that the field never holds.
pub(super) fn check(schemas: &[Value], condition: &Condition) -> Result<(), Problem> {
    let Condition { field, operator: Operator::Eq | Operator::Ne | Operator::In, value } = condition else {
        return Ok(());
    };
    let Scalar::Text(text) = value.scalar() else { return Ok(()) };
    match of(schemas, field).filter(|_| !is_built_in(field) && !value.is_cut()) {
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
    let lists = subschemas::of_texts(schemas, field, |schema| listed(schema).is_some())?;
    let texts: BTreeSet<_> = lists.into_iter().filter_map(listed).flatten().filter_map(Value::as_str).collect();
    Some(texts).filter(|texts| !texts.is_empty())
}

fn listed(schema: &Value) -> Option<&[Value]> {
    schema.get("const").map(std::slice::from_ref).or(schema["enum"].as_array().map(Vec::as_slice))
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
                "list": { "type": "array", "items": status },
                "any": true,
                "cycle": { "$ref": "#/properties/cycle" },
            },
            "$defs": { "Status": { "oneOf": [{ "type": "string", "enum": ["a", "b"] }, { "const": "c" }, { "type": "object" }] } },
        });
        let newer = json!({ "properties": { "status": { "enum": ["d"] } } });
        let schemas = [schema, newer];
        for field in ["optional", "map.key", "list[]"] {
            assert_eq!(of(&schemas, field), Some(["a", "b", "c"].into()), "{field}");
        }
        assert_eq!(of(&schemas, "status"), Some(["a", "b", "c", "d"].into()));
        for field in ["free", "any", "any.name", "any[]", "cycle", "status.name", "@tenant"] {
            assert_eq!(of(&schemas, field), None, "{field}");
        }
    }
}
