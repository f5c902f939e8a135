//! `GET /v1/entities/{kind}`: the existing entities of a kind, or those that a query selects, page by page. Pure.

use berth_shared::key::ID_BYTES_MAX;
use utoipa::openapi::ContentBuilder;
use utoipa::openapi::path::OperationBuilder;
use utoipa::openapi::response::ResponseBuilder;
use utoipa::openapi::schema::{ArrayBuilder, SchemaFormat};

use super::super::document::{ENTITIES, Paths};
use super::super::parameter::{self, PREFIX_PATTERN, in_query, text};
use super::super::response;
use super::get;

const INCLUDE: &str = "`state` adds each entity's state. In a query, any other value names a field of the index that refers to \
                       relatives, and adds those that the caller may read to `included`.";

pub(super) fn add(paths: Paths) -> Paths {
    let page =
        response::json("A page of entities. A plain listing is sorted by the UTF-8 bytes of the ids.", "Listing")
            .header("Link", response::header("`rel=\"next\"`: the next page, if there is one (RFC 8288)."));
    let prefix = text().max_length(Some(ID_BYTES_MAX)).pattern(Some(PREFIX_PATTERN)).build();
    let cursor = || text().format(Some(SchemaFormat::Custom("berth-cursor".into()))).build();
    let operation = OperationBuilder::new()
        .tag(ENTITIES)
        .operation_id(Some("listEntities"))
        .summary(Some("Lists or queries the entities of a kind"))
        .description(Some(
            "Not a snapshot: concurrent writes may or may not be included. Deleted entities are omitted. With `where` or \
             `order` this is a query, which needs a declared index. Only queries take `consistency`, and \
             `Accept: text/event-stream`, which sends the page again whenever it has changed. A page may be short, so read \
             until `next` is null.",
        ))
        .parameter_ref(parameter::kind())
        .parameter(in_query("prefix", "Only ids with this prefix. Not for queries.", prefix))
        .parameter_ref(parameter::conditions())
        .parameter(in_query("order", "The field to sort by, with a leading `-` to sort descending.", text().build()))
        .parameter(in_query("include", INCLUDE, ArrayBuilder::new().items(text()).build()))
        .parameter(in_query("consistency", "As for single reads; only for queries.", parameter::levels().build()))
        .parameter_ref(parameter::limit())
        .parameter(in_query(
            "cursor",
            "The value of `next` from the previous page. Keep the same kind, `prefix`, `where` and `order`.",
            cursor(),
        ))
        .parameter(in_query(
            "through",
            "Another `next` of the same query, at which the page ends. A page that reaches it has it as its `next`.",
            cursor(),
        ))
        .parameter_ref(parameter::partial())
        .parameter_ref(parameter::berth_session())
        .parameter_ref(parameter::prefer_wait())
        .response("200", live(page));
    let operation = parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref);
    paths.path("/v1/entities/{kind}", get(response::refused(response::untagged(operation), &[404, 422])))
}

/// Adds the headers and the event stream that queries and totals share.
pub(super) fn live(answer: ResponseBuilder) -> ResponseBuilder {
    let stream = text().description(Some(
        "An endless stream of server-sent events, each with a whole answer as its `data`. If the stream cannot continue, its \
         last event has the type `problem` and a problem document.",
    ));
    let answer = answer.content("text/event-stream", ContentBuilder::new().schema(Some(stream.build())).build());
    [response::berth_session(), response::berth_lag()]
        .into_iter()
        .fold(answer, |answer, (name, header)| answer.header(name, header))
}
