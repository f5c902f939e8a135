//! Reduces the finished document to requests that work as Postman imports them. Pure.
//!
//! Postman sends every optional parameter with a made-up value, and OpenAPI has no way to switch one off. Better values
//! would not help, because some parameters exclude each other, and a fixed `Idempotency-Key` would let a command run
//! only once. So this form of the document names the optional parameters only in the descriptions.

use bytes::Bytes;
use serde_json::{Value, json};

use super::example;
use super::parameter::ID_EXAMPLE;
use crate::api::{socket, watch};

pub(super) fn reduce(json: &[u8]) -> serde_json::Result<Bytes> {
    let mut document: Value = serde_json::from_slice(json)?;
    let mut paths: serde_json::Map<String, Value> = serde_json::from_value(document["paths"].take())?;

    // No value fits the operations for any kind, and each kind has typed ones. Only clients use the system's kinds.
    paths
        .retain(|path, _| !path.contains("{kind}") && !path.starts_with("/v1/entities/berth-") && path != socket::PATH);

    let mut kinds = paths.keys().filter_map(|path| path.strip_prefix("/v1/entities/"));
    let watched = kinds.find(|kind| !kind.contains(['/', '.'])).map(|kind| json!({ "kind": kind, "id": ID_EXAMPLE }));
    if let Some((item, entity)) = paths.get_mut(watch::PATH).zip(watched) {
        item["post"]["requestBody"]["content"]["application/json"]["example"] = json!({ "entities": [entity] });
    }

    for operation in paths.values_mut().filter_map(Value::as_object_mut).flat_map(|item| item.values_mut()) {
        keep_required_parameters(operation, &document);
        add_body(operation, &document);
    }

    document["paths"] = Value::Object(paths);
    serde_json::to_vec(&document).map(Bytes::from)
}

fn keep_required_parameters(operation: &mut Value, document: &Value) {
    let Some(Value::Array(parameters)) = operation.get_mut("parameters") else { return };
    let resolved = std::mem::take(parameters).into_iter().map(|parameter| {
        let shared = parameter["$ref"].as_str().and_then(|to| document.pointer(to.strip_prefix('#')?));
        shared.cloned().unwrap_or(parameter)
    });

    let mut optional = Vec::new();
    for mut parameter in resolved {
        if parameter["required"] != true {
            let [name, place, about] = ["name", "in", "description"].map(|member| text(&parameter[member]));
            optional.push(format!("- `{name}` ({place}): {about}"));
            continue;
        }
        // By default, Postman draws a value from the schema instead of taking the example.
        if let Some(example) = parameter.get("example").or(parameter.pointer("/schema/enum/0")).cloned() {
            parameter["schema"] = json!({ "type": parameter["schema"]["type"], "default": example });
        }
        parameters.push(parameter);
    }

    let description = format!("{}\n\nOptional parameters:\n\n{}", text(&operation["description"]), optional.join("\n"));
    operation["description"] = description.trim_start().into();
}

/// Postman writes placeholders such as `"<long>"` into a body, unless its whole schema has a default.
fn add_body(operation: &mut Value, document: &Value) {
    if let Some(content) = operation.pointer_mut("/requestBody/content/application~1json")
        && let Some(body) = content.get("example").cloned().or_else(|| example::within(&content["schema"], document))
    {
        *content = json!({ "schema": { "type": "object", "default": body } });
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
