//! Tells what a command's new schema does with the bodies that older clients and pending messages send. Pure.

use std::collections::{BTreeSet, VecDeque};

use serde_json::Value;

use berth_types::schema::{Forms, Schema};

use super::{libraries, widening};
use crate::violations::has_member;

/// True if `new` may refuse a body that was written for `old`.
pub(super) fn may_be_refused(old: &Value, new: &Value) -> bool {
    let is_strict = |schema| has_member(schema, &|name, says| name == "additionalProperties" && says == false);
    let refuses = |old: &Value| widening::check(old, new).is_err();

    // A library drops unknown fields, so the old schema allows any value in a field that is new. But nobody sends one.
    refuses(old) && ((is_strict(new) && !is_strict(old)) || refuses(&libraries::closed(old)))
}

/// The paths of the fields that `old` declares, and that `new` neither declares nor refuses.
pub fn ignored_fields(old: &Value, new: &Value) -> BTreeSet<String> {
    let (mut found, mut seen) = (BTreeSet::new(), BTreeSet::new());
    let mut waiting = VecDeque::from([(String::new(), Forms::new(old), Forms::new(new))]);

    while let Some((path, old, new)) = waiting.pop_front() {
        if old.is_empty() || !seen.insert((old.identity(), new.identity())) {
            continue;
        }
        waiting.push_back((format!("{path}[]"), old.unnamed(), new.unnamed()));

        for form in old.iter() {
            let successors: Vec<_> = new.iter().filter(|other| has_same_tags(form, *other)).collect();
            for (name, field) in form.properties() {
                let path = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
                let kept: Vec<_> = successors.iter().filter_map(|other| other.property(name)).collect();
                if !kept.is_empty() {
                    waiting.push_back((path, Forms::of([field]), Forms::of(kept)));
                } else if successors.iter().copied().any(ignores_unknown_fields) {
                    found.insert(path);
                }
            }
        }
    }
    found
}

fn has_same_tags(one: Schema<'_>, other: Schema<'_>) -> bool {
    one.properties().all(|(name, field)| {
        let both = field.listed().zip(other.property(name).and_then(Schema::listed));
        both.is_none_or(|(own, others)| !one.requires(name) || own.iter().any(|value| others.contains(value)))
    })
}

/// False for a strict object, and for a record, whose code gets all members.
fn ignores_unknown_fields(form: Schema<'_>) -> bool {
    match form.entries().next() {
        Some(entry) => *entry.json() != false && form.properties().next().is_some(),
        None => form.has_type("object") || form.properties().next().is_some(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An object as zod describes it.
    fn open(fields: Value) -> Value {
        json!({ "type": "object", "properties": fields, "$comment": "berth: checked by zod" })
    }

    fn with(mut schema: Value, keyword: &str, says: Value) -> Value {
        schema[keyword] = says;
        schema
    }

    #[test]
    fn old_bodies_are_taken_refused_or_named() {
        let flag = json!({ "type": "boolean" });
        let (none, one, other) = (open(json!({})), open(json!({ "a": flag })), open(json!({ "b": flag })));
        let list = |item: &Value| open(json!({ "lines": { "type": "array", "items": item } }));
        let form = |tag: &str, field: &str| {
            with(open(json!({ "type": { "const": tag }, field: flag })), "required", json!(["type"]))
        };
        let union = |field| json!({ "anyOf": [form("x", "a"), form("y", field)] });

        for (old, new, is_refused, ignored) in [
            (&none, &one, false, &[][..]),
            (&list(&none), &list(&one), false, &[]),
            (&none, &with(one.clone(), "required", json!(["a"])), true, &[]),
            (&one, &open(json!({ "a": { "type": "string" } })), true, &[]),
            (&one, &with(none.clone(), "additionalProperties", false.into()), true, &[]),
            (&one, &json!({ "type": "object", "additionalProperties": flag }), false, &[]),
            (&one, &none, false, &["a"]),
            (&one, &other, false, &["a"]),
            (&list(&one), &list(&other), false, &["lines[].a"]),
            (&union("a"), &union("b"), false, &["a"]),
        ] {
            assert_eq!(may_be_refused(old, new), is_refused, "{old} to {new}");
            assert_eq!(Vec::from_iter(ignored_fields(old, new)), ignored, "{old} to {new}");
        }
    }
}
