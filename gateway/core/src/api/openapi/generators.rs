//! Adapts the finished document to client generators. It only describes values more loosely or more exactly; what nodes validate,
//! and `/v1/kinds`, stay as they are. Pure.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

type Keywords = Map<String, Value>;

const SCHEMAS: &str = "#/components/schemas/";
/// The least number beyond `i64`.
const INT64_END: f64 = 9_223_372_036_854_775_808.0;
const BOUNDS: [&str; 4] = ["minimum", "exclusiveMinimum", "maximum", "exclusiveMaximum"];

pub(super) fn adapt(document: &mut Value) {
    let Value::Object(mut schemas) = document["components"]["schemas"].take() else { return };
    let requests = requests(document, &schemas);
    let anything = schemas.iter().filter(|(_, schema)| allows_anything(schema));
    let anything: BTreeSet<String> = anything.map(|(name, _)| format!("{SCHEMAS}{name}")).collect();
    for (name, schema) in &mut schemas {
        adapt_schema(schema, &anything, !requests.contains(name));
    }
    adapt_operations(document, &anything, false);
    document["components"]["schemas"] = Value::Object(schemas);
}

/// The names of the schemas that the bodies of requests refer to, directly or not.
fn requests(document: &Value, schemas: &Keywords) -> BTreeSet<String> {
    let operations = members(&document["paths"]).flat_map(members);
    let mut unvisited: Vec<&Value> = operations.filter_map(|operation| operation.get("requestBody")).collect();
    let mut names = BTreeSet::new();
    while let Some(value) = unvisited.pop() {
        unvisited.extend(members(value).chain(value.as_array().into_iter().flatten()));
        let name = value["$ref"].as_str().and_then(|reference| reference.strip_prefix(SCHEMAS)?.split('/').next());
        if let Some(name) = name.filter(|name| names.insert((*name).to_owned())) {
            unvisited.extend(schemas.get(name));
        }
    }
    names
}

/// Adapts the schemas that parameters, headers and bodies have in place.
fn adapt_operations(value: &mut Value, anything: &BTreeSet<String>, is_answer: bool) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| adapt_operations(item, anything, is_answer)),
        Value::Object(members) => members.iter_mut().for_each(|(name, member)| match name.as_str() {
            "schema" => adapt_schema(member, anything, is_answer),
            name => adapt_operations(member, anything, is_answer || name == "responses"),
        }),
        _ => {}
    }
}

/// `anything` has the references to schemas that allow any value.
fn adapt_schema(schema: &mut Value, anything: &BTreeSet<String>, is_answer: bool) {
    let Value::Object(keywords) = schema else { return };
    // Such a choice allows anything too, and generators name a class for it that they do not write.
    let is_anything =
        |form: &Value| allows_anything(form) || form["$ref"].as_str().is_some_and(|to| anything.contains(to));
    if keywords.get("anyOf").and_then(Value::as_array).is_some_and(|forms| forms.iter().any(is_anything)) {
        keywords.remove("anyOf");
    }
    merge_texts(keywords);
    set_format(keywords);
    if is_answer {
        open(keywords);
    }
    for (keyword, inner) in keywords {
        let is_answer =
            is_answer && keyword != "not" && !(keyword.ends_with("Of") && keyword != "allOf" && is_ambiguous(inner));
        let adapt = |schema: &mut Value| adapt_schema(schema, anything, is_answer);
        match (keyword.as_str(), inner) {
            ("properties" | "patternProperties" | "$defs", Value::Object(all)) => all.values_mut().for_each(adapt),
            ("anyOf" | "oneOf" | "allOf" | "prefixItems", Value::Array(all)) => all.iter_mut().for_each(adapt),
            ("items" | "additionalProperties" | "not", inner) => adapt(inner),
            _ => {}
        }
    }
}

/// An enum of Rust with comments is a choice among texts, which clients generated for Go cannot read. It becomes one list.
fn merge_texts(keywords: &mut Keywords) {
    let texts = |form: &Value| {
        let values = form.get("const").map(std::slice::from_ref).or(form["enum"].as_array().map(Vec::as_slice))?;
        values.iter().all(Value::is_string).then(|| values.to_vec())
    };
    for keyword in ["oneOf", "anyOf"] {
        let forms = keywords.get(keyword).and_then(Value::as_array);
        if let Some(lists) = forms.and_then(|forms| forms.iter().map(texts).collect::<Option<Vec<_>>>()) {
            keywords.remove(keyword);
            keywords.extend([("type".to_owned(), json!("string")), ("enum".to_owned(), json!(lists.concat()))]);
        }
    }
}

/// Generators give 32 bits to a number whose format is missing or unknown to them, such as `uint64`.
fn set_format(keywords: &mut Keywords) {
    let format = if has_type(keywords, "number") {
        "double"
    } else if has_type(keywords, "integer") {
        for bound in BOUNDS {
            if keywords.get(bound).and_then(Value::as_f64).is_some_and(|number| number.abs() >= INT64_END) {
                keywords.remove(bound);
            }
        }
        let is_narrow = |number: &Value| number.as_i64().is_some_and(|number| i32::try_from(number).is_ok());
        let is_bounded =
            BOUNDS.chunks(2).all(|side| side.iter().filter_map(|bound| keywords.get(*bound)).any(is_narrow));
        let is_listed =
            keywords.get("enum").and_then(Value::as_array).is_some_and(|values| values.iter().all(is_narrow));
        if is_bounded || is_listed { "int32" } else { "int64" }
    } else {
        return;
    };
    // The format of a value that may also be text describes the text.
    if !has_type(keywords, "string") {
        keywords.insert("format".to_owned(), json!(format));
    }
}

/// Lets an object gain members. The generators for Java and Go refuse unknown ones unless the schema allows them expressly.
fn open(keywords: &mut Keywords) {
    let is_closed = match keywords.get("additionalProperties") {
        None => keywords.contains_key("properties"),
        Some(others) => *others == false && !keywords.contains_key("patternProperties"),
    };
    if is_closed {
        keywords.insert("additionalProperties".to_owned(), json!(true));
    }
}

/// True for a choice among several objects without a tag. These stay closed, because only their members tell them apart.
fn is_ambiguous(forms: &Value) -> bool {
    let is_tag =
        |member: &Value| member.get("const").is_some() || member["enum"].as_array().is_some_and(|all| all.len() == 1);
    let is_untagged = |form: &&Value| form["type"] == "object" && !members(&form["properties"]).any(is_tag);
    forms.as_array().into_iter().flatten().filter(is_untagged).count() > 1
}

fn allows_anything(schema: &Value) -> bool {
    let is_annotation = |keyword: &String| ["description", "title", "default"].contains(&keyword.as_str());
    *schema == true || schema.as_object().is_some_and(|keywords| keywords.keys().all(is_annotation))
}

fn has_type(keywords: &Keywords, name: &str) -> bool {
    match keywords.get("type") {
        Some(Value::Array(names)) => names.iter().any(|one| one == name),
        one => one.is_some_and(|one| one == name),
    }
}

fn members(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_object().into_iter().flat_map(Map::values)
}

#[cfg(test)]
mod tests {
    use super::super::document::compose;
    use super::*;

    /// The schemas for a kind whose state, reply and command have this schema.
    fn schemas(schema: &Value) -> Value {
        let kinds = json!([{ "kind": "a", "state": schema, "reply": schema, "commands": { "go": schema } }]);
        let mut document: Value = serde_json::from_slice(&compose(kinds.to_string().as_bytes()).unwrap()).unwrap();
        document["components"]["schemas"].take()
    }

    #[test]
    fn numbers_get_formats_that_hold_them() {
        for (schema, format, keywords) in [
            (json!({ "type": ["integer", "null"] }), "int64", 2),
            (json!({ "type": "integer", "format": "uint64", "minimum": 0, "maximum": u64::MAX }), "int64", 3),
            (json!({ "type": "integer", "minimum": i64::MIN, "maximum": i64::MAX }), "int64", 2),
            (json!({ "type": "integer", "format": "uint32", "minimum": 0, "maximum": u32::MAX }), "int64", 4),
            (json!({ "type": "integer", "maximum": 9 }), "int64", 3),
            (json!({ "type": "integer", "format": "uint8", "minimum": 0, "exclusiveMaximum": 256 }), "int32", 4),
            (json!({ "type": "number", "format": "float" }), "double", 2),
        ] {
            let all = schemas(&json!({ "properties": { "type": { "type": "array", "items": schema } } }));
            let adapted = &all["a.go"]["properties"]["type"]["items"];
            assert_eq!((&adapted["format"], members(adapted).count()), (&json!(format), keywords), "{adapted}");
        }
        assert_eq!(schemas(&json!({}))["a.Outcome"]["properties"]["version"]["format"], "int64");
    }

    #[test]
    fn answers_are_open_and_commands_closed() {
        let object = |properties| json!({ "type": "object", "properties": properties, "additionalProperties": false });
        let tagged = [object(json!({ "is": { "const": "a" } })), object(json!({ "is": { "const": "b" } }))];
        let untagged = [object(json!({ "a": {} })), object(json!({ "b": {} }))];
        let data = json!({ "const": object(json!({})) });
        let schema = object(json!({ "tagged": { "oneOf": tagged }, "untagged": { "oneOf": untagged }, "data": data }));
        let all = schemas(&schema);
        assert_eq!(all["a.go"], schema);
        for name in ["a.State", "a.Reply", "a.Outcome", "Problem", "FeedPage"] {
            assert_eq!(all[name]["additionalProperties"], true, "{name}");
        }
        let members = &all["a.State"]["properties"];
        assert_eq!(members["tagged"]["oneOf"][1]["additionalProperties"], true);
        assert_eq!((&members["untagged"]["oneOf"], &members["data"]), (&json!(untagged), &data));
        assert_eq!(all["FeedRequest"]["additionalProperties"], false);
    }

    #[test]
    fn a_choice_among_texts_is_one_list() {
        let all = schemas(&json!({ "oneOf": [{ "enum": ["a", "b"] }, { "const": "c", "description": "The last." }] }));
        assert_eq!(all["a.State"], json!({ "type": "string", "enum": ["a", "b", "c"] }));
        let mixed = json!({ "oneOf": [{ "const": "a" }, { "const": 1 }] });
        assert_eq!(schemas(&mixed)["a.State"], mixed);
    }

    #[test]
    fn no_choice_includes_anything() {
        let all = schemas(&json!({}));
        assert!(
            allows_anything(&all["a.Outcome"]["properties"]["reply"]) && allows_anything(&all["JsonSchemaDocument"])
        );
        let nested = schemas(&json!({ "properties": { "a": { "anyOf": [true, { "type": "null" }] } } }));
        assert_eq!(nested["a.go"]["properties"]["a"], json!({}));
        assert!(all.get("Kind").is_none() && all.get("KindDescription").is_some());
    }
}
