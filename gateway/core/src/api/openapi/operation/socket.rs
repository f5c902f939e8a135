//! `GET /v1/socket`: the upgrade to a WebSocket. OpenAPI cannot describe its messages. Pure.

use utoipa::openapi::path::OperationBuilder;
use utoipa::openapi::response::ResponseBuilder;

use super::super::document::{ENTITIES, Paths};
use super::super::{parameter, response};
use super::get;
use crate::api::socket::PATH;

pub(super) fn add(paths: Paths) -> Paths {
    let operation = OperationBuilder::new()
        .tag(ENTITIES)
        .operation_id(Some("openSocket"))
        .summary(Some("Opens a WebSocket for requests, watches and presence"))
        .description(Some(
            "Needs a WebSocket client (RFC 6455) that offers the subprotocol `berth.1`. Any other request gets 400, and a page \
             of an origin that is not allowed gets 403. The credential is in the first message, and not in a header. The page \
             \"The socket\" in the manual's reference describes the messages.",
        ))
        .response("101", ResponseBuilder::new().description("The connection is a WebSocket from now on."));
    let operation = parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref);
    paths.path(PATH, get(response::refused(operation, &[])))
}
