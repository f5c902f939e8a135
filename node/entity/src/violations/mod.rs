//! Checks a JSON value against its schema, and explains a refusal with a bounded list of places. For a given schema, both take
//! time and memory in proportion to the value's size. Pure.
//!
//! The library gives the verdict. It remembers its results at recursive references, so that is linear. Its explanations are not:
//! they list the errors of every alternative at every level. So [`explain`] walks over the schema's [`graph`] itself, and asks
//! the library only about single keywords. The same [`walk`] gives the verdict for the few schemas that lead the library to one
//! value in very many ways.
//!
//! The types of a Rust kind are parsed first and reject nearly everything. The schema then explains the rejection; by itself it
//! rejects only what it forbids and the types accept.

mod decimals;
mod explain;
mod formats;
mod graph;
mod library;
mod repetition;
#[cfg(test)]
mod tests;
mod times;
mod unique_items;
mod walk;
mod zeros;

use std::collections::BTreeSet;
use std::sync::OnceLock;

use jsonschema::{Draft, Validator};
use serde_json::{Value, json};

use berth_types::decimal;
use berth_types::schema::{Schema, TextType};

use self::graph::{Graph, ROOT};
use self::library::Library;
use self::walk::Walk;
use super::erased::CommandError;
use super::json::{push_segment, shorten};

pub(crate) use self::library::is_date_time;
pub(crate) use self::times::KEYWORD as TIME_KEYWORD;

/// The detail for a member that belongs to no field.
pub(crate) const UNKNOWN_FIELD: &str = "unknown field; remove it or correct its name";
/// Limit on violations reported per body.
pub const VIOLATIONS_MAX: usize = 16;
/// Limit on pointers. A place further inside is reported as the last enclosing one that fits.
const POINTER_BYTES_MAX: usize = 256;
const DETAIL_BYTES_MAX: usize = 256;
/// Limit on bodies whose violations are all listed, because the search for each one may read the whole body. Of a
/// longer body only the first one is reported.
const LISTED_BODY_BYTES_MAX: usize = 4096;

/// A place in the body of a command, and the error there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// A JSON Pointer (RFC 6901) into the body; empty for the body itself.
    pub pointer: String,
    /// For people.
    pub detail: String,
}

impl Violation {
    pub(super) fn new(pointer: &str, detail: String) -> Self {
        let detail = if pointer.len() > POINTER_BYTES_MAX { format!("further inside, {detail}") } else { detail };
        Self { pointer: enclosing(pointer).to_owned(), detail: shorten(detail, DETAIL_BYTES_MAX) }
    }
}

/// The compiled schema of a command's body, or of another value of a script.
pub(super) struct BodySchema {
    pub(super) schema: Value,
    library: Library,
    validator: Validator,
    /// Built on first use, because most schemas never need it. `None` if a reference cannot be followed.
    graph: OnceLock<Option<Graph>>,
    /// True if the walk gives the verdict instead of the library. Decided on first use.
    is_walked: OnceLock<bool>,
    /// True if the schema forbids something that the types accept. Parsed bodies must then be validated too.
    pub(super) is_stricter_than_types: bool,
    pub(super) has_decimals: bool,
}

impl BodySchema {
    /// `stops_at` returns where the types stop when they parse a body. Formats are checked only if the types leave one
    /// unchecked, because most types check their own.
    pub(super) fn new(schema: &Value, stops_at: &dyn Fn(&Value) -> Option<String>) -> Result<Self, String> {
        let schema = &decimals::with_patterns(schema)?;
        if formats::has_unenforced(schema, stops_at) {
            return Self::compile(schema, Library::new(schema).with_formats());
        }

        let compiled = Self::compile(schema, Library::new(schema))?;
        Ok(Self { is_stricter_than_types: !are_enforced(schema, Some(&mut Vec::new()), stops_at), ..compiled })
    }

    /// Also checks the formats that the library knows. [`unchecked_formats`] lists the others.
    pub(super) fn with_formats(schema: &Value) -> Result<Self, String> {
        let schema = &decimals::with_patterns(schema)?;
        Self::compile(schema, Library::new(schema).with_formats())
    }

    /// Of the formats, it checks only that of `t.time()`.
    pub(super) fn with_times(schema: &Value) -> Result<Self, String> {
        let mut schema = schema.clone();
        times::remove_other_formats(&mut schema);
        Self::with_formats(&schema)
    }

    /// Like [`Self::violations`], for a body that is parsed already and is probably valid.
    pub(super) fn check(&self, value: &Value, body: &str) -> Vec<Violation> {
        let violations_max = if body.len() > LISTED_BODY_BYTES_MAX { 1 } else { VIOLATIONS_MAX };
        self.check_counting(value, violations_max).0
    }

    /// Lists the body's violations of the schema; none if it is not JSON.
    pub(super) fn violations(&self, body: &str) -> Vec<Violation> {
        serde_json::from_str(body).map_or_default(|value| self.check(&value, body))
    }

    /// The JSON in which decimals have no zeros beyond the digits of their fields; `None` if it had none. This costs
    /// more than a check, so ask only about a value that has been refused.
    pub(super) fn without_surplus_zeros(&self, json: &str) -> Option<String> {
        if !self.has_decimals || !json.contains("0\"") || super::json::has_reserved_key(json) {
            return None;
        }
        let value = serde_json::from_str(json).ok()?;
        zeros::cut(&mut Walk::new(self.graph()?, &self.library), &value, json)
    }

    /// Decodes the body of a command. If it is invalid and has surplus zeros, it is decoded again without them.
    pub(super) fn decode_by_value<T>(
        &self,
        body: &[u8],
        decode: impl Fn(&[u8]) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        decode(body).or_else(|error| {
            let arguments = super::json::arguments(body).ok().filter(|_| matches!(error, CommandError::Invalid { .. }));
            let cut = arguments.and_then(|arguments| self.without_surplus_zeros(arguments)).ok_or(error)?;
            decode(cut.as_bytes())
        })
    }

    /// True if serde may take exponential time to refuse a body: it parses all of it for each variant of an untagged enum.
    pub(super) fn has_branching_recursion(&self) -> bool {
        has_member(&self.schema, &|name, _| name == "$ref")
            && self.graph().is_some_and(repetition::has_branching_recursion)
    }

    fn compile(schema: &Value, library: Library) -> Result<Self, String> {
        let validator = library.options().build(schema).map_err(|error| library::compile_error(&error))?;
        let (graph, is_walked) = (OnceLock::new(), OnceLock::new());
        Ok(Self {
            schema: schema.clone(),
            library,
            validator,
            graph,
            is_walked,
            is_stricter_than_types: true,
            has_decimals: has_member(schema, &|name, _| name == decimal::KEYWORD),
        })
    }

    /// Also returns the steps that the walk took.
    fn check_counting(&self, value: &Value, violations_max: usize) -> (Vec<Violation>, usize) {
        let new_walk = || Some(Walk::new(self.graph()?, &self.library));
        let mut walk = if self.is_walked() { new_walk() } else { None };
        let verdict = walk.as_mut().and_then(|walk| walk.fits(ROOT, value).ok());
        if verdict.unwrap_or_else(|| self.validator.is_valid(value)) {
            return (Vec::new(), walk.map_or(0, |walk| walk.steps));
        }
        let mut walk = walk.or_else(new_walk);
        let mut violations = walk.as_mut().map_or_else(Vec::new, |walk| explain::list(walk, value, violations_max));
        if violations.is_empty() {
            violations.push(Violation::new("", "the value does not fit the schema".to_owned()));
        }
        (violations, walk.map_or(0, |walk| walk.steps))
    }

    fn graph(&self) -> Option<&Graph> {
        self.graph.get_or_init(|| Graph::new(&self.schema)).as_ref()
    }

    fn is_walked(&self) -> bool {
        *self.is_walked.get_or_init(|| {
            let may_repeat = |name: &str, _: &Value| name == "$ref" || name.starts_with("unevaluated");
            has_member(&self.schema, &may_repeat)
                && self.graph().is_some_and(|graph| graph.is_exact && repetition::is_excessive(graph))
        })
    }
}

/// The formats of strings in `schema` that [`BodySchema::with_formats`] does not check, in order and each once.
pub(crate) fn unchecked_formats(schema: &Value) -> Vec<String> {
    let (options, mut unchecked, mut waiting) = (jsonschema::options(), BTreeSet::new(), vec![schema]);
    while let Some(schema) = waiting.pop() {
        waiting.extend(Draft::Draft202012.subresources_of(schema));
        let allows_strings = match &schema["type"] {
            Value::Array(names) => names.iter().any(|name| name == "string"),
            name => name.is_null() || name == "string",
        };
        let format = schema["format"].as_str().filter(|_| allows_strings);
        unchecked.extend(format.filter(|format| !options.is_known_format(Draft::Draft202012, format)));
    }
    unchecked.into_iter().map(str::to_owned).collect()
}

/// True if an object anywhere in `value` has a member that passes `test`.
pub(crate) fn has_member(value: &Value, test: &dyn Fn(&str, &Value) -> bool) -> bool {
    match value {
        Value::Object(members) => members.iter().any(|(name, member)| test(name, member) || has_member(member, test)),
        Value::Array(items) => items.iter().any(|item| has_member(item, test)),
        _ => false,
    }
}

/// The longest prefix of `pointer` that is within bounds and points to something.
fn enclosing(pointer: &str) -> &str {
    if pointer.len() <= POINTER_BYTES_MAX {
        return pointer;
    }
    let start = &pointer[..pointer.floor_char_boundary(POINTER_BYTES_MAX + 1)];
    &pointer[..start.rfind('/').unwrap_or(0)]
}

/// True if the types enforce everything in `schema`, which is made from them. Most keywords only state what serde does anyway.
/// Limits may come from the type or from an attribute that serde does not know, so the types are tried with a value just
/// outside. `place` is the path at which the schema applies, if one value can be put there; items of arrays are tried at index
/// 0.
fn are_enforced(schema: &Value, place: Option<&mut Vec<Step>>, stops_at: &dyn Fn(&Value) -> Option<String>) -> bool {
    let Value::Object(keywords) = schema else { return true };
    let mut place = place;
    keywords.iter().all(|(keyword, says)| {
        let refuses = |value: Option<Value>| match (&place, value) {
            (Some(place), Some(value)) => {
                let (pointer, body) = body_with(place, value);
                stops_at(&body) == Some(pointer)
            }
            _ => false,
        };
        match keyword.as_str() {
            "type"
            | "required"
            | "enum"
            | "const"
            | "title"
            | "description"
            | "default"
            | "examples"
            | "format"
            | "deprecated"
            | "readOnly"
            | "writeOnly"
            | "$ref"
            | decimal::KEYWORD
            | crate::family::REF => true,
            "pattern" => is_decimal(schema) && refuses(text(1)),
            "minimum" => is_natural(schema, says, 0) || refuses(below(says)),
            "maximum" => is_natural(schema, says, 1) || refuses(above(says)),
            "minLength" => refuses(says.as_u64().and_then(|length| length.checked_sub(1)).and_then(text)),
            "maxLength" => refuses(says.as_u64().and_then(|length| length.checked_add(1)).and_then(text)),
            "properties" => says.as_object().is_some_and(|properties| {
                properties.iter().all(|(name, schema)| {
                    are_enforced_at(Step::Property(name.clone()), schema, place.as_deref_mut(), stops_at)
                })
            }),
            "items" => are_enforced_at(Step::FirstItem, says, place.as_deref_mut(), stops_at),
            "additionalProperties" => {
                are_enforced_at(Step::Property("any".into()), says, place.as_deref_mut(), stops_at)
            }
            "oneOf" | "anyOf" | "allOf" | "prefixItems" => {
                says.as_array().is_some_and(|all| all.iter().all(|schema| are_enforced(schema, None, stops_at)))
            }
            "$defs" => says.as_object().is_some_and(|all| all.values().all(|one| are_enforced(one, None, stops_at))),
            _ => false,
        }
    })
}

fn are_enforced_at(
    step: Step,
    schema: &Value,
    place: Option<&mut Vec<Step>>,
    stops_at: &dyn Fn(&Value) -> Option<String>,
) -> bool {
    let Some(place) = place else { return are_enforced(schema, None, stops_at) };
    place.push(step);
    let are_enforced = are_enforced(schema, Some(place), stops_at);
    place.pop();
    are_enforced
}

#[derive(Clone)]
enum Step {
    Property(String),
    FirstItem,
}

/// Builds a body that has only `value`, at `place`, and the pointer to it.
fn body_with(place: &[Step], value: Value) -> (String, Value) {
    let mut pointer = String::new();
    for step in place {
        push_segment(&mut pointer, if let Step::Property(name) = step { name } else { "0" });
    }
    let wrap = |inner, step: &Step| match step {
        Step::Property(name) => Value::Object([(name.clone(), inner)].into_iter().collect()),
        Step::FirstItem => Value::Array(vec![inner]),
    };
    (pointer, place.iter().rev().fold(value, wrap))
}

/// Lowest and highest value of the integer formats in JSON Schemas.
pub(super) fn integer_limits(format: &str) -> Option<[Value; 2]> {
    Some(match format {
        "int8" => [json!(i8::MIN), json!(i8::MAX)],
        "int16" => [json!(i16::MIN), json!(i16::MAX)],
        "int32" => [json!(i32::MIN), json!(i32::MAX)],
        "int64" | "int" => [json!(i64::MIN), json!(i64::MAX)],
        "uint8" => [json!(0), json!(u8::MAX)],
        "uint16" => [json!(0), json!(u16::MAX)],
        "uint32" => [json!(0), json!(u32::MAX)],
        "uint64" | "uint" => [json!(0), json!(u64::MAX)],
        _ => return None,
    })
}

/// True if a limit is that of the integer's format itself.
fn is_natural(schema: &Value, limit: &Value, side: usize) -> bool {
    let limits = schema.get("format").and_then(Value::as_str).and_then(integer_limits);
    limits.is_some_and(|limits| limits[side] == *limit)
}

/// True if the schema has the pattern of a decimal.
fn is_decimal(schema: &Value) -> bool {
    matches!(Schema::new(schema).text_type(), TextType::Decimal { scale } if schema["pattern"] == decimal::pattern(scale))
}

fn below(limit: &Value) -> Option<Value> {
    limit.as_i64().and_then(|limit| limit.checked_sub(1)).map(Value::from)
}

fn above(limit: &Value) -> Option<Value> {
    limit.as_u64().and_then(|limit| limit.checked_add(1)).map(Value::from)
}

/// A text of `length` characters.
fn text(length: u64) -> Option<Value> {
    (length <= LISTED_BODY_BYTES_MAX as u64).then(|| "a".repeat(length as usize).into())
}
