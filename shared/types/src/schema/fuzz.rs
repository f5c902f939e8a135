//! The fuzz target for field paths, and for their meaning in a schema; see `loadtests/fuzz`.

use serde_json::Value;

use super::{Forms, Schema};
use crate::decimal;
use crate::field_path::FieldPath;

/// Takes the first line as a path and as a decimal, and the rest as a schema and as a state. Panics if an invariant is violated.
pub fn paths(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (spelling, json) = text.split_once('\n').unwrap_or((&text, "true"));
    let (path, literal) = (FieldPath::parse(spelling), FieldPath::literal(spelling));
    assert_eq!([path.as_str(), literal.as_str()], [spelling; 2], "a path keeps its spelling");
    assert!(!literal.is_array() && path.ending_in_elements(true).is_within(&path));
    if let Ok(units) = decimal::parse_by_value(spelling, 2) {
        assert_eq!(decimal::parse(&decimal::format(units.into(), 2), 2), Ok(units));
    }

    let Ok(json) = serde_json::from_str::<Value>(json) else { return };
    assert!(path.is_array() || path.values(&json).len() == 1, "only an array has many values");
    let schema = Schema::new(&json);
    let _ = (schema.inlined(), Forms::new(&json).at(&path).fields());
    if let Ok(field) = schema.field(spelling) {
        let _ = (field.text_type(), field.choices(), field.referred_kind());
        let again = schema.field(field.path.as_str()).expect("a field is found by its own path");
        assert_eq!(again.path.as_str(), field.path.as_str(), "the canonical spelling is stable");
    }
}
