//! Makes the keyword of decimals binding. Indexes and totals skip a text that is no decimal, so none may be stored, whoever has
//! written the schema. The validator does not know the keyword, and gets the equivalent `pattern` beside it. Pure.

use serde_json::{Value, json};

use berth_types::decimal::{self, KEYWORD, SCALE_MAX};
use berth_types::schema::{Schema, TextType};

/// The schema in which every decimal has its pattern.
pub(super) fn with_patterns(schema: &Value) -> Result<Value, String> {
    let mut changed = schema.clone();
    add_patterns(&mut changed).map(|()| changed)
}

fn add_patterns(schema: &mut Value) -> Result<(), String> {
    inner(schema).try_for_each(add_patterns)?;
    if schema.get(KEYWORD).is_none() {
        return Ok(());
    }
    let TextType::Decimal { scale } = Schema::new(schema).text_type() else {
        return Err(format!("{KEYWORD} takes the number of digits after the point, from 0 to {SCALE_MAX}"));
    };
    let pattern = decimal::pattern(scale);
    if schema.get("pattern").is_none() {
        schema["pattern"] = pattern.into();
    } else if schema["pattern"] != pattern {
        let part = json!({ KEYWORD: scale, "pattern": pattern });
        match schema.get_mut("allOf") {
            Some(Value::Array(parts)) => parts.push(part),
            _ => schema["allOf"] = json!([part]),
        }
    }
    Ok(())
}

/// The values directly inside a schema that may be schemas themselves.
pub(super) fn inner(schema: &mut Value) -> impl Iterator<Item = &mut Value> {
    schema.as_object_mut().into_iter().flatten().flat_map(|(keyword, says)| match (keyword.as_str(), says) {
        ("const" | "enum" | "default" | "examples", _) => Vec::new(),
        ("properties" | "patternProperties" | "dependentSchemas" | "$defs" | "definitions", Value::Object(all)) => {
            all.values_mut().collect()
        }
        (_, Value::Array(all)) => all.iter_mut().collect(),
        (_, one) => vec![one],
    })
}
