//! Queries, totals and listings with states, on the indexes that `berth` declares.

use super::{Line, lines};

const JSON: (&str, &str) = ("content-type", "application/json");
const STREAM: (&str, &str) = ("accept", "text/event-stream");

/// Other tests have carts too, so these have totals that no other cart has.
#[rustfmt::skip]
pub(crate) fn queries() -> Vec<Line> {
    let item = |cents: u32| format!(r#"{{"sku":"tea","quantity":1,"unitPriceCents":{cents}}}"#);
    let ours = "where=totalCents:ge:7700001&where=totalCents:le:7700009";
    let open = format!("/v1/entities/cart?where=status:eq:open&{ours}");
    let totals = format!("/v1/totals/cart?{ours}");
    lines![
        ("POST", "/v1/entities/cart/query-a/add-item", [JSON], item(7_700_002) => 200 "", []),
        ("POST", "/v1/entities/cart/query-b/add-item", [JSON], item(7_700_001) => 200 "", []),
        ("POST", "/v1/entities/cart/query-c/add-item", [JSON], item(7_700_003) => 200 "", []),
        ("POST", "/v1/entities/cart/query-c/checkout", [], "" => 200 "", [("berth-session", "=checked")]),
        ("GET", format!("{open}&order=-@updated"), [], "" => 200 "", [("/entities/0/id", r#""query-b""#), ("/entities/0/fields/@updated", "=updated"), ("/entities/1/id", r#""query-a""#), ("/entities/2", "-"), ("/next", "null"), ("/unreadable", "-"), ("link", "-"), ("berth-session", "*"), ("berth-lag", "-")]),
        ("GET", format!("{open}&where=@updated:lt:{{updated}}"), [], "" => 200 "", [("/entities/0/id", r#""query-a""#), ("/entities/1", "-")]),
        ("GET", format!("{open}&order=totalCents&limit=1"), [], "" => 200 "", [("/entities", r#"[{"id":"query-b","version":1,"fields":{"status":"open","totalCents":7700001}}]"#), ("/next", "=found"), ("link", "*")]),
        ("GET", format!("{open}&order=totalCents&include=state&cursor={{found}}"), [], "" => 200 "", [("/entities/0/id", r#""query-a""#), ("/entities/0/state/items/tea/quantity", "1"), ("/next", "null")]),
        ("GET", "/v1/entities/cart?prefix=query-c&include=state", [], "" => 200 "", [("/entities/0/version", "2"), ("/entities/0/state/status", r#""checkedOut""#), ("/entities/0/fields", "-")]),
        ("GET", format!("{totals}&group=status&sum=totalCents"), [], "" => 200 "", [("/groups", r#"[{"key":{"status":"checkedOut"},"count":1,"sum":{"totalCents":7700003}},{"key":{"status":"open"},"count":2,"sum":{"totalCents":15400003}}]"#)]),
        ("GET", format!("{totals}&consistency=strict&max=@updated"), [], "" => 200 "", [("/groups/0/key", "{}"), ("/groups/0/count", "3"), ("/groups/0/max/@updated", "*")]),
        ("GET", format!("{totals}&consistency=session&where=status:prefix:check"), [("berth-session", "{checked}")], "" => 200 "", [("/groups/0/count", "1")]),
        ("GET", format!("{totals}&consistency=stale"), [], "" => 200 "", [("/groups/0/count", "3"), ("berth-lag", "*")]),
        ("GET", format!("{open}&where=status:eq:checkedOut"), [], "" => 400 "invalid-request", []),
        ("GET", format!("{totals}&where=totalCents:in:[7700001,7700003,5]"), [], "" => 200 "", [("/groups/0/count", "2")]),
        ("DELETE", "/v1/entities/cart/query-a", [], "" => 204 "", []),
        ("GET", totals, [], "" => 200 "", [("/groups/0/count", "2")]),
        ("HEAD", totals, [STREAM], "" => 200 "", [("content-type", "text/event-stream; charset=utf-8")]),
        ("HEAD", open, [STREAM], "" => 200 "", [("content-type", "text/event-stream; charset=utf-8")]),
        ("GET", format!("{open}&order=-totalCents&cursor={{found}}"), [], "" => 400 "invalid-request", []),
        ("GET", "/v1/entities/cart?where=total:gt:1", [], "" => 400 "invalid-request", []),
        ("GET", "/v1/entities/cart?where=totalCents:gt:much", [], "" => 400 "invalid-request", []),
        ("GET", "/v1/entities/cart?order=items", [], "" => 400 "invalid-request", []),
        ("GET", "/v1/entities/cart?order=items.tea.quantity", [], "" => 400 "no-index", []),
        ("GET", "/v1/totals/counter?sum=value", [], "" => 400 "no-index", []),
        ("GET", "/v1/totals/boat", [], "" => 404 "unknown-kind", []),
        ("POST", "/v1/totals/cart", [], "" => 405 "method-not-allowed", [("allow", "GET, HEAD, OPTIONS")]),
    ]
}
