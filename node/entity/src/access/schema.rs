//! Reduces the JSON Schema of a state to some of its fields. Pure.
//!
//! A path here has only names. It leads through arrays to the fields of their elements, and `[]` in it is part of a name.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use berth_types::field_path::FieldPath;
use berth_types::schema::{Forms, Schema};

/// Limits on the references that one selection follows, in all and inside each other. They may form cycles.
const REFERENCES_MAX: usize = 4096;
const DEPTH_MAX: usize = 32;

/// The names that remain of a path.
type Rest<'p> = &'p [&'p str];

/// The path of a shown field, in any spelling. `[]` is part of a name wherever the state can have that name, as a map can. Release
/// 0.3.0 knew no other reading, and its kinds must not come to show more.
pub(crate) fn shown_path(state: &Value, spelling: &str) -> String {
    let forms = Forms::new(state);
    if has(state, spelling) || forms.at(&forms.complete(spelling)).is_empty() {
        return spelling.to_owned();
    }
    names_of(&FieldPath::parse(spelling))
}

/// The names of a path, joined by dots.
pub(super) fn names_of(path: &FieldPath) -> String {
    path.names().collect::<Vec<_>>().join(".")
}

/// True if the schema has a field at this path.
pub(super) fn has(state: &Value, path: &str) -> bool {
    Reducer::default().run(state, &[path]).is_some()
}

/// The schema of a state that has only the fields at these paths. Only a recursive type leaves a reference in it.
pub(super) fn select(state: &Value, paths: &[&str]) -> Value {
    Reducer::default().run(state, paths).unwrap_or_else(|| json!({ "type": "object", "properties": {} }))
}

/// The schema of the states that several groups of readers get, each with the fields at its own paths. A field is required only
/// if every group that gets its object has it.
pub(super) fn select_for_all(state: &Value, groups: &[&[String]]) -> Value {
    let all: Vec<&str> = groups.iter().copied().flatten().map(String::as_str).collect();
    let mut selected = select(state, &all);
    let names: Vec<Vec<Vec<&str>>> =
        groups.iter().map(|paths| paths.iter().map(|path| path.split('.').collect()).collect()).collect();
    let groups: Vec<Vec<Rest<'_>>> = names.iter().map(|paths| paths.iter().map(Vec::as_slice).collect()).collect();
    relax(&mut selected, &groups);
    selected
}

/// Makes the fields optional that some group lacks. Each group has the paths that remain of its own at this place.
fn relax(schema: &mut Value, groups: &[Vec<Rest<'_>>]) {
    let partial: Vec<&Vec<Rest<'_>>> =
        groups.iter().filter(|paths| !paths.iter().any(|path| path.is_empty())).collect();
    let Some(keywords) = schema.as_object_mut().filter(|_| !partial.is_empty()) else { return };
    // Without a name, this is for all entries of a map.
    let below = |name: Option<&str>| -> Vec<Vec<Rest<'_>>> {
        let rests = partial.iter().map(|paths| {
            let leading = paths.iter().filter(|path| name.is_none_or(|name| path[0] == name));
            leading.map(|path| &path[1..]).collect::<Vec<_>>()
        });
        rests.filter(|paths| !paths.is_empty()).collect()
    };

    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("required", Value::Array(names)) => names.retain(|name| below(name.as_str()).len() == partial.len()),
            ("properties", Value::Object(properties)) => {
                properties.iter_mut().for_each(|(name, property)| relax(property, &below(Some(name))));
            }
            ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(forms)) => {
                forms.iter_mut().for_each(|form| relax(form, groups));
            }
            ("items", items) => relax(items, groups),
            ("additionalProperties", entries) => relax(entries, &below(None)),
            _ => {}
        }
    }
}

/// The schemas of the values of a map.
pub(super) fn entries(schema: Schema<'_>) -> impl Iterator<Item = Schema<'_>> {
    schema.entries().filter(|entry| *entry.json() != false)
}

#[derive(Default)]
struct Reducer {
    /// The references that were followed, and those among them that enclose the present subschema.
    references: usize,
    depth: usize,
}

impl Reducer {
    fn run(&mut self, state: &Value, paths: &[&str]) -> Option<Value> {
        let paths: Vec<FieldPath> = paths.iter().map(|path| FieldPath::literal(path)).collect();
        let names: Vec<Vec<&str>> = paths.iter().map(|path| path.names().collect()).collect();
        self.reduce(Schema::new(state), &names.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Keeps what `paths` lead to; a path that has ended keeps everything. Returns `None` if none leads anywhere.
    fn reduce(&mut self, schema: Schema<'_>, paths: &[Rest<'_>]) -> Option<Value> {
        if paths.iter().any(|path| path.is_empty()) {
            let whole = schema.inlined();
            self.references += usize::from(matches!(whole, Cow::Owned(_)));
            return Some(whole.into_owned());
        }
        if paths.is_empty() || schema.json().get("$ref").is_none() {
            return self.reduce_forms(schema, paths);
        }
        self.references += 1;
        if self.references > REFERENCES_MAX || self.depth == DEPTH_MAX || schema.referred().is_none() {
            // The reference stays, so that the field is refused.
            return Some(schema.json().clone());
        }
        self.depth += 1;
        let reduced = self.reduce_forms(schema, paths);
        self.depth -= 1;
        reduced
    }

    fn reduce_forms(&mut self, schema: Schema<'_>, paths: &[Rest<'_>]) -> Option<Value> {
        let mut forms: Vec<Value> = schema.alternatives().filter_map(|form| self.reduce(form, paths)).collect();
        forms.extend(self.reduce_object(schema, paths));
        let items = schema.json().get("items").and_then(|items| self.reduce(schema.with(items), paths));
        forms.extend(items.map(|items| json!({ "type": "array", "items": items })));
        let is_nullable = |form: Schema<'_>| form.referred().unwrap_or(form).has_type("null");
        if !forms.is_empty() && (schema.has_type("null") || schema.unions().flatten().any(is_nullable)) {
            forms.push(json!({ "type": "null" }));
        }
        if forms.len() > 1 { Some(json!({ "anyOf": forms })) } else { forms.pop() }
    }

    fn reduce_object(&mut self, schema: Schema<'_>, paths: &[Rest<'_>]) -> Option<Value> {
        let mut below: BTreeMap<&str, Vec<Rest<'_>>> = BTreeMap::new();
        for (name, rest) in paths.iter().filter_map(|path| path.split_first()).filter(|(name, _)| !name.is_empty()) {
            below.entry(name).or_default().push(rest);
        }
        let anything = json!({});
        let other = entries(schema).next().or(schema.is_free_form().then(|| Schema::new(&anything)));
        let property = |(name, rest): (&str, Vec<Rest<'_>>)| {
            Some((name.to_owned(), self.reduce(schema.property(name).or(other)?, &rest)?))
        };
        let properties: Map<String, Value> = below.into_iter().filter_map(property).collect();
        let required: Vec<&str> = schema.required().filter(|name| properties.contains_key(*name)).collect();
        (!properties.is_empty()).then(|| json!({ "type": "object", "properties": properties, "required": required }))
    }
}
