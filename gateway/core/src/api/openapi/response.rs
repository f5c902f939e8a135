//! Responses that operations share: every refusal with its codes, and response headers. Pure.

use std::collections::BTreeMap;

use serde_json::json;
use utoipa::openapi::path::OperationBuilder;
use utoipa::openapi::response::{Response, ResponseBuilder};
use utoipa::openapi::schema::{AllOfBuilder, ObjectBuilder, Type};
use utoipa::openapi::{ContentBuilder, Header, Ref, Schema};

use super::parameter::{number, text};

/// One reason for a refusal.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    pub(super) status: u16,
    pub(super) code: &'static str,
    when: &'static str,
}

const fn refusal(status: u16, code: &'static str, when: &'static str) -> Refusal {
    Refusal { status, code, when }
}

/// All refusals of the API. A status may have several codes.
pub(super) const REFUSALS: [Refusal; 29] = [
    refusal(400, "invalid-request", "a header, parameter, id or body is malformed; `errors` points into the body"),
    refusal(400, "no-index", "no index fits the query; `detail` has the declaration to add"),
    refusal(400, "no-feed", "the feed is not switched on for this kind"),
    refusal(401, "unauthenticated", "the credential is missing or unknown"),
    refusal(
        403,
        "forbidden",
        "the credential lacks a role, which `detail` names, no rule of the kind allows it, or the request comes from a page of another origin",
    ),
    refusal(404, "unknown-kind", "no such kind is served"),
    refusal(404, "unknown-command", "the kind has no such command"),
    refusal(404, "not-found", "the entity has no events, or nothing is served at this path"),
    refusal(405, "method-not-allowed", "`Allow` lists the supported methods"),
    refusal(406, "not-acceptable", "`Accept` excludes every available format"),
    refusal(408, "request-timeout", "the body did not arrive in time"),
    refusal(
        409,
        "in-progress",
        "a request with this idempotency key is still running, and may yet be applied; retry with the same key",
    ),
    refusal(409, "repeated", "the sender has already used a higher `Berth-Sequence` number; this one was not applied"),
    refusal(410, "deleted", "the entity is deleted; its history is kept"),
    refusal(
        410,
        "history-changed",
        "a recovery or restore has removed events that the reader may have passed, and the feed adds `time` and `resume`; \
        or the reader may have missed a deletion that is now forgotten",
    ),
    refusal(
        412,
        "version-mismatch",
        "the precondition failed, and `currentVersion` has the entity's version; no event was written",
    ),
    refusal(
        413,
        "too-large",
        "the body or the state would be larger than 1 MiB, or the command exceeds another limit of size; nothing was written",
    ),
    refusal(415, "unsupported-media-type", "the body is compressed, or is not `application/json`"),
    refusal(422, "rejected", "the kind rejected the command, and `reason` has its code; no event was written"),
    refusal(
        422,
        "key-reused",
        "the idempotency key belongs to another request, which may have been applied; a new key would have a second effect",
    ),
    refusal(422, "too-broad", "totals would have too many groups, or they or a live query would read too many rows"),
    refusal(422, "incomplete", "the index cannot hold an entity that might match the query"),
    refusal(
        424,
        "failed-dependency",
        "in a batch, an earlier request for the same entity has failed, so this one was not run; `retry` is that of the earlier one",
    ),
    refusal(429, "overloaded", "a limit is reached; this attempt was not applied, retry after `Retry-After`"),
    refusal(431, "too-large", "the path and query exceed 8 KiB, or the headers 64 KiB"),
    refusal(500, "internal", "the kind's code failed; nothing was written"),
    refusal(
        503,
        "unavailable",
        "the shard has no owner or no quorum, or cannot serve this request now; this attempt was not applied, \
        retry after `Retry-After`",
    ),
    refusal(503, "building", "the feed or the index is still being built; retry after `Retry-After`"),
    refusal(
        504,
        "unknown-outcome",
        "the deadline passed, and the command may or may not have been applied; retry with the \
        `Idempotency-Key` of this response to learn its outcome",
    ),
];

/// Statuses with which any request may be refused.
const ANY: [u16; 8] = [400, 401, 403, 406, 429, 431, 500, 503];
/// Additional statuses for reads of an entity.
pub(super) const READ: [u16; 1] = [404];
/// Additional statuses for commands, including deletions.
pub(super) const WRITE: [u16; 5] = [404, 409, 412, 422, 504];
/// Additional statuses for requests with a body.
pub(super) const BODY: [u16; 3] = [408, 413, 415];

/// Adds the refusals of any request, and `more`.
pub(super) fn refused(operation: OperationBuilder, more: &[u16]) -> OperationBuilder {
    ANY.iter().chain(more).fold(operation, |operation, status| {
        operation.response(status.to_string(), Ref::from_response_name(name(*status)))
    })
}

/// Adds the results of `If-Match` and `If-None-Match` for a resource without an `ETag`.
pub(super) fn untagged(operation: OperationBuilder) -> OperationBuilder {
    let unchanged = ResponseBuilder::new().description("The request had `If-None-Match: *`.");
    operation.response("304", unchanged).response("412", Ref::from_response_name(name(412)))
}

/// Every refusal by its name in `components/responses`.
pub(super) fn all() -> Vec<(String, Response)> {
    let mut by_status: BTreeMap<u16, Vec<Refusal>> = BTreeMap::new();
    for refusal in REFUSALS {
        by_status.entry(refusal.status).or_default().push(refusal);
    }
    by_status.into_iter().map(|(status, refusals)| (name(status), response(status, &refusals))).collect()
}

fn name(status: u16) -> String {
    format!("Problem{status}")
}

fn response(status: u16, refusals: &[Refusal]) -> Response {
    let lines: Vec<String> = refusals.iter().map(|refusal| format!("`{}`: {}.", refusal.code, refusal.when)).collect();
    let codes = text().enum_values(Some(refusals.iter().map(|refusal| refusal.code)));
    let exactly = ObjectBuilder::new().schema_type(Type::Integer).enum_values(Some([json!(status)]));
    let members = ObjectBuilder::new().property("status", exactly).property("code", codes);
    let schema = Schema::AllOf(AllOfBuilder::new().item(Ref::from_schema_name("Problem")).item(members).build());
    let content = ContentBuilder::new().schema(Some(schema)).build();
    let response = ResponseBuilder::new().description(lines.join(" ")).content("application/problem+json", content);
    headers_of(status).into_iter().fold(response, |response, (name, header)| response.header(name, header)).build()
}

fn headers_of(status: u16) -> Vec<(&'static str, Header)> {
    match status {
        405 => vec![("Allow", header("The supported methods."))],
        404 | 409 | 412 | 413 | 422 => vec![idempotency_replayed(), idempotency_key(), berth_session()],
        429 => [retry_after()].into_iter().chain(rate_limit()).collect(),
        503 => vec![retry_after()],
        504 => vec![idempotency_key()],
        _ => Vec::new(),
    }
}

fn retry_after() -> (&'static str, Header) {
    ("Retry-After", Header::new(number(0).build()))
}

/// Headers of the rate limits, if there are any.
fn rate_limit() -> [(&'static str, Header); 2] {
    let limit = "The remaining requests (`r`) and the seconds until the next one (`t`), as in `\"caller\";r=41;t=1`. On every \
        response, if requests are limited.";
    let policy =
        "The quota of each credential: requests (`q`) per window in seconds (`w`), as in `\"caller\";q=100;w=10`.";
    [("RateLimit", header(limit)), ("RateLimit-Policy", header(policy))]
}

pub(super) fn entity_tag() -> (&'static str, Header) {
    (
        "ETag",
        header(
            "The entity's version in quotes. After a restore or a recovery, and for a replicated kind, a dot and the name of the history follow. With a state, a hyphen and the state's digest come last.",
        ),
    )
}

pub(super) fn berth_history() -> (&'static str, Header) {
    ("Berth-History", header("After a restore or a recovery: the `history` to send with the next page's `after`."))
}

pub(super) fn berth_session() -> (&'static str, Header) {
    ("Berth-Session", header("The session token to send with the next request."))
}

/// Header with the staleness of a `consistency=stale` read.
pub(super) fn berth_lag() -> (&'static str, Header) {
    ("Berth-Lag", header("Staleness of a `stale` read in milliseconds, or `unknown`."))
}

pub(super) fn idempotency_key() -> (&'static str, Header) {
    (
        "Idempotency-Key",
        header("The key that the gateway generated, if the request had neither a key nor a sequence number."),
    )
}

pub(super) fn idempotency_replayed() -> (&'static str, Header) {
    ("Idempotency-Replayed", Header::new(text().enum_values(Some(["true"])).build()))
}

pub(super) fn header(description: &str) -> Header {
    let mut header = Header::new(text().build());
    header.description = Some(description.to_owned());
    header
}

/// A JSON response with a schema of `components/schemas`.
pub(super) fn json(description: &str, schema: &str) -> ResponseBuilder {
    let content = ContentBuilder::new().schema(Some(Ref::from_schema_name(schema))).build();
    ResponseBuilder::new().description(description).content("application/json", content)
}
