//! `GET /v1/totals/{kind}`: counts and sums by group. Pure.

use berth_shared::protocol::query::FIELDS_MAX;
use utoipa::openapi::path::OperationBuilder;
use utoipa::openapi::schema::ArrayBuilder;

use super::super::document::{ENTITIES, Paths};
use super::super::parameter::{self, in_query, text};
use super::super::response;
use super::{get, listing};

const LISTS: [(&str, &str); 4] = [
    ("group", "Fields to group by. Without any, there is exactly one group."),
    ("sum", "Fields whose numbers are added up."),
    ("min", "Fields whose least value is returned. Nulls are ignored."),
    ("max", "Fields whose greatest value is returned. Nulls are ignored."),
];

pub(super) fn add(paths: Paths) -> Paths {
    let totals = listing::live(response::json("The totals, sorted by their keys.", "Totals"));
    let operation = OperationBuilder::new()
        .tag(ENTITIES)
        .operation_id(Some("getTotals"))
        .summary(Some("Counts and adds up the entities of a kind"))
        .description(Some(
            "Scans a declared index that has all fields of the request. With `Accept: text/event-stream`, the totals are sent \
             again whenever they have changed.",
        ))
        .parameter_ref(parameter::kind())
        .parameter_ref(parameter::conditions());
    let operation = LISTS.into_iter().fold(operation, |operation, (name, description)| {
        let fields = ArrayBuilder::new().items(text()).max_items(Some(FIELDS_MAX)).unique_items(true);
        operation.parameter(in_query(name, description, fields.build()))
    });
    let operation = operation
        .parameter_ref(parameter::consistency())
        .parameter_ref(parameter::partial())
        .parameter_ref(parameter::berth_session())
        .parameter_ref(parameter::prefer_wait())
        .response("200", totals);
    let operation = parameter::common().into_iter().fold(operation, OperationBuilder::parameter_ref);
    paths.path("/v1/totals/{kind}", get(response::refused(response::untagged(operation), &[404, 422])))
}
