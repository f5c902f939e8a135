//! Makes the format of `t.time()` binding in states. Other formats are not, and neither is a plain `date-time`, because programs of
//! release 0.3.0 store other texts there. Pure.

use serde_json::Value;

use super::decimals::inner;

/// Stands beside the format `date-time` in the schema that `t.time()` writes.
pub(crate) const KEYWORD: &str = "x-berth-instant";

/// Removes all formats but those of `t.time()`.
pub(super) fn remove_other_formats(schema: &mut Value) {
    inner(schema).for_each(remove_other_formats);
    if let Some(keywords) = schema.as_object_mut().filter(|keywords| !keywords.contains_key(KEYWORD)) {
        keywords.remove("format");
    }
}
