//! Live history: server-sent events, if `Accept` asks for them. Pure.

use utoipa::openapi::ContentBuilder;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};
use utoipa::openapi::response::ResponseBuilder;

use super::super::document::ENTITIES;
use super::super::parameter::{self, in_header, text};
use super::super::response;

/// Adds the response. `page` is the one that is not live.
pub(super) fn add(operation: OperationBuilder, page: ResponseBuilder) -> OperationBuilder {
    let stream = text().description(Some(
        "An endless stream of server-sent events: `id` is the version, with its history after a restore or a recovery, and `data` a CloudEvents 1.0 event in JSON. A comment arrives at \
         least every 15 s.",
    ));
    let live = ContentBuilder::new().schema(Some(stream.build())).build();
    let version = text().pattern(Some("^[0-9]{1,20}(\\.[0-9a-f]{8})?$")).build();
    operation
        // `lastEventId` is no parameter of its own, because generated clients would have two with one name.
        .description(Some(
            "With `Accept: text/event-stream`, the response streams new events as they happen, even if the entity does not \
             exist yet. If `Accept` prefers `application/json`, the response is one page. If the history is temporarily \
             unavailable, the stream ends at once, and its `retry` field says when to reconnect. Clients that cannot send \
             headers may use query parameters: `lastEventId` instead of `Last-Event-ID`, and `access_token` with a token from \
             `createStreamToken`.",
        ))
        .parameter(in_header(
            "Last-Event-ID",
            "The id of the event after which a live history starts. Clients send it when they reconnect.",
            version,
        ))
        .response("200", page.content("text/event-stream", live))
}

/// `POST` on a history: makes a token for it.
pub(super) fn token() -> PathItem {
    let operation = OperationBuilder::new()
        .tag(ENTITIES)
        .operation_id(Some("createStreamToken"))
        .summary(Some("Creates a short-lived token for a history"))
        .description(Some(
            "A browser's `EventSource` cannot send headers, so pass this token in the query parameter `access_token`. It \
             allows reading this entity's history and nothing else.",
        ))
        .parameter_ref(parameter::kind())
        .parameter_ref(parameter::id())
        .response("200", response::json("The token.", "StreamToken"));
    let operation = parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref);
    PathItem::new(HttpMethod::Post, response::refused(operation, &response::READ))
}
