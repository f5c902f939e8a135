//! The document is complete: every reference resolves, and the refusals are those of the code.

use berth_shared::problem::Code;
use serde_json::{Value, json};

use super::document::compose;
use super::response::REFUSALS;
use crate::api::path::Resource;
use crate::api::problem::status_and_code;

fn lamp() -> Value {
    json!([{
        "kind": "lamp",
        "state": { "type": "object", "properties": { "next": { "$ref": "#/$defs/Node" } }, "$defs": { "Node": { "$ref": "#" } } },
        "commands": {
            "toggle": { "type": "object", "additionalProperties": false, "description": "On or off." },
            "dim": { "type": "object", "required": ["to"], "properties": { "to": { "type": "integer" } } },
        },
        "events": { "toggled": {} },
        "reply": { "type": "boolean" },
    }])
}

fn document(kinds: &Value) -> Value {
    serde_json::from_slice(&compose(kinds.to_string().as_bytes()).unwrap()).unwrap()
}

fn references(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Object(members) => {
            for (name, member) in members {
                match member.as_str() {
                    Some(reference) if name == "$ref" => found.push(reference.to_owned()),
                    _ => references(member, found),
                }
            }
        }
        Value::Array(items) => items.iter().for_each(|item| references(item, found)),
        _ => {}
    }
}

#[test]
fn every_reference_leads_somewhere() {
    let document = document(&lamp());
    let mut found = Vec::new();
    references(&document, &mut found);
    assert!(found.len() > 100, "{}", found.len());
    for reference in found {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(document.pointer(pointer).is_some(), "{reference}");
    }
}

#[test]
fn kinds_and_commands_have_their_own_descriptions() {
    let mut kinds = lamp();
    assert_eq!(document(&kinds)["tags"][0], json!({ "name": "lamp" }));
    kinds[0]["state"]["description"] = json!("A light.\n\nIts id names the room.");
    assert_eq!(document(&kinds)["tags"][0]["description"], "A light.");

    for (description, summary) in [
        (json!("Dims it."), "Dims it"),
        (json!("Dims it `to` a level,\ne.g. 0.5. It must be on."), "Dims it to a level, e.g. 0.5"),
        (json!("Dims it\n\nIt must be on."), "Dims it"),
        (json!(" "), "Runs the command dim"),
        (Value::Null, "Runs the command dim"),
    ] {
        kinds[0]["commands"]["dim"]["description"] = description;
        assert_eq!(document(&kinds)["paths"]["/v1/entities/lamp/{id}/dim"]["post"]["summary"], summary);
    }
}

#[test]
fn a_kind_has_an_operation_for_each_command() {
    let document = document(&lamp());
    let toggle = &document["paths"]["/v1/entities/lamp/{id}/toggle"]["post"];
    assert_eq!((&toggle["operationId"], &toggle["description"]), (&json!("lamp.toggle"), &json!("On or off.")));
    assert_eq!(toggle["requestBody"]["required"], json!(false));
    let dim = &document["paths"]["/v1/entities/lamp/{id}/dim"]["post"];
    assert_eq!(dim["requestBody"]["required"], json!(true));
    let arguments = json!({ "$ref": "#/components/schemas/lamp.dim" });
    assert_eq!(dim["requestBody"]["content"]["application/json"]["schema"], arguments);
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["lamp.dim"]["required"], json!(["to"]));
    assert_eq!(schemas["lamp.Outcome"]["properties"]["kind"]["const"], "lamp");
    assert_eq!(schemas["lamp.Outcome"]["properties"]["reply"]["anyOf"][0]["$ref"], "#/components/schemas/lamp.Reply");
    assert_eq!(schemas["lamp.State"]["properties"]["next"]["$ref"], "#/components/schemas/lamp.State/$defs/Node");
    assert_eq!(schemas["lamp.State"]["$defs"]["Node"]["$ref"], "#/components/schemas/lamp.State");
    // The schemas for any kind stay unchanged.
    assert_eq!(schemas["Outcome"]["properties"]["kind"], json!({ "type": "string" }));
}

#[test]
fn creation_queries_and_events_are_typed() {
    let document = document(&lamp());
    let follow = |start: &Value, pointers: &[&str]| {
        pointers.iter().fold(start.clone(), |value, pointer| {
            document.pointer(&value.pointer(pointer).unwrap()["$ref"].as_str().unwrap()[1..]).unwrap().clone()
        })
    };
    let (schemas, all) = (&document["components"]["schemas"], &document["paths"]["/v1/entities/lamp"]);
    let page = "/get/responses/200/content/application~1json/schema";
    assert_eq!(follow(all, &["/post/requestBody/content/application~1json/schema", "/anyOf/0"]), schemas["lamp.dim"]);
    assert_eq!(follow(all, &[page, "/properties/entities/items", "/properties/state"]), schemas["lamp.State"]);
    let history = &document["paths"]["/v1/entities/lamp/{id}/events"];
    let tag = follow(history, &[page, "/properties/events/items", "/oneOf/0", "/properties/type"]);
    assert_eq!((&tag["enum"], &document["tags"][0]["name"]), (&json!(["toggled"]), &json!("lamp")));
}

#[test]
fn optional_parameters_have_no_examples() {
    let document = document(&family());
    let operations =
        document["paths"].as_object().unwrap().values().flat_map(|item| item.as_object().unwrap().values());
    let own = operations.filter_map(|operation| operation["parameters"].as_array()).flatten();
    for parameter in own.chain(document["components"]["parameters"].as_object().unwrap().values()) {
        assert!(parameter["required"] == true || !parameter.to_string().contains("\"example"), "{parameter}");
    }
}

/// Kinds whose names differ only in dots and hyphens.
fn family() -> Value {
    let kind = |kind| json!({ "kind": kind, "state": {}, "commands": { "issue": {}, "issue-issue": {} }, "reply": {} });
    ["org", "org.issue", "org-issue", "org.o-rg.issue"].map(kind).into_iter().collect()
}

#[test]
fn a_child_has_a_parameter_per_segment() {
    let document = document(&family());
    let operation = &document["paths"]["/v1/entities/org.o-rg.issue/{orgId}/{orgId2}/{id}/issue"]["post"];
    let in_path = operation["parameters"].as_array().unwrap().iter().filter(|parameter| parameter["in"] == "path");
    assert_eq!(in_path.map(|parameter| parameter["name"].clone()).collect::<Vec<_>>(), ["orgId", "orgId2", "id"]);
    assert_eq!(document["paths"]["/v1/entities/org.issue/{orgId}/{id}"]["get"]["operationId"], "getEntity.org.issue");
}

#[test]
fn operations_have_names_of_their_own() {
    let document = document(&family());
    let mut names: Vec<&Value> = Vec::new();
    for item in document["paths"].as_object().unwrap().values() {
        names.extend(item.as_object().unwrap().values().filter_map(|operation| operation.get("operationId")));
    }
    let all = names.len();
    names.sort_by_key(|name| name.as_str());
    names.dedup();
    assert_eq!((names.len(), all > 10), (all, true));
}

/// oapi-codegen makes a type of each schema and of each shared parameter.
#[test]
fn schemas_and_parameters_have_different_names_in_go() {
    let document = document(&lamp());
    let names = ["schemas", "parameters"].map(|part| document["components"][part].as_object().unwrap().keys());
    let mut taken = std::collections::BTreeSet::new();
    for name in names.into_iter().flatten() {
        assert!(taken.insert(name.to_lowercase().replace(['-', '.'], "")), "{name}");
    }
}

#[test]
fn what_is_described_is_what_is_allowed() {
    let document = document(&lamp());
    for (path, item) in document["paths"].as_object().unwrap() {
        let mut methods: Vec<String> = item.as_object().unwrap().keys().map(|name| name.to_uppercase()).collect();
        methods.push("OPTIONS".into());
        if item.get("get").is_some() {
            methods.push("HEAD".into());
        }
        methods.sort();
        let named = path.replace("{kind}", "lamp").replace("{id}", "a").replace("{command}", "dim");
        assert_eq!(methods.join(", "), Resource::parse(&named).unwrap().allow(), "{path}");
    }
}

#[test]
fn every_code_is_described_with_its_status() {
    for code in Code::ALL {
        let (status, text) = status_and_code(code);
        let is_described = REFUSALS.iter().any(|refusal| refusal.status == status.as_u16() && refusal.code == text);
        assert!(is_described, "{status} {text}");
    }
    let document = document(&json!([]));
    for refusal in REFUSALS {
        let response = &document["components"]["responses"][format!("Problem{}", refusal.status)];
        assert!(response["description"].as_str().unwrap().contains(refusal.code), "{refusal:?}");
    }
}

#[test]
fn what_is_no_description_of_kinds_is_an_error() {
    for kinds in [json!(null), json!([{ "kind": "lamp" }]), json!({})] {
        assert!(compose(kinds.to_string().as_bytes()).is_err(), "{kinds}");
    }
}
