//! Cuts a large state down to the part that its schema has yet to check. Pure.
//!
//! The state before it fits the schema. So a member that has not changed still fits, provided that the schema judges each member by
//! itself. The *excerpt* leaves such members out. If it fits the schema, so does the state. The reverse need not hold, so the
//! caller then checks the whole state. Where a schema relates members to each other, as `uniqueItems` does, all of them stay.

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::Value;

use super::outline::{LARGE_BYTES, Member, Members, Outline};
use crate::STORED_DEPTH_MAX;

/// The keywords that check nothing.
const NOTES: [&str; 11] = [
    "$schema",
    "$defs",
    "definitions",
    "$comment",
    "title",
    "description",
    "default",
    "examples",
    "deprecated",
    "readOnly",
    "writeOnly",
];
/// The keywords that allow an excerpt.
const SEPARATE: [&str; 10] = [
    "type",
    "properties",
    "additionalProperties",
    "propertyNames",
    "required",
    "minProperties",
    "maxProperties",
    "items",
    "minItems",
    "maxItems",
];
/// Limit on the references and unions that lead from one schema to the next, for one value.
const HOPS_MAX: usize = 8;

pub(super) fn of(schema: &Value, before: &Outline, after: &Outline) -> Vec<u8> {
    let mut cutter = Cutter { root: schema, before, after, excerpt: Vec::new() };
    cutter.value(schema, 0..before.json().len(), 0..after.json().len(), 0);
    cutter.excerpt
}

struct Cutter<'a> {
    root: &'a Value,
    before: &'a Outline,
    after: &'a Outline,
    excerpt: Vec<u8>,
}

impl<'a> Cutter<'a> {
    /// Writes the value at `new`. The one at `old` fits the same schema.
    fn value(&mut self, schema: &'a Value, old: Range<usize>, new: Range<usize>, depth: usize) {
        let (before, after, length) = (self.before, self.after, self.excerpt.len());
        let is_cut = new.len() >= LARGE_BYTES
            && depth < STORED_DEPTH_MAX
            && (before.members(old).zip(after.members(new.clone())))
                .is_some_and(|(old, new)| self.members(schema, &old, &new, depth).is_some());
        if !is_cut {
            self.excerpt.truncate(length);
            self.excerpt.extend_from_slice(&after.json()[new]);
        }
    }

    /// `None` if all members must stay.
    fn members(&mut self, schema: &'a Value, old: &Members<'a>, new: &Members<'a>, depth: usize) -> Option<()> {
        let schema = self.form(schema, old, new).filter(|_| old.is_array() == new.is_array())?;
        let (brackets, least, most) =
            if new.is_array() { (b"[]", "minItems", "maxItems") } else { (b"{}", "minProperties", "maxProperties") };
        let limit = |keyword: &str| schema.get(keyword).and_then(Value::as_f64);
        if limit(most).is_some_and(|most| new.count() as f64 > most) {
            return None;
        }
        let least = limit(least).unwrap_or_default();
        let required: Vec<String> = schema["required"].as_array().into_iter().flatten().map(Value::to_string).collect();

        // Most events change one place, so only the members between the equal ends are looked up.
        let equal = |(old, new): &(Member<'_>, Member<'_>)| old.text == new.text;
        let head = old.all().zip(new.all()).take_while(equal).count();
        let tail = old.all().rev().zip(new.all().rev()).take(old.count().min(new.count()) - head);
        let tail = tail.take_while(equal).count();
        let between: BTreeSet<&[u8]> = old.all().take(old.count() - tail).skip(head).map(|it| it.text).collect();

        self.excerpt.push(brackets[0]);
        let mut comma: &[u8] = b"";
        for (index, member) in new.all().enumerate() {
            let is_known = index < head || index >= new.count() - tail || between.contains(member.text);
            let is_required = required.iter().any(|name| member.text.starts_with(name.as_bytes()));
            if is_known && !is_required && index as f64 >= least {
                continue;
            }
            let value = Some(member.value()).filter(|value| !value.is_empty())?;
            self.excerpt.extend_from_slice(std::mem::replace(&mut comma, b","));
            self.excerpt.extend_from_slice(&member.text[..member.text.len() - value.len()]);
            let earlier = || if new.is_array() { old.get(index) } else { old.named(member.name()) };
            match (value.len() >= LARGE_BYTES).then(earlier).flatten() {
                Some(earlier) => self.value(schema_of(schema, &member)?, earlier.place(), member.place(), depth + 1),
                None => self.excerpt.extend_from_slice(value),
            }
        }
        self.excerpt.push(brackets[1]);
        Some(())
    }

    /// The one schema that applies to both values, if it judges each member by itself.
    fn form(&self, mut schema: &'a Value, old: &Members<'_>, new: &Members<'_>) -> Option<&'a Value> {
        for _ in 0..HOPS_MAX {
            let Value::Object(keywords) = schema else { return (schema == true).then_some(schema) };
            let checking: Vec<&str> = keywords.keys().map(String::as_str).filter(|it| !NOTES.contains(it)).collect();
            schema = match checking[..] {
                ["$ref"] => self.root.pointer(schema["$ref"].as_str()?.strip_prefix('#')?)?,
                [union @ ("anyOf" | "oneOf")] => {
                    let forms = schema[union].as_array()?.iter();
                    let open: Vec<&Value> = forms.filter(|it| !(excludes(it, old) && excludes(it, new))).collect();
                    let [only] = open[..] else { return None };
                    only
                }
                _ if schema["items"].is_array() => return None,
                _ => return checking.iter().all(|keyword| SEPARATE.contains(keyword)).then_some(schema),
            };
        }
        None
    }
}

/// True if a form of a union has another type than the value, or another tag. It then refuses the excerpt too.
fn excludes(form: &Value, value: &Members<'_>) -> bool {
    if form["type"].as_str().is_some_and(|name| name != if value.is_array() { "array" } else { "object" }) {
        return true;
    }
    let mut required = form["required"].as_array().into_iter().flatten();
    !value.is_array()
        && required.any(|name| {
            let tag = name.as_str().map(|name| &form["properties"][name]["const"]).filter(|tag| tag.is_string());
            let found = || value.named(name.to_string().as_bytes());
            tag.is_some_and(|tag| found().is_none_or(|found| found.value() != tag.to_string().as_bytes()))
        })
}

fn schema_of<'a>(schema: &'a Value, member: &Member<'_>) -> Option<&'a Value> {
    let own = match member.name() {
        [] => schema.get("items"),
        name => {
            let name: String = serde_json::from_slice(name).ok()?;
            schema["properties"].get(name).or_else(|| schema.get("additionalProperties"))
        }
    };
    Some(own.unwrap_or(&Value::Bool(true)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn excerpt(schema: &Value, before: &Value, after: &Value) -> Value {
        let outline = |value: &Value| Outline::new(value.to_string().into()).unwrap();
        serde_json::from_slice(&of(schema, &outline(before), &outline(after))).unwrap()
    }

    fn numbers(range: Range<i32>) -> Value {
        range.collect()
    }

    #[test]
    fn unchanged_members_are_left_out() {
        let list = json!({ "type": "array", "items": { "type": "integer" }, "minItems": 1, "maxItems": 2000 });
        let form = |tag: &str| json!({ "properties": { "is": { "const": tag }, "list": { "$ref": "#/$defs/list" } }, "required": ["is", "list"] });
        let schema = json!({ "$defs": { "list": list }, "oneOf": [form("a"), form("b"), { "type": "null" }] });
        let state = |tag: &str, list: Value| json!({ "is": tag, "list": list, "more": "same" });
        let before = state("a", numbers(0..1500));
        assert_eq!(excerpt(&schema, &before, &before), json!({ "is": "a", "list": [0] }));
        assert_eq!(excerpt(&schema, &before, &state("a", numbers(5..1502)))["list"], json!([5, 1500, 1501]));
        let (too_long, other_form) = (state("a", numbers(0..2001)), state("b", numbers(0..1500)));
        assert_eq!(excerpt(&schema, &before, &too_long)["list"], too_long["list"]);
        assert_eq!(excerpt(&schema, &before, &other_form), other_form);
    }

    #[test]
    fn related_members_all_stay() {
        let (before, after) = (numbers(0..1500), numbers(1..1501));
        for schema in [
            json!({ "uniqueItems": true }),
            json!({ "prefixItems": [{ "const": 0 }] }),
            json!({ "contains": { "const": 0 } }),
            json!({ "anyOf": [{ "items": { "maximum": 1499 } }, { "items": { "minimum": 1500 } }] }),
            json!({ "$ref": "#" }),
        ] {
            assert_eq!(excerpt(&schema, &before, &after), after, "{schema}");
        }
    }
}
