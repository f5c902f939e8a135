//! Follows `$ref` within one document, and replaces references by their targets. Nothing is fetched from elsewhere. Pure.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use super::Schema;

/// The keywords that have one subschema, a list of them, and one for each name.
const ONE: [&str; 10] = [
    "items",
    "additionalProperties",
    "unevaluatedProperties",
    "unevaluatedItems",
    "propertyNames",
    "contains",
    "not",
    "if",
    "then",
    "else",
];
const LISTS: [&str; 4] = ["anyOf", "oneOf", "allOf", "prefixItems"];
const NAMED: [&str; 3] = ["properties", "patternProperties", "dependentSchemas"];
/// The keywords that only hold the targets of references.
const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];
/// The keywords of which the one beside a reference replaces that of its target.
const NOTES: [&str; 6] = ["title", "description", "default", "examples", "deprecated", "$comment"];
/// Keywords that change each other's meaning, so that they cannot be joined from two schemas.
const GROUPS: [&[&str]; 3] = [
    &["properties", "patternProperties", "additionalProperties", "unevaluatedProperties"],
    &["prefixItems", "items", "unevaluatedItems"],
    &["if", "then", "else"],
];

/// Limits on the copies that replace the references of one schema, because each level of references may double them.
const COPIED_BYTES_MAX: usize = 4 * 1024 * 1024;
const DEPTH_MAX: usize = 48;

impl<'a> Schema<'a> {
    /// The target of this subschema's `$ref`.
    pub fn referred(self) -> Option<Self> {
        self.resolve(self.json["$ref"].as_str()?)
    }

    /// The target of a reference such as `#/$defs/user`.
    pub fn resolve(self, reference: &str) -> Option<Self> {
        let pointer = reference.strip_prefix('#')?;
        let decoded = percent_encoding::percent_decode_str(pointer).decode_utf8_lossy();
        self.root.pointer(&decoded).or_else(|| self.root.pointer(pointer)).map(|json| self.with(json))
    }

    /// The subschema as if it had been written without references. Those to a type that contains itself stay, as do those that
    /// lead nowhere or are beyond the limits. It is borrowed if none is replaced.
    pub fn inlined(self) -> Cow<'a, Value> {
        if !has_reference(self.json) {
            return Cow::Borrowed(self.json);
        }
        let mut inliner = Inliner { document: self, are_recursive: BTreeMap::new(), copied_bytes: 0 };
        let mut copy = self.json.clone();
        inliner.inline(&mut copy, 0);
        if inliner.copied_bytes == 0 {
            return Cow::Borrowed(self.json);
        }
        if !has_reference(&copy) {
            remove_definitions(&mut copy);
        }
        Cow::Owned(copy)
    }

    /// True if this subschema contains a reference to itself, directly or not.
    fn is_recursive(self) -> bool {
        let (mut waiting, mut seen) = (vec![self], BTreeSet::new());
        while let Some(schema) = waiting.pop() {
            let target = schema.referred();
            if target.is_some_and(|target| std::ptr::eq(target.json, self.json)) {
                return true;
            }
            waiting.extend(target.filter(|target| seen.insert(std::ptr::from_ref(target.json))));
            waiting.extend(inner(schema.json).map(|json| schema.with(json)));
        }
        false
    }
}

struct Inliner<'a> {
    document: Schema<'a>,
    /// By the address of a target.
    are_recursive: BTreeMap<*const Value, bool>,
    copied_bytes: usize,
}

impl Inliner<'_> {
    fn inline(&mut self, schema: &mut Value, depth: usize) {
        inner_mut(schema).for_each(|inner| self.inline(inner, depth + 1));
        let Some(target) = schema["$ref"].as_str().and_then(|reference| self.document.resolve(reference)) else {
            return;
        };
        let known = self.are_recursive.entry(std::ptr::from_ref(target.json));
        if *known.or_insert_with(|| target.is_recursive()) || depth > DEPTH_MAX || self.copied_bytes > COPIED_BYTES_MAX
        {
            return;
        }
        let mut copy = target.json.clone();
        self.copied_bytes += copy.to_string().len();
        self.inline(&mut copy, depth + 1);
        let Value::Object(mut own) = schema.take() else { return };
        own.remove("$ref");
        *schema = joined(own, copy);
    }
}

/// One schema for the keywords beside a reference, and its target.
fn joined(mut own: Map<String, Value>, target: Value) -> Value {
    let mut keywords = match target {
        Value::Object(keywords) => keywords,
        Value::Bool(false) => return target,
        _ => return own.into(),
    };
    keywords.retain(|keyword, _| !DEFINITIONS.contains(&keyword.as_str()));
    let clashes =
        |(keyword, says): (&String, &Value)| match GROUPS.iter().find(|group| group.contains(&keyword.as_str())) {
            Some(group) => group.iter().any(|other| keywords.contains_key(*other)),
            None => !NOTES.contains(&keyword.as_str()) && keywords.get(keyword).is_some_and(|other| other != says),
        };
    if !own.iter().any(clashes) {
        keywords.extend(own);
        return keywords.into();
    }
    if let Value::Array(parts) = own.entry("allOf").or_insert_with(|| json!([])) {
        parts.push(keywords.into());
    }
    own.into()
}

fn has_reference(schema: &Value) -> bool {
    schema["$ref"].is_string() || inner(schema).any(has_reference)
}

fn remove_definitions(schema: &mut Value) {
    if let Value::Object(keywords) = schema {
        keywords.retain(|keyword, _| !DEFINITIONS.contains(&keyword.as_str()));
    }
    inner_mut(schema).for_each(remove_definitions);
}

/// The subschemas directly inside one, without its definitions.
fn inner(schema: &Value) -> impl Iterator<Item = &Value> {
    schema.as_object().into_iter().flatten().flat_map(|(keyword, says)| match says {
        Value::Array(all) if LISTS.contains(&keyword.as_str()) => all.iter().collect(),
        Value::Object(all) if NAMED.contains(&keyword.as_str()) => all.values().collect(),
        one => Vec::from_iter(ONE.contains(&keyword.as_str()).then_some(one)),
    })
}

fn inner_mut(schema: &mut Value) -> impl Iterator<Item = &mut Value> {
    schema.as_object_mut().into_iter().flatten().flat_map(|(keyword, says)| match (keyword.as_str(), says) {
        (keyword, one) if ONE.contains(&keyword) => vec![one],
        (keyword, Value::Array(all)) if LISTS.contains(&keyword) => all.iter_mut().collect(),
        (keyword, Value::Object(all)) if NAMED.contains(&keyword) => all.values_mut().collect(),
        _ => Vec::new(),
    })
}
