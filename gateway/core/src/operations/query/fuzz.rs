//! Fuzz checks for the values, plans and cursors of queries; `api::fuzz` calls them. They panic when an invariant is violated.

use berth_shared::protocol::message::Consistency;
use berth_shared::protocol::query::{self as wire, CatalogIndex, Definition, Filter, TENANT, Value};

use super::cursor::Cursor;
use super::plan::Question;
use super::reading::Reading;
use super::tenant::Scope;
use super::{Paging, QueryRequest, Request, TotalsRequest};
use crate::forward::catalog::Catalog;

const SCHEMA: &str = r#"{"type":"object","required":["status","total"],
    "properties":{"status":{"type":"string"},"total":{"type":"integer"},"paid":{"type":"boolean"},
    "due":{"pattern":"TIME"},"at":{"type":"string","format":"date-time"},"price":{"type":"string","x-berth-decimal":2},
    "any":true,"tags":{"type":"array","items":{"type":"string"}}}}"#;

/// Plans a query.
pub(crate) fn query(request: &QueryRequest) {
    request.question().iter().for_each(plan);
}

/// Plans totals.
pub(crate) fn totals(request: &TotalsRequest) {
    request.question().iter().for_each(plan);
}

/// Decodes `data` as a cursor, and as the key in a cursor.
pub(crate) fn cursor(data: &[u8]) {
    let request = QueryRequest {
        kind: "cart".to_owned(),
        conditions: Vec::new(),
        order: None,
        paging: Paging { limit: 1, cursor: None, includes_state: false },
        through: None,
        references: Vec::new(),
        consistency: Consistency::Linearizable,
        may_be_partial: false,
    };
    let text = String::from_utf8_lossy(data);
    if let Ok(cursor) = Cursor::decode(&request, &text) {
        assert_eq!(cursor.encode(&request), text, "a cursor has one spelling");
    }
    let made = Cursor::new(&Definition::default(), data.to_vec());
    if let Ok(cursor) = Cursor::decode(&request, &made.encode(&request)) {
        assert_eq!(cursor, made);
    }
}

/// Nodes accept every plan, no entity counts twice, and a tenant's plan reads no row of another tenant.
fn plan(question: &Question<'_>) {
    let indexes = [
        Definition::new(&["status", "@updated"], &["total", "paid"]),
        Definition::new(&["any.a"], &["any.b", "due"]),
        Definition::new(&[TENANT, "total"], &["status", "@updated"]),
        Definition::new(&[TENANT, "at"], &["price"]),
        Definition::new(&["at", "status"], &[]),
        Definition::new(&["tags[]", "total"], &["status"]),
        Definition::new(&[TENANT, "any[].a"], &["status"]),
        Definition::new(&[wire::PARENT, "status"], &["tags[]"]),
    ];
    let indexes = indexes.map(|definition| CatalogIndex { definition, is_complete: true }).into();
    let catalog = Catalog::of(&[wire::Catalog { schema: SCHEMA.replace("TIME", wire::schema::TIME_PATTERN), indexes }]);
    for scope in [Scope::All, Scope::Prefixes(vec!["acme/".to_owned()])] {
        let Ok(plan) = question.plan(&catalog, &scope) else { continue };
        assert!(!plan.indexes.is_empty(), "{question:?}");
        for reading in plan.indexes.iter().filter_map(|index| Reading::new(&plan, index, question)) {
            let (index, filter) =
                (reading.layout.declared(), Filter::new(reading.layout.stored(), &reading.conditions));
            let filter = filter.unwrap_or_else(|error| panic!("{question:?}: {error}"));
            let mut totalled = question.totals.iter().flat_map(|fields| fields.iter());
            assert!(!totalled.any(|field| index.with.contains(field) && catalog.is_array(field)), "{question:?}");
            for array in index.on.iter().map(String::as_str).filter(|field| catalog.is_array(field)) {
                let is_fixed = plan.conditions.iter().any(|c| c.field == array && c.operator == wire::Operator::Eq);
                assert!(is_fixed || question.totals[0].iter().any(|field| field == array), "{question:?}");
            }
            let (tenant, below) = (Value::text("acme"), Value::text("acme/"));
            let starts = [tenant.as_bytes(), below.as_prefix().unwrap_or_default()];
            let is_confined = [filter.from, filter.to].iter().all(|key| starts.iter().any(|it| key.starts_with(it)));
            assert!(scope == Scope::All || is_confined, "{question:?}");
        }
    }
}
