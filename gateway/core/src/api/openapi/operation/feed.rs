//! `GET` and `POST /v1/feed`: the events of all entities, page by page or as an event stream. Pure.

use berth_shared::key::ID_BYTES_MAX;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::json;
use utoipa::openapi::path::{HttpMethod, OperationBuilder, PathItem};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::schema::{ArrayBuilder, SchemaFormat};
use utoipa::openapi::{ContentBuilder, Ref, Required};

use super::super::document::{ENTITIES, Paths};
use super::super::parameter::{self, PREFIX_PATTERN, in_header, in_query, number, text};
use super::super::response;
use super::super::schema::Event;
use super::get;
use crate::api::feed::Request;
use crate::api::query_string::WAIT_SECONDS_MAX;
use crate::operations::feed::parameters::KINDS_MAX;

const PATH: &str = "/v1/feed";
/// Statuses for an unknown kind, and for a history that has changed.
const REFUSALS: [u16; 2] = [404, 410];

/// One page of the change feed.
#[derive(JsonSchema)]
#[serde(rename_all = "camelCase")]
#[expect(dead_code, reason = "it describes what is written elsewhere")]
struct FeedPage {
    events: Vec<FeedEvent>,
    /// The position after this page. It never expires.
    cursor: String,
    /// True if the reader now has everything that was acknowledged before its request.
    caught_up: bool,
    /// Present if the cursor has passed a restore or recovery, which may have lost events after this time (RFC 3339).
    #[serde(skip_serializing_if = "Option::is_none")]
    restored_to: Option<String>,
    /// Present if a release may have changed states that the reader has got. Begin again without a cursor to get them anew.
    #[serde(skip_serializing_if = "Option::is_none")]
    outdated: Option<bool>,
}

/// An event with its entity. The data of a `berth-summary` is the entity's state, and a `berth-deleted` deletes the entity. Versions
/// may be missing before these two.
#[derive(JsonSchema)]
#[expect(dead_code, reason = "it describes what is written elsewhere")]
struct FeedEvent {
    kind: String,
    id: String,
    /// Present if the event was written after a restore or recovery. With kind, id and version, it identifies the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    #[serde(flatten)]
    event: Event,
}

pub(super) fn add(paths: Paths) -> Paths {
    let by_query = with_query(operation())
        .operation_id(Some("readFeed"))
        .summary(Some("Reads the change feed"))
        .description(Some(
            "Each entity's events arrive once, in the order of their versions. There is no order between entities. With `Accept: \
             text/event-stream`, the response is an endless stream of pages.",
        ));
    let parameters = ContentBuilder::new().schema(Some(Ref::from_schema_name("FeedRequest"))).build();
    let body = RequestBodyBuilder::new().required(Some(Required::False)).content("application/json", parameters);
    let by_body = response::refused(operation(), &response::BODY)
        .operation_id(Some("readFeedWithBody"))
        .summary(Some("Reads the change feed, with the parameters in the body"))
        .description(Some("Like `readFeed`, for cursors that are too long for a URL. It changes nothing."))
        .request_body(Some(body.build()));
    paths.path(PATH, get(by_query)).path(PATH, PathItem::new(HttpMethod::Post, by_body))
}

pub(in crate::api::openapi) fn add_schemas(generator: &mut SchemaGenerator) {
    generator.subschema_for::<FeedPage>();
    generator.subschema_for::<Request>();
}

/// What both methods have in common.
fn operation() -> OperationBuilder {
    let stream = text().description(Some(
        "An endless stream of server-sent events: `id` is the cursor, and `data` a page in JSON. If the feed cannot continue, the \
         last one has the type `problem`, and a problem document as its data.",
    ));
    let stream = ContentBuilder::new().schema(Some(stream.build())).build();
    let page = response::json("A page of the feed.", "FeedPage").content("text/event-stream", stream);
    let last_event_id = "Replaces `cursor`. Clients of an event stream send it when they reconnect.";
    let operation = response::untagged(OperationBuilder::new())
        .tag(ENTITIES)
        .parameter(in_header("Last-Event-ID", last_event_id, formatted("berth-feed-cursor")))
        .parameter_ref(parameter::prefer_wait())
        .response("200", page);
    response::refused(parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref), &REFUSALS)
}

fn with_query(operation: OperationBuilder) -> OperationBuilder {
    let kinds = ArrayBuilder::new().items(parameter::kind_name()).max_items(Some(KINDS_MAX)).build();
    let prefix = text().max_length(Some(ID_BYTES_MAX)).pattern(Some(PREFIX_PATTERN)).build();
    let view = text().enum_values(Some(["events", "states", "keys"])).default(Some(json!("events"))).build();
    let wait = number(0).maximum(Some(WAIT_SECONDS_MAX as usize)).default(Some(json!(0))).build();
    operation
        .parameter(in_query("kind", "Only these kinds. Without it, the feed must be switched on for all kinds.", kinds))
        .parameter(in_query("prefix", "Only ids with this prefix.", prefix))
        .parameter(in_query(
            "view",
            "`states` gives each changed entity's current state or deletion instead of its events. `keys` does too, with `null` as the state.",
            view,
        ))
        .parameter(in_query(
            "from",
            "Where to begin without a cursor: `start` (the default), `now`, or a past time as in RFC 3339.",
            formatted("berth-feed-start"),
        ))
        .parameter(in_query(
            "cursor",
            "The value of `cursor` from an earlier page. Keep the same kinds, prefix and view. If `@` and a time follow, the page is \
             empty, and its cursor repeats all events after that time.",
            formatted("berth-feed-cursor"),
        ))
        .parameter_ref(parameter::limit())
        .parameter(in_query("wait", "Long poll: if there is no event, wait up to this many seconds for one.", wait))
        .parameter(in_query(
            "partition",
            "Only one of up to 1024 equal parts of the entities, counted from 0: `3/16` is the fourth of 16.",
            formatted("berth-partition"),
        ))
        .parameter_ref(parameter::upcast())
}

fn formatted(format: &str) -> utoipa::openapi::Object {
    text().format(Some(SchemaFormat::Custom(format.into()))).build()
}
