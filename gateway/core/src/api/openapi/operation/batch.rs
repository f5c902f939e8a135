//! `POST /v1/batch/reads` and `POST /v1/batch/commands`. Pure.

use std::collections::BTreeMap;

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::{ContentBuilder, Ref, Required};

use super::super::document::{ENTITIES, Paths};
use super::super::kind::Description;
use super::super::{parameter, response};
use crate::api::batch::{COMMANDS_PATH, READS_PATH};

/// The entities in the examples.
const IDS: [&str; 2] = [parameter::ID_EXAMPLE, "zenith"];

/// Up to 100 requests, with 2 MiB in all.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "it describes what is read elsewhere")]
struct BatchRequest {
    #[schemars(length(max = 100))]
    requests: Vec<BatchedRequest>,
    /// For commands: all requests run in their order, and any refusal stops the later ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    ordered: Option<bool>,
}

/// A request as it would be sent by itself.
#[derive(JsonSchema)]
#[serde(deny_unknown_fields)]
#[expect(dead_code, reason = "it describes what is read elsewhere")]
struct BatchedRequest {
    /// `GET` in a batch of reads. `POST` or `DELETE` in a batch of commands.
    method: String,
    /// Begins with `/v1/entities/`, and is percent-encoded. It may have any parameter but `until`.
    path: String,
    /// Such as `Idempotency-Key` or `If-Match`. `Authorization` and `Berth-Session` belong to the batch.
    #[serde(skip_serializing_if = "Option::is_none")]
    headers: Option<BTreeMap<String, String>>,
    /// The arguments of a command.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Value>,
}

/// One response for each request, in the same order.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "it describes what is written elsewhere")]
struct BatchResponse {
    responses: Vec<BatchedResponse>,
}

/// The response that a request would have got by itself.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "it describes what is written elsewhere")]
struct BatchedResponse {
    status: u16,
    /// The names are in lower case.
    headers: BTreeMap<String, String>,
    /// The state, the result or the problem document, if the status has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    body: Option<Value>,
    /// True if the body of a success is left out, because the others have reached 8 MiB. The request has taken effect.
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<bool>,
}

pub(super) fn add(paths: Paths) -> Paths {
    let reads = operation()
        .operation_id(Some("readBatch"))
        .summary(Some("Reads the states of up to 100 entities"))
        .description(Some(
            "Each request is a `GET` of an entity, and has its own status, access rules and limits. The states are no common \
             snapshot. It changes nothing.",
        ))
        .parameter_ref(parameter::prefer_wait());
    let commands = operation()
        .operation_id(Some("runBatch"))
        .summary(Some("Runs up to 100 commands, creations and deletions"))
        .description(Some(
            "Each request has its own status, idempotency key, access rules and limits, so some may fail while others are \
             applied. The requests for one entity run in order, and all others concurrently. After a refusal that is not the \
             kind's own, the later requests for that entity get 424 without running. If Berth refuses the batch itself, nothing \
             was applied.",
        ))
        .parameter_ref(parameter::prefer());

    paths
        .path(READS_PATH, PathItem::new(HttpMethod::Post, reads))
        .path(COMMANDS_PATH, PathItem::new(HttpMethod::Post, commands))
}

pub(in crate::api::openapi) fn add_schemas(generator: &mut SchemaGenerator) {
    generator.subschema_for::<BatchRequest>();
    generator.subschema_for::<BatchResponse>();
}

/// Adds a batch that creates two entities of one of these kinds, and one that reads them.
pub(in crate::api::openapi) fn add_examples(kinds: &[Description], document: &mut Value) {
    let roots = || kinds.iter().filter(|kind| !kind.is_system() && !kind.kind.contains('.'));
    let first_command = |kind: &Description| Some((*kind.ordered_commands().first()?).to_owned());
    let valid = roots().find_map(|kind| Some((kind, first_command(kind)?, kind.first_body_example()?)));
    // The refusal of an empty body at least says what is missing.
    let any = || roots().find_map(|kind| Some((kind, first_command(kind)?, json!({}))));
    let Some((kind, command, body)) = valid.or_else(any) else { return };

    let entities = IDS.map(|id| format!("/v1/entities/{}/{id}", kind.kind));
    let reads = entities.each_ref().map(|path| json!({ "method": "GET", "path": path }));
    let commands = entities.map(|path| json!({ "method": "POST", "path": format!("{path}/{command}"), "body": body }));
    for (path, requests) in [(READS_PATH, reads), (COMMANDS_PATH, commands)] {
        document["paths"][path]["post"]["requestBody"]["content"]["application/json"]["example"] =
            json!({ "requests": requests });
    }
}

fn operation() -> OperationBuilder {
    let requests = ContentBuilder::new().schema(Some(Ref::from_schema_name("BatchRequest")));
    let body = RequestBodyBuilder::new().required(Some(Required::True)).content("application/json", requests.build());
    let (name, session) = response::berth_session();
    let responses = response::json("The responses, whatever their own statuses are.", "BatchResponse");

    let operation = OperationBuilder::new()
        .tag(ENTITIES)
        .parameter_ref(parameter::berth_session())
        .request_body(Some(body.build()))
        .response("200", responses.header(name, session));
    let operation = parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref);
    response::refused(operation, &response::BODY)
}
