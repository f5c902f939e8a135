//! Tells what a command's new schema does with the bodies that older clients and pending messages send. Pure.

use std::collections::{BTreeSet, VecDeque};

use serde_json::Value;

use berth_types::schema::{Forms, Schema};

use super::{libraries, widening};
use crate::violations::has_member;

/// The first reason for which `new` may refuse a body that was written for `old`.
pub(super) fn refusal(old: &Value, new: &Value) -> Option<String> {
    let is_strict = |schema| has_member(schema, &|name, says| name == "additionalProperties" && says == false);
    let mut cause = widening::check(old, new).err()?;

    // A library drops unknown fields, so the old schema allows any value in a field that is new. But nobody sends one.
    if !is_strict(new) || is_strict(old) {
        cause = widening::check(&libraries::closed(old), new).err()?;
    }
    // The comparison speaks of a state, and its advice is for one.
    Some(cause.split("; make it").next()?.replacen("state", "body", 1))
}

pub(super) fn may_be_refused(old: &Value, new: &Value) -> bool {
    refusal(old, new).is_some()
}

/// The paths of the fields that `old` declares, and that `new` may accept without declaring them. A `*` stands for the
/// members of a record.
pub fn ignored_fields(old: &Value, new: &Value) -> BTreeSet<String> {
    let (now, before) = (compare(old, new), compare(old, old));
    &now.undeclared | &(&now.shadowed - &before.shadowed)
}

#[derive(Default)]
struct Ignored {
    undeclared: BTreeSet<String>,
    /// One form of a union has them, but another one may get the body.
    shadowed: BTreeSet<String>,
}

fn compare(old: &Value, new: &Value) -> Ignored {
    let (mut found, mut seen) = (Ignored::default(), BTreeSet::new());
    let mut waiting = VecDeque::from([(String::new(), Forms::new(old), Forms::new(new))]);

    while let Some((path, old, new)) = waiting.pop_front() {
        if old.is_empty() || !seen.insert((old.identity(), new.identity())) {
            continue;
        }
        waiting.push_back((format!("{path}[]"), old.unnamed(), new.unnamed()));

        let below = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        if old.iter().any(takes_any_member)
            && !new.iter().any(takes_any_member)
            && new.iter().any(ignores_unknown_fields)
        {
            found.undeclared.insert(below("*"));
        }

        for form in old.iter() {
            let successors: Vec<_> = new.iter().filter(|other| has_same_tags(form, *other)).collect();
            for (name, field) in form.properties() {
                let kept: Vec<_> = successors.iter().filter_map(|other| other.property(name)).collect();
                if !kept.is_empty() {
                    let mut unions = new.iter().flat_map(Schema::unions);
                    found.shadowed.extend(unions.any(|choices| shadows(&choices, form, name)).then(|| below(name)));
                    waiting.push_back((below(name), Forms::of([field]), Forms::of(kept)));
                } else if successors.iter().copied().any(ignores_unknown_fields) {
                    found.undeclared.insert(below(name));
                }
            }
        }
    }
    found
}

/// True if a body of the form `sent` may go to a choice without this field. A library takes the first one that fits.
fn shadows(choices: &[Schema<'_>], sent: Schema<'_>, field: &str) -> bool {
    for &choice in choices {
        let may_fit = has_same_tags(sent, choice) && choice.required().all(|name| sent.property(name).is_some());
        if may_fit && choice.property(field).is_none() && ignores_unknown_fields(choice) {
            return true;
        }

        let is_given = |name: &str| {
            sent.requires(name)
                && sent.property(name).and_then(Schema::listed) == choice.property(name).and_then(Schema::listed)
        };
        if choice.property(field).is_some() && choice.required().all(is_given) {
            return false;
        }
    }
    false
}

fn takes_any_member(form: Schema<'_>) -> bool {
    form.is_free_form() || form.entries().any(|entry| *entry.json() != false)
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
            (&json!({ "type": "object", "additionalProperties": flag }), &one, false, &["*"]),
            (&one, &json!({ "anyOf": [other, one] }), false, &["a"]),
            (&one, &json!({ "anyOf": [one, other] }), false, &[]),
            (&one, &other, false, &["a"]),
            (&list(&one), &list(&other), false, &["lines[].a"]),
            (&union("a"), &union("b"), false, &["a"]),
        ] {
            assert_eq!(may_be_refused(old, new), is_refused, "{old} to {new}");
            assert_eq!(Vec::from_iter(ignored_fields(old, new)), ignored, "{old} to {new}");
        }
    }
}
