//! The fuzz target for the copying of shown fields and the search for members.

use serde_json::{Value, json};

use berth_types::field_path::FieldPath;

use super::members;
use super::shape::Shape;

/// Whatever the bytes are, nothing panics. The copy of a JSON value is JSON without unknown fields, and copying it changes nothing.
pub fn shown(bytes: &[u8]) {
    let item = json!({ "type": "object", "properties": { "n": { "type": "integer" } } });
    let properties = json!({
        "members": { "type": "array", "items": { "type": "string" } },
        "map": { "type": "object", "additionalProperties": item },
        "any": {},
    });
    let shape = Shape::of(&json!({ "type": "object", "properties": properties })).expect("it has no reference");
    let copy = shape.copy(bytes);
    for field in ["members", "any[].user"].map(FieldPath::parse) {
        let listed = members::all(bytes, &field);
        assert!(listed.iter().take(8).all(|principal| members::contain(bytes, &field, principal)));
    }
    if serde_json::from_slice::<Value>(bytes).is_ok() {
        let copied: Value = serde_json::from_slice(&copy).expect("the copy of JSON is JSON");
        assert!(copied.as_object().into_iter().flatten().all(|(name, _)| properties.get(name).is_some()));
        assert_eq!(shape.copy(&copy), copy);
    }
}
