//! Finds what a release takes away from a kind: rights, shown fields, events and queries. Pure.

use berth_node_entity::Registry;
use berth_node_entity::access::Access;
use berth_node_entity::indexes::Definition;
use berth_node_entity::script::Change;
use berth_node_entity::script::places::new_paths;
use berth_shared::field_path::FieldPath;
use berth_shared::schema::Forms;
use serde_json::Value;

use super::exposure::{HIDDEN, further_rules, part_of, pointer, verb_of, who_of};
use crate::outline::{Outline, names};
use crate::renames;
use crate::view::View;

/// Warnings about the deployed kinds of `before` that clients get less of in `after`. It needs no data.
pub fn lost_access(before: &Registry, after: &Registry) -> Vec<Change> {
    let mut warnings = Vec::new();
    // The removal of a whole kind has a warning of its own.
    for new in after.iter().filter(|kind| kind.script().is_some_and(|script| !script.definition().is_removed)) {
        let Some(old) = before.get(new.name()).filter(|kind| kind.script().is_some()) else { continue };
        let Some([earlier, later]) = renames::outlines(new.name(), [before, after]) else { continue };
        let access = old.access().zip(new.access()).map(|(old, new)| [&**old, &**new]);

        let queries = earlier.indexes.iter().filter_map(|index| of_index(index, &later.indexes, access));
        let (kept, added): (Vec<_>, Vec<_>) = later.indexes.iter().partition(|index| earlier.indexes.contains(index));
        let orders = kept.into_iter().filter_map(|index| {
            let other = added.iter().find(|other| reorders_ties_of(other, index))?;
            Some(format!("queries of the index {index} may use {other} instead, which sorts their ties differently"))
        });
        let texts = of_end_users(&earlier, &later).into_iter().chain(queries).chain(orders);
        warnings.extend(texts.map(|text| Change::warning(new.name(), text)));
    }
    warnings
}

/// The rights, fields and events that end users lose.
pub(super) fn of_end_users(before: &Outline, after: &Outline) -> Vec<String> {
    let rules = further_rules(after, before).into_iter();
    let mut texts: Vec<_> = rules
        .map(|(action, users)| format!("the rule by which {} could {} goes away", who_of(users), verb_of(action)))
        .collect();

    let (old, new) = (&before.shown, &after.shown);
    if old.is_null() || new.is_null() {
        return texts;
    }
    texts.extend(hidden_parts("the state", &old["state"], &new["state"]));
    texts.extend((after.hides_past && !before.hides_past).then(|| "end users would lose past states".to_owned()));
    for event in names(&old["events"]).filter(|name| *name != HIDDEN) {
        texts.extend(hidden_parts(&format!("the event {event:?}"), &old["events"][event], &new["events"][event]));
    }
    if [old, new].iter().all(|shown| names(&shown["commands"]).next().is_some()) {
        texts.extend(hidden_parts("replies", &old["reply"], &new["reply"]));
    }
    texts.extend(View::of_rules(after, before).flat_map(|view| lost_additions(&view)));
    texts
}

/// The parts that a read rule no longer adds. The view looks back, so they are those that it gains.
fn lost_additions(view: &View<'_>) -> Vec<String> {
    let mut lost = vec![("the state".to_owned(), new_paths(view.old_state(), view.new_state()))];
    for event in names(&view.after["events"]).filter(|name| *name != HIDDEN) {
        let paths = new_paths(view.old_event(event), Forms::new(&view.after["events"][event]));
        lost.push((format!("the event {event:?}"), paths));
    }

    let mut texts = Vec::new();
    for (whole, paths) in lost {
        let parts = paths.iter().map(|path| part_of(&whole, path));
        texts.extend(parts.map(|part| format!("{} would no longer see {part}", view.who())));
    }
    texts
}

fn hidden_parts(whole: &str, before: &Value, after: &Value) -> Option<String> {
    if after.is_null() {
        return (!before.is_null()).then(|| format!("end users would no longer see {whole}"));
    }

    // The empty path only says that the whole value has got a schema.
    let lost = new_paths(Forms::new(after), Forms::new(before));
    let parts: Vec<_> = lost.iter().filter(|path| !path.is_empty()).map(pointer).collect();
    (!parts.is_empty()).then(|| format!("end users would no longer see {} of {whole}", parts.join(", ")))
}

/// `access` has the rules before and after the release.
fn of_index(index: &Definition, later: &[Definition], access: Option<[&Access; 2]>) -> Option<String> {
    let successors: Vec<_> = later.iter().filter(|other| serves_queries_of(other, index)).collect();
    if successors.is_empty() {
        return Some(format!("queries that need the index {index} would get no-index"));
    }

    let [old, new] = access.filter(|[old, _]| !old.readers().is_nobody() && old.offers(index))?;
    let obstacle = |other: &Definition| {
        // A hidden field of a rule does no harm if the queries had to fix it to the user's name anyway.
        let is_fixed = |field: &str| new.offers(other) && index.position(field).is_some() && !old.shows(field);
        let hidden: Vec<_> = other.fields().filter(|field| !new.shows(field) && !is_fixed(field)).collect();
        (!hidden.is_empty()).then(|| hidden.join(", "))
    };
    let obstacles: Vec<_> = successors.into_iter().map(obstacle).collect::<Option<_>>()?;
    Some(format!("end users would lose queries of the index {index}, because they do not see {}", obstacles.first()?))
}

/// Gateways prefer the index with fewer fields. Two indexes that part after their first field usually serve different
/// queries, which fix that field.
fn reorders_ties_of(index: &Definition, earlier: &Definition) -> bool {
    let shared = index.on.iter().zip(&earlier.on).take_while(|(one, other)| one == other).count();
    (index.on.len().min(2)..earlier.on.len()).contains(&shared) && index.fields().count() <= earlier.fields().count()
}

/// A further array in `on` would need a condition that the queries lack.
fn serves_queries_of(index: &Definition, earlier: &Definition) -> bool {
    let further = index.on.strip_prefix(&earlier.on[..]);
    further.is_some_and(|fields| !fields.iter().any(|field| FieldPath::parse(field).is_array()))
        && earlier.fields().all(|field| index.position(field).is_some())
}
