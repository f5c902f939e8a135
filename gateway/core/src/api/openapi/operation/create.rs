//! `POST /v1/entities/{kind}`: the first command of an entity with a generated id. Pure.

use utoipa::openapi::Required;
use utoipa::openapi::path::{HttpMethod, PathItem};

use super::super::document::{ENTITIES, Paths};
use super::super::parameter::{self, NAME_PATTERN, PREFIX_PATTERN, in_query, text};
use super::super::response;
use super::command;
use crate::operations::creation::PREFIX_BYTES_MAX;

const PREFIX: &str =
    "The beginning of the id, before 32 hexadecimal digits. A child needs its parent's id and a slash here.";

pub(super) fn add(paths: Paths) -> Paths {
    let mut name = in_query("command", "The entity's first command.", text().pattern(Some(NAME_PATTERN)).build());
    name.required = Required::True;
    let prefix = text().max_length(Some(PREFIX_BYTES_MAX)).pattern(Some(PREFIX_PATTERN)).build();
    let location = || response::header("The path of the new entity.");
    let operation = command::base(command::any_arguments(), false)
        .tag(ENTITIES)
        .operation_id(Some("createEntity"))
        .summary(Some("Creates an entity with a generated id"))
        .description(Some(
            "The id follows from the caller, the kind and the idempotency key, so a retry with the same key reaches the same \
             entity. Once the key has expired, the retry gets 412. Ids are not secrets.",
        ))
        .parameter_ref(parameter::kind())
        .parameter(name)
        .parameter(in_query("prefix", PREFIX, prefix))
        .response("200", command::result("The command wrote no event, so nothing was created.", "Outcome"))
        .response("201", command::result(command::DONE, "Outcome").header("Location", location()))
        .response("202", command::result(command::PENDING, "Outcome").header("Location", location()));
    paths.path("/v1/entities/{kind}", PathItem::new(HttpMethod::Post, operation))
}
