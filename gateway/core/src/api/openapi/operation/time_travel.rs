//! `?version=` and `?at=`: the state of an entity at a past version or time. Pure.

use utoipa::openapi::path::OperationBuilder;
use utoipa::openapi::schema::{KnownFormat, SchemaFormat};

use super::super::parameter::{in_query, number, text};

pub(super) fn add(operation: OperationBuilder) -> OperationBuilder {
    let version = number(0).maximum(Some(usize::MAX)).build();
    let at = text().format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)));
    operation
        .parameter(in_query(
            "version",
            "Returns the state at this version, or 404 if the entity has not reached it. Cannot be combined with `at`.",
            version,
        ))
        .parameter(in_query(
            "at",
            "Returns the state at this time (RFC 3339), which must be more than a second ago. Cannot be combined with `version`.",
            at.build(),
        ))
}
