//! Copies the parts of a JSON value that a schema describes, and nothing else. Stored events may be of another release, whose
//! further fields this one does not know to be harmless. Pure.

use std::collections::BTreeMap;

use serde_json::Value;

use berth_types::field_path::{FieldPath, Step};
use berth_types::schema::Schema;

use super::members;
use super::schema::entries;

/// The values that a schema allows, as far as that matters for copying. The default allows only `null`.
#[derive(Debug, Default)]
pub(super) struct Shape {
    is_free_form: bool,
    has_text: bool,
    /// True if numbers or booleans are allowed.
    has_others: bool,
    /// Set if objects are allowed.
    fields: Option<BTreeMap<String, Shape>>,
    /// Set for a map: the shape of the values whose keys are not among `fields`.
    entries: Option<Box<Shape>>,
    /// Set if arrays are allowed.
    items: Option<Box<Shape>>,
}

impl Shape {
    /// Returns `None` for a recursive type. The caller has inlined all other references.
    pub(super) fn of(schema: &Value) -> Option<Self> {
        let mut shape = Self::default();
        shape.add(Schema::new(schema)).map(|()| shape)
    }

    /// Returns the described parts of `json`, or `{}` if there are none or it is malformed.
    pub(super) fn copy(&self, json: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(json.len());
        let is_copied = std::str::from_utf8(json).is_ok_and(|json| self.write(json.trim_ascii(), &mut out));
        if is_copied { out } else { b"{}".to_vec() }
    }

    /// True if the field at this path can hold principals.
    pub(super) fn has_members_at(&self, path: &FieldPath) -> bool {
        let is_text = |shape: &Self| shape.has_text || shape.is_free_form;
        let field = path.steps().try_fold(self, |shape, step| match step {
            Step::Member(name) => shape.field(name),
            Step::Elements => shape.items.as_deref(),
        });
        field.is_some_and(|field| {
            is_text(field) || field.entries.is_some() || field.items.as_deref().is_some_and(is_text)
        })
    }

    /// Allows the values of another schema too.
    fn add(&mut self, schema: Schema<'_>) -> Option<()> {
        if schema.json().get("$ref").is_some() {
            return None;
        }
        let listed = schema.listed().unwrap_or_default();
        self.is_free_form |= schema.is_free_form();
        self.has_text |= schema.has_type("string") || listed.iter().any(Value::is_string);
        self.has_others |= ["number", "integer", "boolean"].into_iter().any(|name| schema.has_type(name))
            || listed.iter().any(|value| value.is_number() || value.is_boolean());
        if schema.has_type("object") || schema.json().get("properties").is_some() {
            let fields = self.fields.get_or_insert_default();
            for (name, property) in schema.properties() {
                fields.entry(name.to_owned()).or_default().add(property)?;
            }
            entries(schema).try_for_each(|entry| self.entries.get_or_insert_default().add(entry))?;
        }
        if schema.has_type("array") {
            let items = self.items.get_or_insert_default();
            schema.items().try_for_each(|form| items.add(form))?;
        }
        schema.alternatives().try_for_each(|form| self.add(form))
    }

    fn field(&self, name: &str) -> Option<&Self> {
        self.fields.as_ref()?.get(name).or(self.entries.as_deref())
    }

    /// Appends the described parts of a value. Returns false, and leaves the caller to cut `out` back, if the value has a type
    /// that the shape lacks. The recursion is as deep as the shape at most.
    fn write(&self, json: &str, out: &mut Vec<u8>) -> bool {
        let is_whole = match json.as_bytes().first() {
            None => false,
            _ if self.is_free_form => true,
            Some(b'{') => return self.fields.is_some() && self.write_members(json, *b"{}", out),
            Some(b'[') => return self.items.is_some() && self.write_members(json, *b"[]", out),
            Some(b'"') => self.has_text,
            Some(_) => self.has_others || json == "null",
        };
        if is_whole {
            out.extend_from_slice(json.as_bytes());
        }
        is_whole
    }

    fn write_members(&self, json: &str, [open, close]: [u8; 2], out: &mut Vec<u8>) -> bool {
        out.push(open);
        let first = out.len();
        let is_sound = members::each(json, |key, value| {
            let shape = match key {
                Some(key) => members::text(key).and_then(|name| self.field(&name)),
                None => self.items.as_deref(),
            };
            let Some(shape) = shape else { return };
            let before = out.len();
            if before > first {
                out.push(b',');
            }
            if let Some(key) = key {
                out.extend_from_slice(key.as_bytes());
                out.push(b':');
            }
            if !shape.write(value, out) {
                out.truncate(before);
            }
        });
        out.push(close);
        is_sound
    }
}
