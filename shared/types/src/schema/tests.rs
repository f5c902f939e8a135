//! Paths, texts and references mean the same however a schema is written.

use serde_json::json;

use super::*;

fn object(fields: &Value) -> Value {
    let required: Vec<_> = fields.as_object().unwrap().keys().collect();
    json!({ "type": "object", "properties": fields, "required": required, "additionalProperties": false })
}

/// One state, inline and with each part behind a reference.
fn states() -> [Value; 2] {
    let state = |part: &mut dyn FnMut(Value) -> Value| {
        let (text, time) =
            (part(json!({ "type": "string" })), part(json!({ "type": "string", "format": "date-time" })));
        let price = part(json!({ "type": "string", "x-berth-decimal": 2 }));
        let stamp = part(json!({ "type": "string", "format": "date-time", "pattern": TIME_PATTERN }));
        let tags = part(json!({ "type": "array", "items": text }));
        let line = part(object(&json!({ "price": price, "tags": tags })));
        object(&json!({
            "at": time,
            "stamp": stamp,
            "due": { "anyOf": [time, stamp, part(json!({ "type": "null" }))] },
            "mixed": { "anyOf": [time, text] },
            "count": part(json!({ "type": "integer" })),
            "status": { "oneOf": [part(json!({ "enum": ["a", "b"] })), { "const": "c" }] },
            "owner": part(json!({ "type": "string", "x-berth-ref": "org.member" })),
            "lines": part(json!({ "type": "array", "items": line })),
            "prices": part(json!({ "type": "object", "additionalProperties": price })),
            "either": { "anyOf": [text, tags] },
            "odd[]": text,
            "any": part(json!({})),
            "tags": tags,
        }))
    };
    let mut definitions = Map::new();
    let mut referring = state(&mut |part| {
        let name = definitions.len();
        definitions.insert(format!("part {name}"), part);
        json!({ "$ref": format!("#/$defs/part%20{name}") })
    });
    referring["$defs"] = definitions.into();
    [state(&mut |part| part), referring]
}

#[test]
fn every_spelling_has_one_canonical_path() {
    for state in states() {
        let path =
            |spelling| Schema::new(&state).field(spelling).map(|field| (field.path.to_string(), field.path.is_array()));
        for (spelling, canonical, is_array) in [
            ("tags", "tags[]", true),
            ("lines.price", "lines[].price", true),
            ("lines[].price", "lines[].price", true),
            ("lines.tags", "lines[].tags[]", true),
            ("lines.tags[]", "lines[].tags[]", true),
            ("either", "either", false),
            ("odd[]", "odd[]", false),
            ("any.a.b", "any.a.b", false),
            ("any.a[]", "any.a[]", true),
        ] {
            assert_eq!(path(spelling), Ok((canonical.to_owned(), is_array)));
        }
        assert_eq!(path("count[]"), Err(Error::NotArray("count[]".into())));
        assert_eq!(path("lines"), Err(Error::NotScalar("lines".into())));
        let known = ["lines[].price", "lines[].tags"].map(String::from).into();
        assert_eq!(path("lines[].prize"), Err(Error::Unknown { field: "lines[].prize".into(), known }));
    }
}

#[test]
fn a_text_type_holds_for_all_texts() {
    let decimal = Some(TextType::Decimal { scale: 2 });
    for state in states() {
        let field = |spelling| Schema::new(&state).field(spelling).unwrap();
        for (spelling, expected) in [
            ("at", Some(TextType::Time)),
            ("stamp", Some(TextType::Timestamp)),
            ("due", Some(TextType::Time)),
            ("mixed", Some(TextType::Plain)),
            ("any.at", Some(TextType::Plain)),
            ("lines.price", decimal),
            ("prices.tea", decimal),
            ("count", None),
        ] {
            assert_eq!(field(spelling).text_type(), expected, "{spelling}");
        }
        assert_eq!((field("status").choices(), field("mixed").choices()), (Some(["a", "b", "c"].into()), None));
        assert_eq!((field("owner").referred_kind(), field("at").referred_kind()), (Some("org.member"), None));
        assert!(field("due").types.null && !field("at").types.null);
    }
}

#[test]
fn plain_references_are_inlined() {
    let [inline, referring] = states();
    assert_eq!(*Schema::new(&referring).inlined(), inline);

    let (user, name) =
        (object(&json!({ "name": {} })), json!({ "type": "string", "description": "any", "maxLength": 9 }));
    let fields = json!({
        "noted": { "$ref": "#/$defs/name", "description": "own" },
        "shorter": { "$ref": "#/$defs/name", "maxLength": 3 },
        "more": { "$ref": "#/$defs/user", "properties": { "age": {} } },
    });
    let schema = json!({ "properties": fields, "$defs": { "user": user, "name": name } });
    let expected = json!({
        "noted": { "type": "string", "description": "own", "maxLength": 9 },
        "shorter": { "maxLength": 3, "allOf": [name] },
        "more": { "properties": { "age": {} }, "allOf": [user] },
    });
    assert_eq!(*Schema::new(&schema).inlined(), json!({ "properties": expected }));
}

#[test]
fn a_reference_to_null_has_no_forms() {
    let is_empty =
        |target| Forms::new(&json!({ "$ref": "#/$defs/a", "$defs": { "a": { "type": target } } })).is_empty();
    assert_eq!(["null", "string"].map(is_empty), [true, false]);
}

#[test]
fn recursive_references_stay() {
    let definitions = json!({
        "tree": { "items": { "$ref": "#/$defs/forest" } },
        "forest": { "items": { "$ref": "#/$defs/tree" } },
        "garden": { "items": { "$ref": "#/$defs/tree" } },
    });
    let schema = json!({ "items": { "$ref": "#/$defs/garden" }, "$defs": definitions });
    assert_eq!(*Schema::new(&schema).inlined(), json!({ "items": definitions["garden"], "$defs": definitions }));

    let cycle = json!({ "anyOf": [{ "$ref": "#" }, { "$ref": "#" }] });
    assert_eq!(Schema::new(&cycle).field("a.b").unwrap().text_type(), Some(TextType::Plain));
}

#[test]
fn references_that_double_at_each_level_end() {
    let next = |level: usize| json!({ "$ref": format!("#/$defs/{}", level + 1) });
    let level =
        |level: usize| (level.to_string(), json!({ "anyOf": [next(level), next(level)], "title": "x".repeat(999) }));
    let schema = json!({ "$ref": "#/$defs/0", "$defs": (0..60).map(level).collect::<Value>() });
    assert!(Schema::new(&schema).inlined().to_string().len() < 5_000_000);
    assert_eq!(Forms::new(&schema).iter().count(), 1 + 3 * 60);
}

#[test]
fn the_corpus_holds() {
    berth_testkit_base::replay("field_path", fuzz::paths);
}
