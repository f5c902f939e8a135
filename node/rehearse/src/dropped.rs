//! Finds the values of a state that a release loses. Pure.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::schema::Forms;
use serde_json::Value;

use crate::difference::named;
use crate::pointer::below;

/// A value that is no object and no array, or the key of a map.
struct Leaf {
    /// The pointer with `*` for keys and positions.
    masked: String,
    /// The same for `7` and `"7"`.
    text: String,
}

/// The leaves of a state by their exact pointers, where that of a key ends with `#`.
type Leaves = BTreeMap<String, Leaf>;

/// The places of values that have left their place and appear in no changed one, each with an example. Without
/// `counts_replaced`, a value counts only if the new state has nothing at all in such a place.
pub(crate) fn values([old, new]: [(&Value, &Value); 2], counts_replaced: bool) -> BTreeMap<String, String> {
    let [old, new] = [old, new].map(|(state, schema)| {
        let mut leaves = Leaves::new();
        collect(state, &Forms::new(schema), ("", ""), &mut leaves);
        leaves
    });
    let is_kept =
        |place: &String, leaf: &Leaf, others: &Leaves| others.get(place).is_some_and(|it| it.text == leaf.text);
    let changed = new.iter().filter(|(place, leaf)| !is_kept(place, leaf, &old));
    let arrived: BTreeSet<&str> = changed.map(|(_, leaf)| leaf.text.as_str()).collect();
    // The items of a list move up if a duplicate is removed.
    let filled: BTreeSet<(&str, &str)> = new.values().map(|leaf| (leaf.masked.as_str(), leaf.text.as_str())).collect();
    let places: BTreeSet<&str> = filled.iter().map(|(masked, _)| *masked).collect();
    let mut lost = BTreeMap::new();
    for (place, Leaf { masked, text }) in old.iter().filter(|(place, leaf)| !is_kept(place, leaf, &new)) {
        let is_elsewhere = arrived.contains(&**text) || filled.contains(&(masked, text));
        if !is_elsewhere && (counts_replaced || !places.contains(&**masked)) {
            lost.entry(masked.clone()).or_insert_with(|| format!("{} had {text}", named(place.trim_end_matches('#'))));
        }
    }
    lost
}

fn collect(value: &Value, schema: &Forms<'_>, (masked, exact): (&str, &str), leaves: &mut Leaves) {
    let text = match value {
        Value::Object(members) => {
            for (name, member) in members {
                let is_field = schema.declares(name);
                let (masked, exact) = (below(masked, if is_field { name } else { "*" }), below(exact, name));
                if !is_field {
                    leaves.insert(format!("{exact}#"), Leaf { masked: masked.clone(), text: name.clone() });
                }
                collect(member, &schema.member(name), (&masked, &exact), leaves);
            }
            return;
        }
        Value::Array(items) => {
            let (masked, schema) = (below(masked, "*"), schema.items());
            for (position, item) in items.iter().enumerate() {
                collect(item, &schema, (&masked, &format!("{exact}/{position}")), leaves);
            }
            return;
        }
        Value::Null => return,
        Value::String(text) if text.is_empty() => return,
        Value::String(text) => text.clone(),
        other => other.to_string().trim_end_matches(".0").to_owned(),
    };
    leaves.insert(exact.to_owned(), Leaf { masked: masked.to_owned(), text });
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
            let found = [true, false].map(|counts| values([(&old, &schema), (&new, &schema)], counts));
            assert_eq!(found.each_ref().map(|found| found.keys().collect::<Vec<_>>()), [lost, gone], "{old} to {new}");
        }
    }
}
