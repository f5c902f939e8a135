//! Recognizes that a migration renames a field which access rules name, so that those rules do not count as new. That gives
//! nobody more, because a [`Conversion`](crate::judge::Conversion) compares the users of the two fields in every state. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_node_entity::Registry;
use berth_shared::field_path::FieldPath;

use crate::outline::{Outline, named_field, own_field};

/// The new names of fields, by their old ones.
type Renames = BTreeMap<String, String>;

/// The outlines of a kind before and after a deployment. The rules of the first have the field names of the second.
pub fn outlines(kind: &str, kinds: [&Registry; 2]) -> Option<[Outline; 2]> {
    let [mut before, after] = declared(kind, kinds)?;
    let mut renames = between(&before, &after);
    before.stored_names = renames.iter().map(|(old, new)| (new.clone(), old.clone())).collect();
    before.inherited = before.inherited.iter().map(|field| renames.get(field).unwrap_or(field).clone()).collect();

    for ancestor in kind.match_indices('.').map(|(dot, _)| &kind[..dot]) {
        let Some([earlier, later]) = declared(ancestor, kinds) else { continue };
        let spelled = |field: &str| format!("@{ancestor}.{field}");
        renames.extend(between(&earlier, &later).iter().map(|(old, new)| (spelled(old), spelled(new))));
    }

    for rules in before.rules.values_mut() {
        *rules = rules.iter().map(|users| renamed(users, &renames)).collect();
    }
    let additions = std::mem::take(&mut before.additions).into_iter();
    before.additions = additions.map(|(users, added)| (renamed(&users, &renames), added)).collect();
    Some([before, after])
}

fn declared(kind: &str, kinds: [&Registry; 2]) -> Option<[Outline; 2]> {
    let [before, after] = kinds.map(|kinds| kinds.get(kind).map(|kind| Outline::of(&**kind, kinds)));
    Some([before?, after?])
}

/// Pairs the fields that leave the state with those that enter it. A state that is not migrated yet has nobody in the latter.
fn between(before: &Outline, after: &Outline) -> Renames {
    let mut renames = Renames::new();
    if after.script.is_none() || after.state_version <= before.state_version {
        return renames;
    }

    let lacks = |outline: &Outline, field: &str| outline.stored_forms().at(&FieldPath::parse(field)).is_empty();
    let mut gone = before.member_fields();
    gone.retain(|field| lacks(after, field));

    for new in after.member_fields().into_iter().filter(|field| lacks(before, field)) {
        let difference = |old: &&str| actions_of(before, old).symmetric_difference(&actions_of(after, new)).count();
        if let Some(old) = gone.iter().copied().min_by_key(difference) {
            gone.remove(old);
            renames.insert(old.to_owned(), new.to_owned());
        }
    }
    renames
}

/// The actions that have a rule on this field.
fn actions_of<'a>(outline: &'a Outline, field: &str) -> BTreeSet<&'a str> {
    let names_field = |users: &String| users.split('&').any(|condition| own_field(condition) == Some(field));
    outline.rules.iter().filter(|(_, rules)| rules.iter().any(names_field)).map(|(action, _)| action.as_str()).collect()
}

/// The name of a rule's users, whose conditions are sorted.
fn renamed(users: &str, renames: &Renames) -> String {
    let successor = |condition: &str| {
        let old = named_field(condition)?;
        Some(format!("{}{}", condition.strip_suffix(old)?, renames.get(old)?))
    };
    if users.split('&').all(|condition| successor(condition).is_none()) {
        return users.to_owned();
    }

    let mut conditions: Vec<_> = users.split('&').map(|it| successor(it).unwrap_or_else(|| it.to_owned())).collect();
    conditions.sort_unstable();
    conditions.join("&")
}
