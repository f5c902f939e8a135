//! Finds what the migration of one state gives away: hidden values in shown fields, and further users in the fields of rules.
//!
//! A function `migrate` that changes a shown field runs again, on states whose hidden values are [varied](Variation). If the
//! field then has another value, it depends on hidden ones, whether it is a copy, a part, a sum or a test of them. Other
//! conversions cannot be tried like that, so their results are compared with the values that were known. Scripts block.

use std::collections::{BTreeMap, BTreeSet};

use berth_node_entity::erased::{Error, Kind, State};
use berth_node_entity::script::{MIGRATED, Migrate, ScriptKind};
use berth_shared::schema::Forms;
use serde_json::Value;

use crate::difference::{named, principals_at};
use crate::leaves;
use crate::outline::{Outline, names};
use crate::variation::Variation;
use crate::view::View;

const MEMBERS: &str = "members/";
const KEPT_SUMS: &str = "kept-sums/";

/// The sorted values of a state, by their pointers with `*` for keys and positions.
type Places = BTreeMap<String, Vec<String>>;

/// One entity whose state a release changes.
#[derive(Debug)]
pub struct Conversion<'a> {
    /// The kind's declarations, before and after.
    pub outlines: [&'a Outline; 2],
    /// The entity's state, before and after.
    pub states: [&'a Value; 2],
    /// The script that has migrated the state, and the state as it is stored. `None` in Rust.
    pub script: Option<(&'a ScriptKind, &'a State)>,
}

impl Conversion<'_> {
    /// Returns the subjects for `--accept`, each with an example of a value. It fails only if no script can run now.
    pub fn disclosures(&self) -> Result<BTreeMap<String, String>, Error> {
        let [before, after] = self.outlines;
        let [old, new] = self.states;
        let mut found = BTreeMap::new();

        for field in after.member_fields().intersection(&before.member_fields()) {
            let former = principals_at(old, before.stored_name(field));
            let present = principals_at(new, field);
            if let Some(member) = present.difference(&former).next() {
                found.insert(format!("{MEMBERS}{field}"), (*member).to_owned());
            }
            if let Some(member) =
                former.difference(&present).next().filter(|_| before.shows_sums_by(field) && after.shows_sums_by(field))
            {
                found.insert(format!("{KEPT_SUMS}{field}"), (*member).to_owned());
            }
        }

        for view in View::all(before, after).iter().filter(|_| after.has_readers()) {
            for (pointer, values) in self.moved_values(view)? {
                let subject = view.name(&format!("state{}", pointer.trim_end_matches("/*")));
                found.insert(subject, format!("{} has {}", named(&pointer), values.join(", ")));
            }
        }
        Ok(found)
    }

    /// True if a migration between these releases can give anything away.
    pub fn may_disclose(before: &Outline, after: &Outline) -> bool {
        after.has_readers() || !after.member_fields().is_disjoint(&before.member_fields())
    }

    /// The sentence for one of the [subjects](Self::disclosures).
    pub fn text_of(subject: &str) -> String {
        if let Some(field) = subject.strip_prefix(MEMBERS) {
            return format!("further users would be in {field:?}, and get its rights");
        }
        if let Some(field) = subject.strip_prefix(KEPT_SUMS) {
            return format!("the sums of past events would stay with the users who leave {field:?}, as after a sale");
        }
        let within = subject.strip_prefix("state/").or_else(|| Some(subject.split_once("/state/")?.1));
        let place = within.map_or_else(|| "the state".to_owned(), |within| format!("/{within}"));
        format!("end users would see values at {place} that come from hidden data")
    }

    /// The places of the view whose new values come from hidden data.
    fn moved_values(&self, view: &View<'_>) -> Result<Places, Error> {
        let [old, new] = self.states;
        let known = shown_places(old, &view.old_state());
        let mut changed = shown_places(new, &view.new_state());
        changed.retain(|pointer, values| known.get(pointer) != Some(values));
        if changed.is_empty() {
            return Ok(changed);
        }

        let Some((script, stored)) = self.script else {
            let all = leaves::of(old, &Forms::new(self.outlines[0].state_schema()));
            let all: BTreeSet<&String> = all.values().map(|leaf| &leaf.text).collect();
            let known: BTreeSet<&String> = known.values().flatten().collect();
            changed.retain(|_, values| values.iter().any(|value| all.contains(value) && !known.contains(value)));
            return Ok(changed);
        };

        if script.definition().migrate == Migrate::Replay {
            let mut events = names(&self.outlines[0].description["events"]);
            if events.all(|name| name == MIGRATED || !view.old_event(name).is_empty()) {
                return Ok(Places::new());
            }
        } else {
            match self.dependent_places(view, (script, stored), &changed) {
                Ok(dependent) => return Ok(dependent),
                Err(error) if error.is_passing() => return Err(error),
                // The function expects something of a hidden value that even a similar one lacks.
                Err(_) => {}
            }
        }

        // Every value counts that users have not seen, and that is no constant of the code.
        let initial = shown_places(&parse(&script.state_json(&script.initial())?), &view.new_state());
        let known: BTreeSet<&String> = known.values().flatten().collect();
        let all = leaves::of(&shown(new, &view.new_state()), &view.new_state());
        let unknown = all.values().filter(|leaf| !leaf.is_default && !known.contains(&leaf.text));
        let unknown: BTreeSet<&String> = unknown.map(|leaf| &leaf.masked).collect();
        changed.retain(|pointer, values| unknown.contains(pointer) && initial.get(pointer) != Some(values));
        Ok(changed)
    }

    /// Those of the `changed` places that have other values if the hidden ones are varied.
    fn dependent_places(
        &self,
        view: &View<'_>,
        (script, stored): (&ScriptKind, &State),
        changed: &Places,
    ) -> Result<Places, Error> {
        let real = parse(&script.state_json(stored)?);
        let whole = Forms::new(self.outlines[0].state_schema());
        let vary = |variation: Variation| variation.apply(&real, &view.old_state(), &whole);

        let mut dependent = Places::new();
        let mut compare = |other: &Value| -> Result<(), Error> {
            if *other == real || dependent.len() == changed.len() {
                return Ok(());
            }
            let migrated = parse(script.migrate_in_place_of(stored, other.to_string())?.as_bytes());
            let places = shown_places(&migrated, &view.new_state());
            let differing = changed.iter().filter(|(pointer, values)| places.get(*pointer) != Some(*values));
            dependent.extend(differing.map(|(pointer, values)| (pointer.clone(), values.clone())));
            Ok(())
        };
        compare(&vary(Variation::Similar))?;

        let mut succeeds = |other: &Value| match compare(other) {
            Err(error) if error.is_passing() => Err(error),
            result => Ok(result.is_ok()),
        };
        for other in Variation::EXTREMES.map(vary) {
            // A field on which the function fails must not cover up what it does with the others.
            if !succeeds(&other)? {
                for single in single_changes(&real, &other) {
                    succeeds(&single)?;
                }
            }
        }
        Ok(dependent)
    }
}

/// The states that are like `other` in one field, and like `real` in the rest.
fn single_changes<'a>(real: &'a Value, other: &'a Value) -> impl Iterator<Item = Value> + use<'a> {
    let fields: BTreeSet<&str> = names(real).chain(names(other)).collect();
    fields.into_iter().filter(move |name| real.get(*name) != other.get(*name)).map(move |name| {
        let mut members = real.as_object().cloned().unwrap_or_default();
        members.remove(name);
        members.extend(other.get(name).map(|value| (name.to_owned(), value.clone())));
        Value::Object(members)
    })
}

/// Kinds write only states that can be parsed.
fn parse(json: &[u8]) -> Value {
    serde_json::from_slice(json).unwrap_or_default()
}

fn shown_places(state: &Value, schema: &Forms<'_>) -> Places {
    let mut places = Places::new();
    for leaf in leaves::of(&shown(state, schema), schema).into_values() {
        places.entry(leaf.masked).or_default().push(leaf.text);
    }
    places.values_mut().for_each(|values| values.sort_unstable());
    places
}

/// The parts of a value that a schema describes.
fn shown(value: &Value, schema: &Forms<'_>) -> Value {
    match value {
        _ if schema.is_empty() => Value::Null,
        Value::Object(members) => {
            let each = members.iter().map(|(name, member)| (name, member, schema.member(name)));
            let described = each.filter(|(_, _, schema)| !schema.is_empty());
            described.map(|(name, member, schema)| (name.clone(), shown(member, &schema))).collect()
        }
        Value::Array(items) => {
            let schema = schema.items();
            items.iter().map(|item| shown(item, &schema)).collect()
        }
        other => other.clone(),
    }
}
