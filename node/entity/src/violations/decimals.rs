//! Makes the keyword of decimals binding. Indexes and totals skip a text that is no decimal, so none may be stored, whoever has
//! written the schema. The validator does not know the keyword, and gets the equivalent `pattern` beside it. It also
//! learns the keywords for bounds. Pure.

use jsonschema::ValidationError;
use serde_json::{Map, Value, json};

use berth_types::decimal::{self, KEYWORD, MAXIMUM, MINIMUM, SCALE_MAX};
use berth_types::schema::{Schema, TextType};

/// The keyword [`MINIMUM`] or [`MAXIMUM`]. It leaves a value that is no decimal to the type and the pattern.
pub(super) struct Bound {
    keyword: &'static str,
    /// Has only the scale and this bound.
    schema: Value,
}

impl Bound {
    pub(super) fn new(keyword: &'static str, keywords: &Map<String, Value>) -> Self {
        Self { keyword, schema: json!({ KEYWORD: keywords.get(KEYWORD), keyword: keywords.get(keyword) }) }
    }
}

impl<'i> jsonschema::Keyword<'i> for Bound {
    fn validate(&self, value: &'i Value) -> Result<(), ValidationError<'i>> {
        if self.is_valid(value) {
            return Ok(());
        }
        let side = if self.keyword == MINIMUM { "least" } else { "most" };
        Err(ValidationError::custom(format!("the decimal must be at {side} {}", self.schema[self.keyword])))
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        !Schema::new(&self.schema).is_out_of_bounds(value)
    }
}

/// The schema in which every decimal has its pattern.
pub(super) fn with_patterns(schema: &Value) -> Result<Value, String> {
    let mut changed = schema.clone();
    add_patterns(&mut changed).map(|()| changed)
}

fn add_patterns(schema: &mut Value) -> Result<(), String> {
    inner(schema).try_for_each(add_patterns)?;
    if schema.get(KEYWORD).is_none() {
        let stray = [MINIMUM, MAXIMUM].into_iter().find(|bound| schema.get(bound).is_some());
        return stray.map_or(Ok(()), |bound| Err(format!("{bound} applies only to a decimal")));
    }
    let TextType::Decimal { scale } = Schema::new(schema).text_type() else {
        return Err(format!("{KEYWORD} takes the number of digits after the point, from 0 to {SCALE_MAX}"));
    };
    check_bounds(schema, scale)?;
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

fn check_bounds(schema: &Value, scale: u8) -> Result<(), String> {
    for bound in [MINIMUM, MAXIMUM].into_iter().filter_map(|keyword| schema.get(keyword)) {
        decimal::parse_by_value(bound.as_str().unwrap_or_default(), scale)
            .map_err(|cause| format!("the bound {bound} does not fit its field: {cause}"))?;
    }

    if Schema::new(schema).is_out_of_bounds(&schema[MAXIMUM]) {
        return Err(format!("the minimum {} is greater than the maximum {}", schema[MINIMUM], schema[MAXIMUM]));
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
