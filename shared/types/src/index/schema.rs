//! Finds the types that a field may have, from the JSON Schema of a kind's state. Nodes use it to check their indexes, and gateways
//! to read the values in conditions.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{TENANT, UPDATED, check_field};

/// The `pattern` of a `Timestamp` as kinds write it. Such texts sort like their times, so gateways can compare them as times.
pub const TIME_PATTERN: &str = "^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}[.][0-9]{6}Z$";

/// Limit on the subschemas visited for one field. References may form cycles.
const VISITS_MAX: usize = 4096;
/// Limit on references and alternatives inside each other.
const DEPTH_MAX: usize = 256;

/// The types that the values of a field may have in an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Types {
    /// Also set if the field may be missing, an array or an object.
    pub null: bool,
    pub boolean: bool,
    pub number: bool,
    pub text: bool,
    /// Set only for [`UPDATED`]: the index has microseconds since 1970, and users read and write RFC 3339.
    pub time: bool,
}

/// Reasons why a field cannot be indexed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Spelling(#[from] super::Error),
    #[error("the state has no field {field:?}; {}", suggestion(.known))]
    Unknown {
        field: String,
        /// The paths that the schema has where this one leaves it.
        known: Vec<String>,
    },
    #[error("the field {0:?} never holds a boolean, a number or text; arrays and objects cannot be indexed")]
    NotScalar(String),
}

fn suggestion(known: &[String]) -> String {
    match known {
        [] => "GET /v1/kinds shows its schema".to_owned(),
        known => format!("it has {}", known.join(", ")),
    }
}

/// Returns the types of a field in states with this schema.
///
/// An object with `properties` is taken to have no others unless it says so. JSON Schema would allow any, but a struct never writes
/// them, and a misspelt field should be an error.
pub fn types(schema: &Value, field: &str) -> Result<Types, Error> {
    check_field(field)?;
    match field {
        UPDATED => return Ok(Types { time: true, ..Types::default() }),
        TENANT => return Ok(Types { null: true, text: true, ..Types::default() }),
        _ => {}
    }
    let path: Vec<&str> = field.split('.').collect();
    let mut search =
        Search { root: schema, path: &path, types: Types::default(), is_found: false, known: Vec::new(), visits: 0 };
    search.visit(schema, 0, 0);
    let Search { types, is_found, mut known, .. } = search;
    if !is_found {
        known.sort_unstable();
        known.dedup();
        known.truncate(32);
        return Err(Error::Unknown { field: field.to_owned(), known });
    }
    if types.boolean || types.number || types.text { Ok(types) } else { Err(Error::NotScalar(field.to_owned())) }
}

struct Search<'a> {
    root: &'a Value,
    path: &'a [&'a str],
    types: Types,
    is_found: bool,
    known: Vec<String>,
    visits: usize,
}

impl<'a> Search<'a> {
    /// Visits a schema that describes the value after the first `step` names of the path.
    fn visit(&mut self, schema: &'a Value, step: usize, depth: usize) {
        self.visits += 1;
        if self.visits > VISITS_MAX || depth > DEPTH_MAX {
            return self.allow_anything();
        }
        if *schema == Value::Bool(false) {
            return;
        }
        let alternatives = self.alternatives(schema);
        let stated = stated_types(schema);
        let Some(name) = self.path.get(step) else {
            self.is_found = true;
            match stated {
                Some(stated) => stated.into_iter().for_each(|name| self.allow(name)),
                None if alternatives.is_empty() => self.allow_anything(),
                None => alternatives.into_iter().for_each(|schema| self.visit(schema, step, depth + 1)),
            }
            return;
        };
        self.types.null |= stated.as_ref().is_some_and(|stated| stated != &["object"]);
        if stated.is_some_and(|stated| !stated.contains(&"object")) {
            return;
        }
        if let Some(property) = schema["properties"].get(name) {
            self.types.null |= !schema["required"].as_array().is_some_and(|names| names.iter().any(|n| n == name));
            return self.visit(property, step + 1, depth + 1);
        }
        let patterns = schema["patternProperties"].as_object().into_iter().flat_map(|patterns| patterns.values());
        let others = ["additionalProperties", "unevaluatedProperties"].into_iter().filter_map(|key| schema.get(key));
        let entries: Vec<_> = patterns.chain(others).collect();
        let properties = schema["properties"].as_object();
        if properties.is_none() && entries.is_empty() && alternatives.is_empty() {
            return self.allow_anything();
        }
        let path_of = |last: &String| [&self.path[..step], &[last.as_str()]].concat().join(".");
        let known: Vec<_> = properties.into_iter().flat_map(|properties| properties.keys()).map(path_of).collect();
        self.known.extend(known);
        self.types.null |= alternatives.is_empty();
        entries.into_iter().for_each(|schema| self.visit(schema, step + 1, depth + 1));
        alternatives.into_iter().for_each(|schema| self.visit(schema, step, depth + 1));
    }

    /// The other schemas that describe the same value. Treating `allOf` like `anyOf` may allow more types, and never fewer.
    fn alternatives(&self, schema: &'a Value) -> Vec<&'a Value> {
        let referred = schema["$ref"].as_str().and_then(|target| self.root.pointer(target.strip_prefix('#')?));
        let listed = ["anyOf", "oneOf", "allOf"].into_iter().filter_map(|key| schema[key].as_array()).flatten();
        referred.into_iter().chain(listed).collect()
    }

    fn allow(&mut self, name: &str) {
        match name {
            "boolean" => self.types.boolean = true,
            "integer" | "number" => self.types.number = true,
            "string" => self.types.text = true,
            _ => self.types.null = true,
        }
    }

    fn allow_anything(&mut self) {
        self.is_found = true;
        self.types = Types { null: true, boolean: true, number: true, text: true, time: false };
    }
}

/// The types that a schema states with `type`, `enum` or `const`; `None` if it has none of them.
fn stated_types(schema: &Value) -> Option<Vec<&str>> {
    let type_of = |value: &Value| match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    };
    match (&schema["type"], &schema["enum"]) {
        (Value::String(name), _) => Some(vec![name]),
        (Value::Array(names), _) => Some(names.iter().filter_map(Value::as_str).collect()),
        (_, Value::Array(values)) => Some(values.iter().map(type_of).collect()),
        _ => schema.get("const").map(|value| vec![type_of(value)]),
    }
}
