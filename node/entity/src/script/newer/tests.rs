//! Tests of newer fields, on schemas that have `gift` only in their later form.

use super::*;

fn object(fields: &Value) -> Value {
    let required: Vec<_> = fields.as_object().unwrap().keys().filter(|name| *name != "gift").collect();
    json!({ "type": "object", "properties": fields, "required": required, "additionalProperties": false })
}

fn schema(is_later: bool) -> Value {
    let grown = |mut fields: Value| {
        if is_later {
            fields["gift"] = json!({});
        }
        object(&fields)
    };
    let (line, node) = (grown(json!({ "n": {} })), json!({ "$ref": "#/$defs/node" }));
    let mut root = grown(json!({
        "list": { "type": "array", "items": line },
        "map": { "type": "object", "additionalProperties": line },
        "maybe": { "anyOf": [line, { "type": "null" }] },
        "tagged": { "oneOf": [grown(json!({ "is": { "const": "a" } })), object(&json!({ "is": { "enum": ["b"] } }))] },
        "untagged": { "anyOf": [line, object(&json!({ "code": {}, "gift": {} }))] },
        "tree": node,
        "plain": object(&json!({ "n": {} })),
        "any": {},
    }));
    root["$defs"] = json!({ "node": grown(json!({ "next": node })) });
    root
}

fn names() -> Names {
    Names::of(between(&schema(true), &schema(false)))
}

#[test]
fn paths_tell_inner_objects_and_unions_apart() {
    let fields = between(&schema(true), &schema(false));
    let paths =
        |has: fn(&Field) -> bool| fields.iter().filter(|it| has(it)).map(|it| &it.path[6..]).collect::<Vec<_>>();
    let nested =
        ["list[].gift", "map[].gift", "maybe.gift", "tagged.gift", "tree.gift", "tree.next.gift", "untagged.gift"];
    assert_eq!(paths(|it| it.is_nested), nested);
    assert_eq!(paths(|it| it.is_in_union), ["tagged.gift", "untagged.gift"]);
    assert_eq!(paths(|it| !it.is_nested && !it.is_in_union), ["gift"]);
    assert!(between(&schema(false), &schema(true)).is_empty());
}

#[test]
fn fields_return_only_to_the_state_itself() {
    let (whole, line) = (schema(false), object(&json!({ "n": {} })));
    let [tagged, untagged] = ["tagged", "untagged"].map(|name| &whole["properties"][name]);
    for (schema, before, after, expected) in [
        (&whole, r#"{"gift":1.50,"any":1}"#, r#"{"plain":{},"any":2}"#, Some(r#"{"plain":{},"any":2,"gift":1.50}"#)),
        (&line, r#"{"n":1,"gift":1}"#, r#"{"gift":2,"n":1}"#, None),
        (tagged, r#"{"is":"a","gift":1}"#, r#"{"is":"a"}"#, Some(r#"{"is":"a","gift":1}"#)),
        (tagged, r#"{"is":"a","gift":1}"#, r#"{"is":"b"}"#, None),
        (untagged, r#"{"n":1,"gift":1}"#, r#"{"n":2}"#, Some(r#"{"n":2,"gift":1}"#)),
        (untagged, r#"{"n":1,"gift":1}"#, r#"{"code":2}"#, None),
        (untagged, r#"{"code":1,"gift":1}"#, r#"{"code":2}"#, None),
        (&whole, r#"{"map":{"a":{"n":1,"gift":1}}}"#, r#"{"map":{"a":{"n":1}}}"#, None),
        (&whole, r#"{"list":[{"n":1,"gift":1}]}"#, r#"{"list":[{"n":2}]}"#, None),
        (&whole, r#"{"maybe":{"n":1,"gift":1}}"#, r#"{"maybe":{"n":2}}"#, None),
    ] {
        assert_eq!(names().put_back(schema, before, after).as_deref(), expected, "{before} to {after}");
    }
}

#[test]
fn stripping_spares_allowed_and_unknown_fields() {
    let json =
        r#"{"list":[{"z":1,"gift":1,"n":1}],"any":{"gift":1},"untagged":{"code":1,"gift":1},"plain":{"gift":1}}"#;
    assert_eq!(
        names().strip(&schema(false), json).unwrap(),
        r#"{"list":[{"z":1,"n":1}],"any":{"gift":1},"untagged":{"code":1,"gift":1},"plain":{}}"#
    );
    let placed = names().strip_misplaced(&[&schema(false), &schema(true)], json);
    assert_eq!(placed.unwrap(), json.replace(r#""plain":{"gift":1}"#, r#""plain":{}"#));
}
