//! Takes a state apart into its single values. Pure.

use std::collections::BTreeMap;

use berth_shared::schema::Forms;
use serde_json::Value;

use crate::pointer::below;

/// A value that is no object and no array, or the key of a map.
pub(crate) struct Leaf {
    /// The pointer with `*` for keys and positions.
    pub(crate) masked: String,
    /// The same for `7` and `"7"`.
    pub(crate) text: String,
    /// True if the schema has this value as its default.
    pub(crate) is_default: bool,
}

/// The leaves of a state by their exact pointers, where that of a key ends with `#`.
pub(crate) type Leaves = BTreeMap<String, Leaf>;

/// `null` and empty texts are no leaves.
pub(crate) fn of(state: &Value, schema: &Forms<'_>) -> Leaves {
    let mut leaves = Leaves::new();
    collect(state, schema, ("", ""), &mut leaves);
    leaves
}

fn collect(value: &Value, schema: &Forms<'_>, (masked, exact): (&str, &str), leaves: &mut Leaves) {
    let text = match value {
        Value::Object(members) => {
            for (name, member) in members {
                let is_field = schema.declares(name);
                let (masked, exact) = (below(masked, if is_field { name } else { "*" }), below(exact, name));
                if !is_field {
                    let key = Leaf { masked: masked.clone(), text: name.clone(), is_default: false };
                    leaves.insert(format!("{exact}#"), key);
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
    let is_default = schema.iter().any(|form| form.json()["default"] == *value);
    leaves.insert(exact.to_owned(), Leaf { masked: masked.to_owned(), text, is_default });
}
