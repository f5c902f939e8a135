//! Gives equal values equal JSON for the checks of tests, although a `HashSet` or a `HashMap` writes its items in any order. Pure.

use berth_types::schema::Forms;
use serde_json::Value;

use crate::erased::Kind;

/// Sorts the keys of objects, and the arrays that the schema calls sets. Other arrays keep their order.
pub(super) fn sorted(mut value: Value, schema: &Value) -> Value {
    // Needed if the user's crate enables serde_json's feature `preserve_order`.
    value.sort_all_objects();
    sort_sets(&mut value, &Forms::new(schema));
    value
}

/// The schemas of a kind's commands, events and reply.
pub(super) fn description(kind: &dyn Kind) -> Value {
    serde_json::from_slice(kind.description()).unwrap_or_default()
}

fn sort_sets(value: &mut Value, forms: &Forms<'_>) {
    match value {
        Value::Object(members) => members.iter_mut().for_each(|(name, member)| sort_sets(member, &forms.member(name))),
        Value::Array(items) => {
            for (place, item) in items.iter_mut().enumerate() {
                sort_sets(item, &Forms::of(forms.iter().filter_map(|form| form.item(place))));
            }
            if forms.is_set() {
                items.sort_by_cached_key(Value::to_string);
            }
        }
        _ => {}
    }
}
