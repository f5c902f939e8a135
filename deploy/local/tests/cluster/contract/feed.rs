//! The change feed: pages, cursors, both methods, and refused parameters.

use super::{Line, lines};

const JSON: (&str, &str) = ("content-type", "application/json");

#[rustfmt::skip]
pub(crate) fn pages() -> Vec<Line> {
    let add = "/v1/entities/counter/feed-a/add";
    let feed = "/v1/feed?kind=counter&prefix=feed-";
    lines![
        ("POST", add, [JSON], r#"{"by":4}"# => 200 "", []),
        ("GET", feed, [], "" => 200 "", [("/events/0/id", r#""feed-a""#), ("/events/0/version", "1"), ("/events/1", "-"), ("/caughtUp", "true"), ("/cursor", "=fed"), ("cache-control", "no-cache")]),
        ("GET", format!("{feed}&cursor={{fed}}&wait=1"), [], "" => 200 "", [("/events", "[]"), ("/caughtUp", "true")]),
        ("POST", add, [JSON], r#"{"by":1}"# => 200 "", []),
        ("GET", format!("{feed}&from=now"), [("last-event-id", "{fed}")], "" => 200 "", [("/events/0/version", "2")]),
        ("POST", "/v1/feed", [JSON], r#"{"kind":["counter"],"prefix":"feed-","view":"states"}"# => 200 "", [("/events/0/type", r#""berth-summary""#), ("/events/0/data/value", "5")]),
        ("GET", format!("{feed}&cursor={{fed}}@2020-01-01T00:00:00Z"), [], "" => 200 "", [("/events", "[]"), ("/caughtUp", "false"), ("/cursor", "=back")]),
        ("GET", format!("{feed}&cursor={{back}}"), [], "" => 200 "", [("/events/0/version", "1")]),
        ("GET", feed, [("if-none-match", "*")], "" => 304 "", []),
        ("GET", feed, [("if-match", "\"1\"")], "" => 412 "version-mismatch", []),
        ("HEAD", feed, [("accept", "text/event-stream")], "" => 200 "", [("content-type", "text/event-stream; charset=utf-8")]),
        ("GET", "/v1/feed?kind=cart&cursor={fed}", [], "" => 400 "invalid-request", []),
        ("GET", format!("{feed}&cursor=x"), [], "" => 400 "invalid-request", []),
        ("POST", "/v1/feed", [JSON], r#"{"kind":["counter"],"prefix":"feed-","cursor":"","upcast":true}"# => 200 "", [("/events/0/data/by", "4")]),
        ("GET", format!("{feed}&upcast=yes"), [], "" => 400 "invalid-request", []),
        ("GET", "/v1/feed?kind=boat", [], "" => 404 "unknown-kind", []),
        ("GET", "/v1/feed?kind=berth-consumer", [], "" => 400 "no-feed", []),
        ("GET", feed, [("accept", "text/html")], "" => 406 "not-acceptable", []),
        ("POST", "/v1/feed", [("content-type", "text/plain")], "{}" => 415 "unsupported-media-type", []),
        ("DELETE", "/v1/feed", [], "" => 405 "method-not-allowed", []),
    ]
}
