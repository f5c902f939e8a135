//! Typed creation, queries and events for one kind. Each operation and schema is a copy of that for any kind, with narrower
//! types, so the two cannot drift apart. The names of the schemas have two words, because generators ignore case and dots, and a
//! command may well be named `history`. Pure.

use berth_shared::key::parent_kind;
use serde_json::{Value, json};

use super::kind::{Description, ORDER};

const LISTING: &str = "/v1/entities/{kind}";
const HISTORY: &str = "/v1/entities/{kind}/{id}/events";
/// The events that Berth writes into the history of any kind.
const COMMON_EVENTS: [&str; 3] = ["berth-deleted", "berth-summary", "berth-migrated"];

pub(super) fn add(kind: &Description, document: &mut Value) {
    add_creation(kind, document);
    add_queries(kind, document);
    add_event_schemas(kind, &mut document["components"]["schemas"]);
    add_history(kind, document);
}

fn add_creation(kind: &Description, document: &mut Value) {
    let commands = kind.ordered_commands();
    let Some(first) = commands.first() else { return };
    let mut operation = copy(kind, &document["paths"][LISTING]["post"], ["Outcome", "Outcome"]);
    operation[ORDER] = json!(commands.len());
    let mut body = kind.reference(first);
    if commands.len() > 1 {
        document["components"]["schemas"][kind.named("CreationBody")] = json!({
            "description": "The body of the command that the parameter `command` names.",
            "anyOf": commands.iter().map(|name| kind.reference(name)).collect::<Value>(),
        });
        body = kind.reference("CreationBody");
    }
    operation["requestBody"]["content"]["application/json"]["schema"] = body;
    for parameter in parameters(&mut operation) {
        if parameter["name"] == "command" {
            parameter["schema"] = json!({ "type": "string", "enum": commands });
        } else if parameter["name"] == "prefix" && parent_kind(&kind.kind).is_some() {
            let ancestors = segments(kind, document).into_iter().filter(|segment| segment["name"] != "id");
            let prefix: String = ancestors.filter_map(|it| Some(format!("{}/", it["example"].as_str()?))).collect();
            parameter["required"] = json!(true);
            parameter["example"] = json!(prefix);
        }
    }
    document["paths"][format!("/v1/entities/{}", kind.kind)]["post"] = operation;
}

fn add_queries(kind: &Description, document: &mut Value) {
    let schemas = &mut document["components"]["schemas"];
    let (mut listed, mut page) = (schemas["Listed"].clone(), schemas["Listing"].clone());
    listed["properties"]["state"] = kind.reference("State");
    page["properties"]["entities"]["items"] = kind.reference("ListedEntity");
    schemas[kind.named("ListedEntity")] = listed;
    schemas[kind.named("EntityPage")] = page;

    let mut operation = copy(kind, &document["paths"][LISTING]["get"], ["Listing", "EntityPage"]);
    let indexes = kind.indexes.iter().map(|index| {
        let with = if index.with.is_empty() { String::new() } else { format!(", with `{}`", index.with.join("`, `")) };
        format!("\n\nThere is an index on `{}`{with}.", index.on.join("`, `"))
    });
    let general = operation["description"].as_str().unwrap_or_default();
    operation["description"] = json!(format!("{general}{}", indexes.collect::<String>()));
    document["paths"][format!("/v1/entities/{}", kind.kind)]["get"] = operation;
}

fn add_event_schemas(kind: &Description, schemas: &mut Value) {
    let own = kind.events.iter().filter(|(name, _)| !COMMON_EVENTS.contains(&name.as_str()));
    let own = own.map(|(name, data)| (name.as_str(), vec![name.as_str()], Some(data)));
    let mut forms = Vec::new();
    for (name, types, data) in own.chain([("berth-common", COMMON_EVENTS.to_vec(), None)]) {
        let [whole, tag, content] = ["StoredEvent", "EventType", "EventData"].map(|part| format!("{name}.{part}"));
        let mut event = schemas["Event"].clone();
        // Clients for Go check an enum only if it has a name, and nothing else may tell two events apart. The
        // constants of all enums share one package there.
        let constant = |name: &&str| format!("{}_EVENT_{name}", kind.kind).replace(['.', '-'], "_").to_uppercase();
        let constants: Vec<String> = types.iter().map(constant).collect();
        schemas[kind.named(&tag)] = json!({ "type": "string", "enum": types, "x-enum-varnames": constants });
        event["properties"]["type"] = kind.reference(&tag);
        // Some generators write invalid code for a member whose only type is null.
        if let Some(data) = data.filter(|data| data["type"] != "null") {
            schemas[kind.named(&content)] = kind.component(&content, data);
            event["properties"]["data"] = kind.reference(&content);
        }
        schemas[kind.named(&whole)] = event;
        forms.push(kind.reference(&whole));
    }
    let mut page = schemas["History"].clone();
    page["properties"]["events"]["items"] = kind.reference("AnyEvent");
    schemas[kind.named("AnyEvent")] = json!({ "oneOf": forms });
    schemas[kind.named("EventPage")] = page;
}

fn add_history(kind: &Description, document: &mut Value) {
    for method in ["get", "post"] {
        let mut operation = copy(kind, &document["paths"][HISTORY][method], ["History", "EventPage"]);
        let mut all = segments(kind, document);
        all.extend(parameters(&mut operation).map(Value::take));
        operation["parameters"] = all.into();
        document["paths"][format!("{}/events", kind.entity_path())][method] = operation;
    }
}

/// Copies an operation without the parameters `kind` and `id`. Responses with the schema `general` get the kind's `typed` one.
fn copy(kind: &Description, operation: &Value, [general, typed]: [&str; 2]) -> Value {
    let mut copy = operation.clone();
    copy["tags"] = json!([kind.kind]);
    copy["operationId"] = json!(format!("{}.{}", operation["operationId"].as_str().unwrap_or_default(), kind.kind));
    if let Some(all) = copy["parameters"].as_array_mut() {
        all.retain(|parameter| !is_shared(parameter, "kind") && !is_shared(parameter, "id"));
    }
    for (_, response) in copy["responses"].as_object_mut().into_iter().flatten() {
        if let Some(schema) = response.pointer_mut("/content/application~1json/schema")
            && schema["$ref"] == format!("#/components/schemas/{general}")
        {
            *schema = kind.reference(typed);
        }
    }
    copy
}

/// The parameters that make up the id of an entity.
fn segments(kind: &Description, document: &Value) -> Vec<Value> {
    let all = document["paths"][kind.entity_path()]["get"]["parameters"].as_array().into_iter().flatten();
    all.filter(|parameter| parameter["in"] == "path" || is_shared(parameter, "id")).cloned().collect()
}

fn parameters(operation: &mut Value) -> impl Iterator<Item = &mut Value> {
    operation["parameters"].as_array_mut().into_iter().flatten()
}

fn is_shared(parameter: &Value, name: &str) -> bool {
    parameter["$ref"] == format!("#/components/parameters/{name}")
}
