//! Tests of both directions: the schemas that models get, and the bodies that kinds get.

use berth_shared::decimal;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{portable, repair};

/// The keywords that OpenAI's strict mode and Gemini's `Schema` have in common, as far as tools use them.
const KEYWORDS: [&str; 11] = [
    "type",
    "description",
    "enum",
    "format",
    "items",
    "properties",
    "required",
    "minimum",
    "maximum",
    "minItems",
    "maxItems",
];

fn object(properties: Value, required: &[&str]) -> Value {
    json!({ "type": "object", "properties": properties, "required": required, "additionalProperties": false })
}

/// A command with every sort of field. All are optional.
fn command() -> Value {
    let (string, integer) = (json!({ "type": "string" }), json!({ "type": "integer" }));
    let card = object(json!({ "by": { "const": "card" }, "number": string, "cvc": integer }), &["by", "number"]);
    let bank = object(
        json!({ "by": { "const": "bank" }, "iban": string, "cvc": { "type": ["string", "null"] } }),
        &["by", "iban"],
    );
    let fields = json!({
        "title": { "type": "string", "minLength": 1, "description": "The title." },
        "count": { "type": "integer", "format": "uint64", "minimum": 0, "maximum": u64::MAX },
        "price": { "type": "number" },
        "urgent": { "type": "boolean" },
        "owner": { "type": ["string", "null"] },
        "stars": { "enum": [1, 2, 3] },
        "state": { "oneOf": [{ "const": "open", "description": "Not done." }, { "enum": ["done", null] }] },
        "size": { "anyOf": [{ "const": "auto" }, integer] },
        "pay": { "oneOf": [card, bank] },
        "lines": { "type": "array", "items": object(json!({ "n": integer }), &[]) },
        "pair": { "type": "array", "prefixItems": [string, integer], "minItems": 2, "maxItems": 2 },
        "stock": { "type": "object", "additionalProperties": integer },
        "data": {},
        "nothing": object(json!({}), &[]),
        "tree": { "$ref": "#/$defs/Tree" },
    });
    let children = json!({ "type": "array", "items": { "$ref": "#/$defs/Tree" } });
    let mut command = object(fields, &[]);
    command["$defs"] = json!({ "Tree": object(json!({ "n": integer, "children": children }), &[]) });
    command
}

fn repaired(json: &str) -> Option<String> {
    repair::body(&command(), json).unwrap().json
}

fn assert_portable(schema: &Value, depth: usize) {
    let keywords = schema.as_object().unwrap();
    if let Some(choices) = schema["anyOf"].as_array() {
        assert!(keywords.len() == 1 && choices.len() > 1, "{schema}");
        return choices.iter().for_each(|choice| assert_portable(choice, depth));
    }
    assert!(
        keywords.iter().all(|(keyword, value)| KEYWORDS.contains(&keyword.as_str()) && !value.is_null()),
        "{schema}"
    );
    let is_name = |value: &Value| value.as_str().is_some_and(|name| !name.is_empty());
    assert!(schema["enum"].as_array().into_iter().flatten().all(is_name), "{schema}");
    match schema["type"].as_str().unwrap() {
        "array" => assert_portable(&schema["items"], depth),
        "object" => {
            let properties = schema["properties"].as_object().unwrap();
            assert!(!properties.is_empty() && depth < 10, "{schema}");
            properties.values().for_each(|inner| assert_portable(inner, depth + 1));
        }
        name => assert!(["string", "integer", "number", "boolean", "null"].contains(&name), "{schema}"),
    }
}

#[test]
fn what_an_api_refuses_becomes_text() {
    let schema = portable::body(&command()).unwrap().schema;
    assert_portable(&schema, 1);
    let first = |name: &str| schema["properties"][name]["anyOf"][0].clone();
    assert_eq!(first("title"), json!({ "type": "string", "description": r#"The title. {"minLength":1}"# }));
    assert_eq!(first("stars"), json!({ "type": "integer", "description": "One of 1, 2, 3." }));
    assert_eq!(first("count"), json!({ "type": "integer", "minimum": 0 }));
    assert_eq!(first("stock")["description"], r#"An object. {"additionalProperties":{"type":"integer"}}"#);
    assert_eq!(first("pay")["required"], json!(["by", "number"]));
    let state = json!({ "type": "string", "enum": ["open", "done"], "description": r#""open": Not done."# });
    assert_eq!(schema["properties"]["state"]["anyOf"][1], state);
    assert!(portable::body(&object(json!({}), &[])).is_none());
}

#[test]
fn every_optional_field_can_be_absent() {
    let schema = portable::body(&command()).unwrap().schema;
    for (name, field) in schema["properties"].as_object().unwrap() {
        let choices = field["anyOf"].as_array().unwrap();
        assert_eq!(choices.last(), Some(&json!({ "type": "null" })), "{name}");
        let is_nullable = ["owner", "state", "data"].contains(&name.as_str());
        let marker = choices.iter().map(|choice| &choice["enum"][0]).find(|value| *value == super::ABSENT);
        assert_eq!(marker.is_some(), is_nullable, "{name}");
        assert_eq!(repaired(&json!({ name: marker }).to_string()).as_deref(), Some("{}"), "{name}");
        assert_eq!(repaired(&json!({ name: null }).to_string()).is_none(), is_nullable, "{name}");
    }
}

#[test]
fn a_decimal_is_described_and_keeps_its_digits() {
    let price =
        json!({ "type": "string", "x-berth-decimal": 2, "pattern": decimal::pattern(2), "examples": ["12.50"] });
    let command = object(json!({ "price": price, "name": { "type": "string" } }), &["price", "name"]);
    let described = &portable::body(&command).unwrap().schema["properties"]["price"];
    assert_eq!(*described, json!({ "type": "string", "description": decimal::description(2) }));
    let repaired = |json| repair::body(&command, json).unwrap().json;
    assert_eq!(repaired(r#"{"price":-19.90,"name":1.5}"#).as_deref(), Some(r#"{"price":"-19.90","name":1.5}"#));
    for doubtful in [r#"{"price":0.125}"#, r#"{"price":1e2}"#, r#"{"price":90071992547409.93}"#] {
        assert_eq!(repaired(doubtful), None, "{doubtful}");
    }
}

#[test]
fn values_with_one_meaning_are_repaired() {
    for (given, meant) in [
        (
            r#"{"urgent":"true","price":"0.1000000000000000000001","count":" 7"}"#,
            r#"{"urgent":true,"price":0.1000000000000000000001,"count":7}"#,
        ),
        (
            r#"{"title":17,"stars":"2","size":"5","pair":[1,"2"]}"#,
            r#"{"title":"17","stars":2,"size":5,"pair":["1",2]}"#,
        ),
        (r#"{"lines":"[{\"n\":\"1\"},{\"n\":null}]"}"#, r#"{"lines":[{"n":1},{}]}"#),
        (r#"{"pay":{"by":"card","number":4242,"cvc":null}}"#, r#"{"pay":{"by":"card","number":"4242"}}"#),
        (r#"{"stock":{"_json":"{\"b\":1,\"a\":\"2\"}"}}"#, r#"{"stock":{"b":1,"a":2}}"#),
        (r#"{"data":{"_json":"{\"_json\":\"1\"}"}}"#, r#"{"data":{"_json":"1"}}"#),
        (r#"{"tree":{"children":[{"_json":"{\"n\":null}"}]}}"#, r#"{"tree":{"children":[{}]}}"#),
        (r#"{"count":"null","lines":"null","size":"null","title":"(absent)","price":"(absent)"}"#, "{}"),
        (
            r#"{"state":"null","pay":{"by":"card","number":"1","cvc":"null"}}"#,
            r#"{"state":null,"pay":{"by":"card","number":"1"}}"#,
        ),
        (r#"{"count":"1","count":2,"unknown":null}"#, r#"{"count":1,"count":2,"unknown":null}"#),
    ] {
        assert_eq!(repaired(given).as_deref(), Some(meant));
    }
}

#[test]
fn valid_and_doubtful_values_stay() {
    for json in [
        r#"{"title":"17", "owner":"null", "data":"{\"a\":1}", "size":"auto"}"#,
        r#"{"title":"null","data":{"a":null,"b":"(absent)","c":{"_json":"1"}}}"#,
        r#"{"pay":{"by":"bank","iban":"1","cvc":null}}"#,
        r#"{"title":1.10,"count":"007","urgent":"yes","stars":"4","owner":12345678901234568000}"#,
        r#"{"stock":{"a":null},"lines":[null]}"#,
    ] {
        assert_eq!(repaired(json), None, "{json}");
    }
    let broken = repair::body(&command(), r#"{"data":{"_json":"{"}}"#).unwrap_err();
    assert_eq!(broken.into_content().detail, "/arguments/data/_json must contain valid JSON");
}

#[test]
fn a_hint_names_what_each_form_lacks() {
    for (json, pointer, hint) in [
        (
            r#"{"pay":{}}"#,
            "/pay",
            r#"an object with "by": "card" and with "number", or an object with "by": "bank" and with "iban""#,
        ),
        (
            r#"{"pay":{"by":"bank","number":"1"}}"#,
            "/pay",
            r#"an object with "by": "card", or an object with "iban" and without "number""#,
        ),
        (r#"{"size":true}"#, "/size", r#""auto", or a value of the type integer"#),
    ] {
        assert_eq!(repair::body(&command(), json).unwrap().hints[pointer], hint);
    }
}

#[test]
fn references_cannot_multiply_the_work() {
    let next = |level: usize| json!({ "$ref": format!("#/$defs/{}", (level + 1) % 40) });
    for keyword in ["properties", "anyOf", "allOf"] {
        let definition = |level| match keyword {
            "properties" => json!({ keyword: (0..20).map(|name| (name.to_string(), next(level))).collect::<Value>() }),
            _ => json!({ keyword: vec![next(level); 20] }),
        };
        let definitions: Value = (0..40).map(|level| (level.to_string(), definition(level))).collect();
        let root = json!({ "properties": { "a": next(0) }, "$defs": definitions });
        let schema = portable::body(&root).unwrap().schema;
        assert_portable(&schema, 1);
        assert!(schema.to_string().len() < 1_000_000);
    }
}

fn schemas() -> impl Strategy<Value = Value> {
    let leaves = [
        json!({}),
        json!(false),
        json!({ "$ref": "#" }),
        json!({ "type": "array" }),
        json!({ "type": ["integer", "string", "null"], "description": "Some." }),
        json!({ "enum": ["", "a", 1.5, null, [1], {}] }),
        json!({ "type": "string", "format": "uri", "not": { "const": "a" } }),
    ];
    prop::sample::select(leaves.to_vec()).prop_recursive(12, 40, 2, |inner| {
        (inner.clone(), inner, 0..6).prop_map(|(one, other, sort)| match sort {
            0 => json!({ "oneOf": [one, other] }),
            1 => json!({ "allOf": [one, other] }),
            2 => json!({ "type": "array", "prefixItems": [one], "items": other }),
            3 => json!({ "type": ["object", "null"], "additionalProperties": one }),
            _ => object(json!({ "a": one, "b": other }), &["a"]),
        })
    })
}

proptest! {
    #[test]
    fn every_schema_becomes_portable(field in schemas()) {
        assert_portable(&portable::body(&object(json!({ "field": field }), &[])).unwrap().schema, 1);
    }
}
