//! Finds the roll-ups whose stored sums a release drops, and those that it opens to end users. Pure.

use berth_shared::rollup::Definition;
use berth_shared::schema::Schema;

use crate::outline::{Outline, RollupOutline};

/// Each change with its subject for `--accept`, and its sentence. `gains_users` tells whether the release gives further users
/// the entities, events or grouping fields of a roll-up.
pub(super) fn changes(
    before: &Outline,
    after: &Outline,
    gains_users: impl Fn(&Definition) -> bool,
) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (name, old) in &before.rollups {
        let text = match after.rollups.get(name) {
            Some(new) if new.id != old.id => {
                let definitions = old.definition.as_ref().zip(new.definition.as_ref());
                let omitted = definitions.map_or_default(|(earlier, later)| omissions(before, after, earlier, later));
                let ending = if omitted.is_empty() {
                    String::new()
                } else {
                    format!(", without {}", omitted.join(", and without "))
                };
                let ending = ending + &definitions.map_or_default(|(_, later)| later_fields(after, later));
                format!(
                    "the roll-up {name:?} changes, and its present sums are dropped after a day. If it had the new declaration \
                     within the last day, as in a rollback, it gets those sums back. Otherwise it counts only the kept events \
                     that fit that declaration{ending}"
                )
            }
            Some(new) if keeps_longer(old, new) => {
                format!(
                    "the roll-up {name:?} keeps its periods for less time, and drops older ones after a day, for good"
                )
            }
            Some(_) => continue,
            None => format!("the sums of the roll-up {name:?} are dropped after a day, for good"),
        };
        found.push((format!("dropped-sums/{name}"), text));
    }

    // Sums outlive their events and their entities, and their groups show past values.
    for (name, new) in after.rollups.iter().filter(|(_, new)| new.is_shown) {
        let text = match before.rollups.get(name).filter(|old| old.is_shown && old.id == new.id) {
            Some(_) if new.definition.as_ref().is_some_and(&gains_users) => format!(
                "further end users could see the roll-up {name:?}, with the sums of deleted entities and the past values of its \
                 grouping fields. A rule on such a field also opens the sums of their time to those whom it no longer names"
            ),
            Some(old) if keeps_longer(new, old) => {
                format!("end users would see the sums of the roll-up {name:?} for longer")
            }
            Some(_) => continue,
            None => format!(
                "end users would newly see the roll-up {name:?}, with the sums of deleted entities and the past values of its \
                 grouping fields. A rule on such a field also opens the sums of their time to those whom it no longer names"
            ),
        };
        let has_earlier = after.script.is_some() && after.state_version > 0;
        let limit = if has_earlier {
            ". They would get no sums of a state version that has hidden those events or fields"
        } else {
            ""
        };
        found.push((format!("shown-sums/{name}"), text + limit));
    }
    found
}

/// Names the events and values that the roll-up `old` has counted, and that `new` cannot count again.
fn omissions(before: &Outline, after: &Outline, old: &Definition, new: &Definition) -> Vec<String> {
    let mut found = Vec::new();
    for event in old.events.iter().filter(|event| !new.events.contains(event)) {
        found.push(format!("the events {event:?}"));
    }
    if let Some(time) = new.time.as_ref().filter(|_| new.time != old.time) {
        found.push(format!("events that lack {time:?}"));
    }

    for number in &old.numbers {
        let type_in = |outline: &Outline, event: &str| {
            let field = Schema::new(&outline.description["events"][event]).field(number).ok()?;
            Some((field.text_type(), field.has_fractions()))
        };
        let common = old.events.iter().filter(|event| new.events.contains(event));
        let mut types = common.filter_map(|event| type_in(before, event).zip(type_in(after, event)));
        if !new.numbers.contains(number) {
            found.push(format!("the values of {number:?}"));
        } else if types.any(|(earlier, later)| earlier != later) {
            found.push(format!("events whose {number:?} does not fit its new type"));
        }
    }

    // Only a kind in Rust can convert its old events.
    if after.script.is_none() && !found.is_empty() {
        return vec![format!("{}, unless an alias or `upcast` converts them", found.join(", and without "))];
    }
    found
}

/// A sentence on the grouping fields that earlier state versions lacked. A kind in Rust computes its past states anew.
fn later_fields(outline: &Outline, rollup: &Definition) -> String {
    let Some(script) = &outline.script else { return String::new() };
    let is_later = |field: &&String| script.former_versions.has_lacked(field);
    let fields: Vec<String> = rollup.group_by.iter().filter(is_later).map(|field| format!("{field:?}")).collect();
    if fields.is_empty() {
        return String::new();
    }
    let fields = fields.join(" and ");
    format!(". Events from before the state had {fields} count under the key null, also if the field had another name")
}

/// The sentences on the roll-ups that stay, and that end users can no longer read.
pub(super) fn closed(before: &Outline, after: &Outline) -> Vec<String> {
    let was_shown = |name: &String| before.rollups.get(name).is_some_and(|old| old.is_shown);
    let closed = after.rollups.iter().filter(|(name, new)| was_shown(name) && !new.is_shown && after.has_readers());
    let text = |name: &String| {
        format!(
            "end users can no longer read the roll-up {name:?}, because they do not see all its events and grouping fields"
        )
    };
    closed.map(|(name, _)| text(name)).collect()
}

/// True if `one` keeps some period for longer.
fn keeps_longer(one: &RollupOutline, other: &RollupOutline) -> bool {
    one.keep.iter().any(|(period, millis)| other.keep.get(period).is_none_or(|others| millis > others))
}
