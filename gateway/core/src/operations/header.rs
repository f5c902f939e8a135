//! Headers that REST and gRPC share: idempotency key, session, staleness and trace context. Pure.

use std::borrow::Cow;

use berth_shared::protocol::tags::History;
use berth_shared::telemetry::TraceContext;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};

use super::problem::Problem;

pub const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");
pub(crate) const IDEMPOTENCY_REPLAYED: HeaderName = HeaderName::from_static("idempotency-replayed");
pub const BERTH_SESSION: HeaderName = HeaderName::from_static("berth-session");
/// Upper bound of a stale read's staleness: milliseconds, or `unknown`.
pub(crate) const BERTH_LAG: HeaderName = HeaderName::from_static("berth-lag");
/// The history of the versions in a page of events, or in a gRPC call.
pub(crate) const BERTH_HISTORY: HeaderName = HeaderName::from_static("berth-history");
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
pub const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
pub const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");

/// Maximum size of a request's path and query.
const TARGET_BYTES_MAX: usize = 8 * 1024;
/// Maximum total size of a request's headers, with room for the cookies of a sign-in proxy. `Authorization` does not
/// count: a caller cannot shorten its token, and the guard has a limit for it.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// Maximum length of a key, without the quotes around it.
pub(crate) const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The separators of a header line: a colon, a space and the end of the line.
const LINE_OVERHEAD_BYTES: usize = 4;

pub(crate) fn check_size(uri: &http::Uri, headers: &HeaderMap) -> Result<(), Problem> {
    if fits(uri, headers.iter()) { Ok(()) } else { Err(Problem::headers_too_large()) }
}

/// Like [`check_size`], for the feed. `Last-Event-ID` does not count, because a browser has no other way to continue a stream.
pub(crate) fn check_feed_size(uri: &http::Uri, headers: &HeaderMap) -> Result<(), Problem> {
    let counted = headers.iter().filter(|(name, _)| **name != LAST_EVENT_ID);
    if fits(uri, counted) { Ok(()) } else { Err(Problem::feed_request_too_large()) }
}

fn fits<'a>(uri: &http::Uri, headers: impl Iterator<Item = (&'a HeaderName, &'a HeaderValue)>) -> bool {
    let target = uri.path_and_query().map_or(0, |target| target.as_str().len());
    let counted = headers.filter(|(name, _)| **name != AUTHORIZATION);
    let lines = counted.map(|(name, value)| name.as_str().len() + value.len() + LINE_OVERHEAD_BYTES);
    target <= TARGET_BYTES_MAX && lines.sum::<usize>() <= HEADER_BYTES_MAX
}

/// Returns whether a client may choose this key, given without quotes.
pub(crate) fn is_idempotency_key(key: &str) -> bool {
    (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) && key.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

pub(crate) fn invalid_key() -> Problem {
    Problem::invalid(
        "Idempotency-Key must be one value of 1 to 255 visible ASCII characters; a key with spaces must be in quotes",
    )
}

/// Adds `Berth-History` after a restore or a recovery.
pub(crate) fn put_history(headers: &mut HeaderMap, history: Option<History>) {
    if let Some(value) = history.and_then(|history| HeaderValue::try_from(history.to_string()).ok()) {
        headers.insert(BERTH_HISTORY, value);
    }
}

/// Parses the name of a history, which `place` of a request has.
pub(crate) fn parse_history(text: &str, place: &str) -> Result<History, Problem> {
    let invalid =
        || Problem::invalid(format!("{place} must be the value of an earlier Berth-History, such as 9e42216d"));
    History::parse(text).ok_or_else(invalid)
}

/// The `tracestate` that systems on the way have added; several lines are one list.
pub(crate) fn tracestate(headers: &HeaderMap) -> Cow<'_, str> {
    let mut lines = headers.get_all(TRACESTATE).iter().map(|line| line.to_str().unwrap_or_default());
    let first = Cow::Borrowed(lines.next().unwrap_or_default());
    lines.fold(first, |list, line| Cow::Owned(format!("{list},{line}")))
}

/// The trace context of the request, with its [`tracestate`]. Malformed headers are ignored.
pub(crate) fn trace_context<'a>(headers: &HeaderMap, state: &'a str) -> Option<TraceContext<'a>> {
    TraceContext::of_headers(headers.get(TRACEPARENT)?.to_str().ok()?, state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_have_64_kib_and_the_target_has_8() {
        let uri = http::Uri::from_static("/v1/kinds");
        let headers = |length| HeaderMap::from_iter([(TRACESTATE, "x".repeat(length).parse().unwrap())]);
        assert!(check_size(&uri, &headers(64 * 1024 - 14)).is_ok());
        assert!(check_size(&uri, &headers(64 * 1024 - 13)).is_err());

        let target = |length| "/".repeat(length).parse::<http::Uri>().unwrap();
        assert!(check_size(&target(8 * 1024), &headers(60_000)).is_ok());
        assert!(check_size(&target(8 * 1024 + 1), &headers(0)).is_err());
    }
}
