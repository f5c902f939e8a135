//! Generates the body of a command from its JSON Schema. Values come from small pools, from limits and from earlier steps, so
//! that commands meet. A body may still break its schema, such as a pattern; the kind's parser sorts those out.

use std::time::Duration;

use serde_json::{Map, Value, json};

use berth_types::decimal::{self, UNITS_MAX};
use berth_types::schema::{Schema, TextType};

use super::random::Random;
use crate::Timestamp;
use crate::family::REF;
use crate::json::push_segment;

/// The depth from which optional parts are left out, so that recursive types end.
const DEPTH_USUAL: usize = 6;
/// Limit on the schemas that are followed to reach one value.
const HOPS_MAX: usize = 64;
/// Limits on generated texts and arrays. Larger limits of a schema are not tried.
const LENGTH_MAX: usize = 4_096;
const ITEMS_MAX: usize = 64;
/// The greatest integer that every JSON parser reads exactly. It is the limit where a schema has none.
const INTEGER_MAX: i128 = (1 << 53) - 1;

/// A text or number that has occurred in a state, a body or a reply.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    /// The name of the nearest member around it.
    name: String,
    pub(super) pointer: String,
    pub(super) value: Value,
}

/// The sources of one body.
pub(super) struct Values<'a> {
    pub(super) random: &'a mut Random,
    /// The command's whole schema, for references.
    pub(super) root: &'a Value,
    /// The leaves of the receiver's state.
    pub(super) own: &'a [Leaf],
    /// The leaves of earlier steps.
    pub(super) seen: &'a [Leaf],
    /// The kinds and ids of the entities that get commands.
    pub(super) ids: &'a [(&'a str, &'a str)],
    pub(super) principals: &'a [&'a str],
    pub(super) now: Timestamp,
    /// The percentage of values that are at a limit.
    pub(super) extremes: usize,
}

/// The place of a value in a body.
#[derive(Clone, Copy, Default)]
struct Place<'a> {
    name: &'a str,
    depth: usize,
    hops: usize,
}

/// A body without extreme values, from the schema alone.
pub fn generate_body(schema: &Value, seed: u64) -> Value {
    let (random, now) = (&mut Random::new(seed, 0), crate::testing::start());
    Values { random, root: schema, own: &[], seen: &[], ids: &[], principals: &[], now, extremes: 0 }.body()
}

/// Returns a check of values against the schema, including its formats. No value fits an invalid schema. The check is boxed, because
/// a crate that calls the library itself compiles megabytes of its generic code again.
pub fn validator(schema: &Value) -> Box<dyn Fn(&Value) -> bool> {
    let validator = jsonschema::options().should_validate_formats(true).build(schema).ok();
    Box::new(move |value| validator.as_ref().is_some_and(|validator| validator.is_valid(value)))
}

/// The texts and numbers in a value.
pub(super) fn leaves(value: &Value) -> Vec<Leaf> {
    fn collect(value: &Value, name: &str, pointer: String, leaves: &mut Vec<Leaf>) {
        match value {
            Value::Array(items) => {
                (0..).zip(items).for_each(|(place, item)| collect(item, name, format!("{pointer}/{place}"), leaves));
            }
            Value::Object(members) => {
                members.iter().for_each(|(name, member)| collect(member, name, child(&pointer, name), leaves));
            }
            Value::String(text) if text.is_empty() => {}
            Value::String(_) | Value::Number(_) => {
                leaves.push(Leaf { name: name.to_owned(), pointer, value: value.clone() });
            }
            Value::Null | Value::Bool(_) => {}
        }
    }
    let mut leaves = Vec::new();
    collect(value, "", String::new(), &mut leaves);
    leaves
}

/// The JSON Pointer of a member.
pub(super) fn child(pointer: &str, name: &str) -> String {
    let mut pointer = pointer.to_owned();
    push_segment(&mut pointer, name);
    pointer
}

impl Values<'_> {
    pub(super) fn body(&mut self) -> Value {
        self.value(self.root, Place::default())
    }

    fn value(&mut self, schema: &Value, place: Place<'_>) -> Value {
        let place = Place { hops: place.hops + 1, ..place };
        if place.hops > HOPS_MAX {
            return Value::Null;
        }
        if let Some(value) = schema.get("const").or_else(|| self.random.pick(list(schema, "enum"))) {
            return value.clone();
        }
        let scale = if let TextType::Decimal { scale } = Schema::new(schema).text_type() { Some(scale) } else { None };
        // Every decimal has an example, which says little.
        let percent = if scale.is_some() { 10 } else { 50 };
        if let Some(example) = self.random.pick(list(schema, "examples")).filter(|_| self.random.chance(percent)) {
            return example.clone();
        }
        if let Some(combined) = self.combined(schema, place) {
            return self.value(&combined, place);
        }
        let referred: Vec<&str> = self.ids.iter().filter(|(kind, _)| schema[REF] == *kind).map(|(_, id)| *id).collect();
        if !referred.is_empty() && self.random.chance(80) {
            return self.random.pick(&referred).copied().into();
        }
        match self.type_of(schema, place) {
            "object" => self.object(schema, place),
            "array" => self.array(schema, place),
            "string" => match scale {
                Some(scale) => self.decimal(schema, scale, place).into(),
                None => self.known(place, Value::is_string).unwrap_or_else(|| self.text(schema, place).into()),
            },
            "integer" => self.integer(schema, place),
            "number" => self.number(schema, place),
            "boolean" => self.random.chance(50).into(),
            _ => Value::Null,
        }
    }

    /// Replaces a reference, `allOf`, or a choice of forms by the keywords that they stand for.
    fn combined(&mut self, schema: &Value, place: Place<'_>) -> Option<Value> {
        let keyword = ["$ref", "allOf", "oneOf", "anyOf"].into_iter().find(|keyword| schema.get(keyword).is_some())?;
        let mut combined = schema.as_object()?.clone();
        let parts = match combined.remove(keyword)? {
            Value::String(target) => vec![Schema::new(self.root).resolve(&target)?.json().clone()],
            Value::Array(parts) if keyword == "allOf" => parts,
            Value::Array(forms) => {
                let is_end = |form: &&Value| place.depth > DEPTH_USUAL && !form.to_string().contains("\"$ref\"");
                let ends: Vec<&Value> = forms.iter().filter(is_end).collect();
                vec![self.random.pick(&ends).copied().or_else(|| self.random.pick(&forms))?.clone()]
            }
            _ => return None,
        };
        for (keyword, value) in parts.iter().filter_map(Value::as_object).flatten() {
            match (keyword.as_str(), combined.get_mut(keyword), value.clone()) {
                ("properties", Some(Value::Object(known)), Value::Object(more)) => known.extend(more),
                ("required", Some(Value::Array(known)), Value::Array(more)) => known.extend(more),
                (_, _, value) => drop(combined.insert(keyword.clone(), value)),
            }
        }
        Some(combined.into())
    }

    fn type_of<'s>(&mut self, schema: &'s Value, place: Place<'_>) -> &'s str {
        match &schema["type"] {
            Value::String(name) => name,
            Value::Array(names) if place.depth > DEPTH_USUAL && names.contains(&json!("null")) => "null",
            Value::Array(names) => self.random.pick(names).and_then(Value::as_str).unwrap_or("null"),
            _ if place.depth == 0 || schema.get("properties").is_some() => "object",
            _ => self.random.one_of(["null", "boolean", "integer", "string", "array", "object", "object"]),
        }
    }

    fn object(&mut self, schema: &Value, place: Place<'_>) -> Value {
        let (mut members, depth) = (Map::new(), place.depth + 1);
        for (name, member) in schema["properties"].as_object().into_iter().flatten() {
            if Schema::new(schema).requires(name) || (depth <= DEPTH_USUAL && self.random.chance(60)) {
                members.insert(name.clone(), self.value(member, Place { name, depth, ..place }));
            }
        }
        let patterned = schema["patternProperties"].as_object().and_then(|patterns| patterns.values().next());
        let entry = patterned.unwrap_or(&schema["additionalProperties"]);
        if entry.is_object() || (*entry != false && schema.get("properties").is_none()) {
            for _ in 0..self.count(schema, ["minProperties", "maxProperties"], place) {
                let name = match self.random.pick(list(&schema["propertyNames"], "enum")) {
                    Some(Value::String(name)) => name.clone(),
                    // The keys of a map with integer keys.
                    _ if patterned.is_some() && self.random.chance(70) => self.random.below(3).to_string(),
                    _ => self.text(&schema["propertyNames"], place),
                };
                members.insert(name, self.value(entry, Place { depth, ..place }));
            }
        }
        members.into()
    }

    fn array(&mut self, schema: &Value, place: Place<'_>) -> Value {
        let (first, mut items) = (list(schema, "prefixItems"), Vec::new());
        for position in 0..self.count(schema, ["minItems", "maxItems"], place).max(first.len()) {
            let item = first.get(position).unwrap_or(&schema["items"]);
            let item = self.value(item, Place { depth: place.depth + 1, ..place });
            if schema["uniqueItems"] != true || !items.contains(&item) {
                items.push(item);
            }
        }
        items.into()
    }

    /// The size of an array or a map.
    fn count(&mut self, schema: &Value, [least, most]: [&str; 2], place: Place<'_>) -> usize {
        let (least, most) = (size(schema, least).unwrap_or(0), size(schema, most));
        let usual = if place.depth >= DEPTH_USUAL { 0 } else { self.random.one_of([0, 1, 1, 1, 2, 2, 3]) };
        let at_limit = most.filter(|most| *most <= ITEMS_MAX && place.depth <= 2 && self.is_extreme());
        at_limit.unwrap_or(usual).min(most.unwrap_or(usize::MAX)).max(least.min(LENGTH_MAX))
    }

    /// Sometimes a value that a member of the same name has had, or any value of the receiver's state.
    fn known(&mut self, place: Place<'_>, fits: fn(&Value) -> bool) -> Option<Value> {
        for (leaves, is_named, percent) in [(self.own, true, 50), (self.seen, true, 25), (self.own, false, 15)] {
            let is_candidate = |leaf: &&Leaf| fits(&leaf.value) && (!is_named || leaf.name == place.name);
            let candidates: Vec<&Leaf> = leaves.iter().filter(is_candidate).collect();
            if let Some(leaf) = self.random.pick(&candidates).filter(|_| self.random.chance(percent)) {
                return Some(leaf.value.clone());
            }
        }
        let any = self.random.pick(self.seen).filter(|leaf| fits(&leaf.value) && self.random.chance(5));
        any.map(|leaf| leaf.value.clone())
    }

    fn text(&mut self, schema: &Value, place: Place<'_>) -> String {
        let (letter, later) = (self.random.one_of(["a", "b"]), self.random.one_of([0, 1, 60, 3_600, 86_400]));
        let time = match self.random.chance(10) {
            true => Timestamp::from_micros(self.now.as_micros().saturating_sub(1_000_000)),
            false => self.now + Duration::from_secs(later),
        };
        match schema["format"].as_str().unwrap_or_default() {
            "date-time" => return time.to_string(),
            "date" => return time.to_string().chars().take("2026-01-01".len()).collect(),
            "email" => return format!("{letter}@example.com"),
            "uri" => return format!("https://example.com/{letter}"),
            "uuid" => return format!("00000000-0000-4000-8000-00000000000{letter}"),
            "json-pointer" => return self.random.one_of(["", "/a", "/b", "/0", "/a/a"]).to_owned(),
            _ => {}
        }
        let (least, most) = (size(schema, "minLength").unwrap_or(0), size(schema, "maxLength").unwrap_or(usize::MAX));
        let text = if self.is_extreme() {
            let longest = "x".repeat(if most <= LENGTH_MAX { most } else { 300 });
            self.random.one_of(["", " ", "A", "ä/\"😀", &longest]).to_owned()
        } else {
            self.name(place.name).unwrap_or(letter).to_owned()
        };
        let padding = std::iter::repeat_n('a', least.min(LENGTH_MAX).saturating_sub(text.chars().count()));
        text.chars().chain(padding).take(most).collect()
    }

    /// An id or a principal. A member such as `productId` mostly gets an id of the kind `product`, or the last segment of
    /// one of `shop.product`.
    fn name(&mut self, member: &str) -> Option<&str> {
        if let Some(principal) = self.random.pick(self.principals).filter(|_| self.random.chance(20)) {
            return Some(principal);
        }
        let member = member.to_lowercase();
        let named: Vec<_> =
            self.ids.iter().filter(|(kind, _)| member.contains(&last(kind, '.').replace('-', ""))).collect();
        let named = self.random.pick(&named).copied().filter(|_| self.random.chance(90));
        named
            .or_else(|| self.random.pick(self.ids))
            .map(|(kind, id)| if kind.contains('.') { last(id, '/') } else { id })
    }

    fn integer(&mut self, schema: &Value, place: Place<'_>) -> Value {
        let limit = |keyword: &str| schema[keyword].as_number()?.as_i128().or(Some(schema[keyword].as_f64()? as i128));
        let least = limit("minimum").or(limit("exclusiveMinimum").map(|limit| limit.saturating_add(1)));
        let most = limit("maximum").or(limit("exclusiveMaximum").map(|limit| limit.saturating_sub(1)));
        let (least, most) = (least.unwrap_or(-INTEGER_MAX), most.unwrap_or(INTEGER_MAX));
        let known = self.known(place, |value| value.is_i64() || value.is_u64());
        let known = known.as_ref().and_then(|known| known.as_number()?.as_i128());
        let integer = match known {
            _ if self.is_extreme() => self.random.one_of([least, most, most, 0]),
            Some(known) => known + self.random.one_of([0, 0, 0, 0, 1, -1]),
            // Kinds in TypeScript have times in milliseconds.
            None if is_time(place.name) && self.random.chance(50) => {
                i128::from(self.now.as_micros() / 1_000) + self.random.one_of([0, 1_000, 60_000, 3_600_000])
            }
            None => {
                least.saturating_sub(1).max(0).saturating_add(self.random.one_of([1, 1, 1, 2, 2, 3, 5, 10, 100, 0, -1]))
            }
        };
        let step = limit("multipleOf").unwrap_or(1).max(1);
        let integer = if integer % step == 0 { integer } else { integer.saturating_mul(step) }.min(most).max(least);
        i64::try_from(integer).map_or_else(|_| u64::try_from(integer).unwrap_or(u64::MAX).into(), Value::from)
    }

    fn number(&mut self, schema: &Value, place: Place<'_>) -> Value {
        if let Some(known) = self.known(place, Value::is_number) {
            return known;
        }
        let limit = |inclusive: &str, exclusive: &str| schema[inclusive].as_f64().or(schema[exclusive].as_f64());
        let least = limit("minimum", "exclusiveMinimum").unwrap_or(-1e15);
        let most = limit("maximum", "exclusiveMaximum").unwrap_or(1e15);
        let usual = least.max(0.0) + self.random.one_of([0.0, 0.1, 0.2, 0.5, 1.0, 2.0, 100.0, -1.0]);
        let number = if self.is_extreme() { self.random.one_of([least, most]) } else { usual };
        number.min(most).max(least).into()
    }

    /// Sometimes a known amount or its neighbour, so that a payment meets a balance.
    fn decimal(&mut self, schema: &Value, scale: u8, place: Place<'_>) -> String {
        let known = self.known(place, Value::is_string).and_then(|known| decimal::parse(known.as_str()?, scale).ok());
        let one = 10_i64.pow(scale.into());
        let units = match known {
            _ if self.is_extreme() => self.random.one_of([-UNITS_MAX, UNITS_MAX, UNITS_MAX, 0]),
            Some(known) => known + self.random.one_of([0, 0, 0, 0, 1, -1]),
            None => self.random.one_of([one, one, 2 * one, 5 * one, one / 10, one / 5, 10 * one - 1, 1, 0, -one]),
        };
        decimal::format(decimal::clamp(units, schema, scale).into(), scale)
    }

    fn is_extreme(&mut self) -> bool {
        self.random.chance(self.extremes)
    }
}

fn last(text: &str, separator: char) -> &str {
    text.rsplit(separator).next().unwrap_or(text)
}

fn is_time(member: &str) -> bool {
    ["at", "until", "time", "deadline"].contains(&member) || ["At", "Until"].iter().any(|end| member.ends_with(end))
}

fn list<'a>(schema: &'a Value, keyword: &str) -> &'a [Value] {
    schema[keyword].as_array().map_or(&[], Vec::as_slice)
}

fn size(schema: &Value, keyword: &str) -> Option<usize> {
    schema[keyword].as_u64().map(|size| usize::try_from(size).unwrap_or(usize::MAX))
}
