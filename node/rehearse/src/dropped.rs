//! Finds the values of a state that a release loses. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::schema::Forms;
use serde_json::Value;

use crate::difference::named;
use crate::leaves::{self, Leaf, Leaves};

/// The places of values that have left their place and appear in no changed one, each with an example. Without
/// `counts_replaced`, a value counts only if the new state has nothing at all in such a place.
pub(crate) fn values([old, new]: [(&Value, Forms<'_>); 2], counts_replaced: bool) -> BTreeMap<String, String> {
    let [old, new] = [old, new].map(|(state, forms)| leaves::of(state, &forms));
    let is_kept =
        |place: &String, leaf: &Leaf, others: &Leaves| others.get(place).is_some_and(|it| it.text == leaf.text);
    let changed = new.iter().filter(|(place, leaf)| !is_kept(place, leaf, &old));
    let arrived: BTreeSet<&str> = changed.map(|(_, leaf)| leaf.text.as_str()).collect();
    // The items of a list move up if a duplicate is removed.
    let filled: BTreeSet<(&str, &str)> = new.values().map(|leaf| (leaf.masked.as_str(), leaf.text.as_str())).collect();
    let places: BTreeSet<&str> = filled.iter().map(|(masked, _)| *masked).collect();
    let mut lost = BTreeMap::new();
    for (place, Leaf { masked, text, .. }) in old.iter().filter(|(place, leaf)| !is_kept(place, leaf, &new)) {
        let is_elsewhere = arrived.contains(&**text) || filled.contains(&(masked, text));
        if !is_elsewhere && (counts_replaced || !places.contains(&**masked)) {
            lost.entry(masked.clone()).or_insert_with(|| format!("{} had {text}", named(place.trim_end_matches('#'))));
        }
    }
    lost
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_values_that_appear_nowhere_are_lost() {
        let schema = json!({ "properties": { "a": {}, "b": {}, "list": {}, "map": { "additionalProperties": {} } } });
        for (old, new, lost, gone) in [
            (json!({ "a": "ann" }), json!({ "b": "ann" }), &[][..], &[][..]),
            (json!({ "a": 7 }), json!({ "a": "7" }), &[], &[]),
            (json!({ "a": null, "b": "" }), json!({}), &[], &[]),
            (json!({ "list": ["x", "x", "y"] }), json!({ "list": ["x", "y"] }), &[], &[]),
            (json!({ "list": ["x"] }), json!({ "map": { "x": true } }), &[], &[]),
            (json!({ "a": "ann" }), json!({ "b": null }), &["/a"], &["/a"]),
            (json!({ "a": false, "b": false }), json!({ "b": false }), &["/a"], &["/a"]),
            (json!({ "a": 150 }), json!({ "a": 1 }), &["/a"], &[]),
            (json!({ "map": { "ann": "tea" } }), json!({ "list": ["tea"] }), &["/map/*"], &["/map/*"]),
            (json!({ "list": [1, 2] }), json!({ "list": [1] }), &["/list/*"], &[]),
        ] {
            let found = [true, false].map(|counts| values([&old, &new].map(|it| (it, Forms::new(&schema))), counts));
            assert_eq!(found.each_ref().map(|found| found.keys().collect::<Vec<_>>()), [lost, gone], "{old} to {new}");
        }
    }
}
