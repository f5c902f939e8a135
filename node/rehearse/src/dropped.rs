//! Finds the values of a state that a release loses. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::schema::Forms;
use serde_json::Value;

use crate::difference::named;
use crate::leaves::{self, Leaf, Leaves};

/// The values that have left their places, and appear in no changed one. Places are pointers with `*` for keys and positions.
#[derive(Debug, Default)]
pub(crate) struct Missing {
    /// The places that have fewer values than before, each with an example.
    pub(crate) gone: BTreeMap<String, String>,
    /// The places that have other values instead, each with the exact pointer of one of the old ones, and an example.
    pub(crate) replaced: BTreeMap<String, (String, String)>,
}

pub(crate) fn values([old, new]: [(&Value, Forms<'_>); 2]) -> Missing {
    let [old, new] = [old, new].map(|(state, forms)| leaves::of(state, &forms));
    let is_kept =
        |place: &String, leaf: &Leaf, others: &Leaves| others.get(place).is_some_and(|it| it.text == leaf.text);
    let changed = new.iter().filter(|(place, leaf)| !is_kept(place, leaf, &old));
    let arrived: BTreeSet<&str> = changed.map(|(_, leaf)| leaf.text.as_str()).collect();
    // The items of a list move up if a duplicate is removed.
    let filled: BTreeSet<(&str, &str)> = new.values().map(|leaf| (leaf.masked.as_str(), leaf.text.as_str())).collect();
    let [counts_before, counts_after] = [&old, &new].map(counts);

    let mut missing = Missing::default();
    for (place, Leaf { masked, text, .. }) in old.iter().filter(|(place, leaf)| !is_kept(place, leaf, &new)) {
        if arrived.contains(&**text) || filled.contains(&(masked, text)) {
            continue;
        }
        let example = || format!("{} had {text}", named(place.trim_end_matches('#')));
        if counts_after.get(&**masked) < counts_before.get(&**masked) {
            missing.gone.entry(masked.clone()).or_insert_with(example);
        } else {
            missing.replaced.entry(masked.clone()).or_insert_with(|| (place.clone(), example()));
        }
    }
    missing
}

/// The number of values at each place.
fn counts(leaves: &Leaves) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    for leaf in leaves.values() {
        *counts.entry(leaf.masked.as_str()).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_values_that_appear_nowhere_are_lost() {
        let schema = json!({ "properties": { "a": {}, "b": {}, "list": {}, "map": { "additionalProperties": {} } } });
        for (old, new, gone, replaced) in [
            (json!({ "a": "ann" }), json!({ "b": "ann" }), &[][..], &[][..]),
            (json!({ "a": 7 }), json!({ "a": "7" }), &[], &[]),
            (json!({ "a": null, "b": "" }), json!({}), &[], &[]),
            (json!({ "list": ["x", "x", "y"] }), json!({ "list": ["x", "y"] }), &[], &[]),
            (json!({ "list": ["x"] }), json!({ "map": { "x": true } }), &[], &[]),
            (json!({ "a": "ann" }), json!({ "b": null }), &["/a"], &[]),
            (json!({ "a": false, "b": false }), json!({ "b": false }), &["/a"], &[]),
            (json!({ "a": 150 }), json!({ "a": 1 }), &[], &["/a"]),
            (json!({ "list": [1, 2] }), json!({ "list": [100, 200] }), &[], &["/list/*"]),
            (json!({ "map": { "ann": "tea" } }), json!({ "list": ["tea"] }), &["/map/*"], &[]),
            (json!({ "list": [1, 2] }), json!({ "list": [1] }), &["/list/*"], &[]),
            (json!({ "map": { "ann": 1, "bob": 1 } }), json!({ "map": { "ann": 1 } }), &["/map/*"], &[]),
        ] {
            let found = values([&old, &new].map(|it| (it, Forms::new(&schema))));
            assert_eq!(Vec::from_iter(found.gone.keys()), gone, "{old} to {new}");
            assert_eq!(Vec::from_iter(found.replaced.keys()), replaced, "{old} to {new}");
        }
    }
}
