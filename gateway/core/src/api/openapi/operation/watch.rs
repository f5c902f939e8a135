//! `POST /v1/watch`: the live states of many entities in one event stream. Pure.

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::Value;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::response::ResponseBuilder;
use utoipa::openapi::{ContentBuilder, Ref, Required};

use super::super::document::{ENTITIES, Paths};
use super::super::parameter::{self, text};
use super::super::response;
use crate::api::problem::Document;
use crate::api::watch::{PATH, Request};

/// The newest state of a watched entity, or the reason why it cannot be watched.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "it describes what is written elsewhere")]
struct WatchMessage<'a> {
    kind: String,
    id: String,
    /// 0 if the entity does not exist yet. Absent with `stale` or `problem`.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    /// The state at `version`, if the entity exists and is not deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Value>,
    /// True if the entity is deleted, and absent otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<bool>,
    /// True if the gateway cannot read the entity, so that its last state may be out of date. Its state follows when it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<bool>,
    /// Ends the watch of this entity. The others continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Document<'a>>,
}

/// The newest result of a watched query, or the reason why there is none.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "it describes what is written elsewhere")]
struct WatchQueryMessage<'a> {
    /// The query's name in the request.
    query: String,
    /// What a GET of the query's path would return.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<Value>,
    /// True if the gateway cannot run the query, so that its last result may be out of date. A result follows when it can.
    #[serde(skip_serializing_if = "Option::is_none")]
    stale: Option<bool>,
    /// The reason for `stale`.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<Document<'a>>,
    /// Ends the watch of this query. The others continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<Document<'a>>,
}

pub(super) fn add(paths: Paths) -> Paths {
    let entities = ContentBuilder::new().schema(Some(Ref::from_schema_name("WatchRequest")));
    let body = RequestBodyBuilder::new().required(Some(Required::True)).content("application/json", entities.build());
    let stream = text().description(Some(
        "A stream of server-sent events, each with a `WatchMessage` or a `WatchQueryMessage` in JSON as its `data`. A comment \
         arrives at least every 15 s.",
    ));
    let stream = ContentBuilder::new().schema(Some(stream.build())).build();
    let operation = OperationBuilder::new()
        .tag(ENTITIES)
        .operation_id(Some("watchEntities"))
        .summary(Some("Streams the states of up to 256 entities, and the results of up to 64 queries"))
        .description(Some(
            "Sends the current state of each entity, and the newest one whenever it changes. Slow readers skip versions. The \
             caller needs the role `read` or `use` on each entity. The stream continues through failovers. When it ends, repeat the \
             request with the versions that you have. It changes nothing.",
        ))
        .request_body(Some(body.build()))
        .response("200", ResponseBuilder::new().description("The states.").content("text/event-stream", stream));
    let operation = parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref);
    paths.path(PATH, PathItem::new(HttpMethod::Post, response::refused(operation, &response::BODY)))
}

pub(in crate::api::openapi) fn add_schemas(generator: &mut SchemaGenerator) {
    generator.subschema_for::<Request>();
    generator.subschema_for::<WatchMessage<'_>>();
    generator.subschema_for::<WatchQueryMessage<'_>>();
}
