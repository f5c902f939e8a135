//! `?wait=` on a history page: a long poll. Pure.

use serde_json::json;
use utoipa::openapi::path::OperationBuilder;

use super::super::parameter::{in_query, number};

/// Maximum wait of a long poll, in seconds.
const WAIT_SECONDS_MAX: usize = 30;

pub(super) fn add(operation: OperationBuilder) -> OperationBuilder {
    let description = "Long poll: if there are no new events, or the entity does not exist yet, wait up to this many seconds \
        for an event.";
    let wait = number(0).maximum(Some(WAIT_SECONDS_MAX)).default(Some(json!(0))).build();
    operation.parameter(in_query("wait", description, wait))
}
