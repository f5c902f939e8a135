//! Removes newer fields from JSON, and puts them back. All other members keep their order and their text. Each function returns
//! `None` if it has nothing to change.

use std::collections::BTreeMap;
use std::ptr;

use serde_json::Value;
use serde_json::value::RawValue;

use super::shape::Shape;
use super::{Names, label};
use crate::STORED_DEPTH_MAX;
use crate::call::Members;

/// The way to find the forms that an object may have.
#[derive(Clone, Copy)]
enum Matching {
    Fields,
    /// For a state that mixes the fields of several deployments, and so fits none of their forms exactly.
    Tags,
}

impl Names {
    /// Removes these fields wherever the schema forbids them.
    pub(in crate::script) fn strip(&self, schema: &Value, json: &str) -> Option<String> {
        self.stripped(&|| Shape::all(schema, schema), json, Matching::Fields, 0)
    }

    /// Removes these fields from the places of a state where none of its schemas has them.
    pub(in crate::script) fn strip_misplaced(&self, schemas: &[&Value], json: &str) -> Option<String> {
        let shapes = || schemas.iter().flat_map(|schema| Shape::all(schema, schema)).collect();
        self.stripped(&shapes, json, Matching::Tags, 0)
    }

    /// Removes these fields from the objects that `json` has copied unchanged from `state`, which has this schema.
    pub(in crate::script) fn strip_copies(&self, schema: &Value, state: &str, json: &str) -> Option<String> {
        let (stripped, mut result) = (self.strip(schema, state)?, json.to_owned());
        let mut waiting = vec![(state, stripped.as_str())];
        while let Some((whole, known)) = waiting.pop().filter(|_| self.occur_in(&result)) {
            if whole != known {
                // Within a string, its quotes would be escaped.
                result = result.replace(whole, known);
                let wholes = parts_of(whole);
                waiting.extend(parts_of(known).into_iter().filter_map(|(at, part)| Some((*wholes.get(&at)?, part))));
            }
        }
        (result != json).then_some(result)
    }

    /// Adds the fields that the state `before` has and the schema forbids to the state `after`. The objects inside get none, because
    /// one that is built anew may stand for something else than the one that had its place, as the next holder of a seat does.
    pub(in crate::script) fn put_back(&self, schema: &Value, before: &str, after: &str) -> Option<String> {
        let (old, new): (Members, Members) = (serde_json::from_str(before).ok()?, serde_json::from_str(after).ok()?);
        let shapes = Shape::all(schema, schema);
        let (old_forms, forms) = (Shape::by_fields(&shapes, &old, self), Shape::by_fields(&shapes, &new, self));
        if !forms.iter().any(|form| old_forms.iter().any(|old| ptr::eq(*old, *form))) {
            return None;
        }
        let missing: Vec<_> =
            old.0.iter().filter(|(name, _)| self.is_newer(&old_forms, name) && !new.has(name)).collect();
        if missing.is_empty() {
            return None;
        }
        let parts: Vec<_> = new.0.iter().chain(missing).map(|(name, value)| label(name) + value.get()).collect();
        Some(format!("{{{}}}", parts.join(",")))
    }

    fn stripped(&self, shapes: Shapes<'_, '_>, json: &str, matching: Matching, depth: usize) -> Option<String> {
        if depth > STORED_DEPTH_MAX || !self.occur_in(json) {
            return None;
        }
        let (shapes, mut parts, mut is_changed) = (shapes(), Vec::new(), false);
        if json.starts_with('[') {
            for (place, item) in serde_json::from_str::<Vec<&RawValue>>(json).ok()?.into_iter().enumerate() {
                let changed = self.stripped(&|| Shape::of_item(&shapes, place), item.get(), matching, depth + 1);
                is_changed |= changed.is_some();
                parts.push(changed.unwrap_or_else(|| item.get().to_owned()));
            }
            return is_changed.then(|| format!("[{}]", parts.join(",")));
        }
        let object: Members = serde_json::from_str(json).ok()?;
        let forms = match matching {
            Matching::Fields => Shape::by_fields(&shapes, &object, self),
            Matching::Tags => Shape::by_tags(&shapes, &object),
        };
        for (name, value) in &object.0 {
            if self.is_newer(&forms, name) {
                is_changed = true;
                continue;
            }
            let changed = self.stripped(&|| Shape::of_member(&forms, name), value.get(), matching, depth + 1);
            is_changed |= changed.is_some();
            parts.push(label(name) + changed.as_deref().unwrap_or(value.get()));
        }
        is_changed.then(|| format!("{{{}}}", parts.join(",")))
    }

    /// An object without a known form stays as it is.
    fn is_newer(&self, forms: &[&Shape<'_>], name: &str) -> bool {
        !forms.is_empty() && forms.iter().all(|form| form.forbids(name)) && self.has(name)
    }
}

/// The members of an object by their names, or the items of an array by their places.
fn parts_of(json: &str) -> BTreeMap<String, &str> {
    let parts: BTreeMap<String, &RawValue> = match serde_json::from_str::<Vec<&RawValue>>(json) {
        Ok(items) => items.into_iter().enumerate().map(|(place, item)| (place.to_string(), item)).collect(),
        Err(_) => serde_json::from_str(json).unwrap_or_default(),
    };
    parts.into_iter().map(|(at, part)| (at, part.get())).collect()
}

/// Returns the forms of a value. Most values have no newer field, and so never need them.
type Shapes<'f, 'a> = &'f dyn Fn() -> Vec<Shape<'a>>;
