//! Refusals as problem documents (RFC 9457), and the only mapping from codes to HTTP statuses.

use berth_shared::ids::Version;
use berth_shared::problem::Code;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use schemars::JsonSchema;
use serde::Serialize;

use super::Body;
use crate::operations::header::{BERTH_LAG, BERTH_SESSION, IDEMPOTENCY_KEY, IDEMPOTENCY_REPLAYED};
use crate::operations::parse::format_time;
use crate::operations::problem::{Content, Problem, ProblemCode, Violation};
use crate::operations::staleness::Lag;

impl Problem {
    pub fn status(&self) -> StatusCode {
        status_and_title(self.code()).0
    }

    /// The member `code` of the document.
    pub fn code_text(&self) -> &'static str {
        self.code().as_str()
    }

    pub fn is_retryable(&self) -> bool {
        self.code().is_retryable()
    }

    pub fn title(&self) -> &'static str {
        status_and_title(self.code()).1
    }

    /// Builds the problem document for the request to `instance` in the trace `trace_id`.
    pub(crate) fn into_response(self, instance: &str, trace_id: u128) -> Response<Body> {
        self.into_response_with(instance, trace_id, &[])
    }

    /// The same with further members, of which null ones are left out.
    pub(crate) fn into_response_with(
        self,
        instance: &str,
        trace_id: u128,
        members: &[(&str, serde_json::Value)],
    ) -> Response<Body> {
        let content = self.into_content();
        let mut json = document(&content, instance, trace_id);
        for (name, value) in members.iter().filter(|(_, value)| !value.is_null()) {
            // In place of the closing brace.
            json.pop();
            json.extend(format!(r#","{name}":{value}}}"#).bytes());
        }
        let mut response = Response::new(Body::new(Bytes::from(json)));
        *response.status_mut() = status_and_title(content.code).0;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        // Caches may store some statuses unless told otherwise (RFC 9110, 15.1), and a missing resource may exist soon.
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        if let Some(time) = content.retry_after() {
            headers.insert(header::RETRY_AFTER, time.as_secs().into());
        }
        let lag = content.lag.map(Lag::header_value);
        let optional = [(BERTH_SESSION, content.session), (BERTH_LAG, lag), (IDEMPOTENCY_KEY, content.idempotency_key)];
        for (name, value) in optional {
            if let Some(value) = value {
                headers.insert(name, value);
            }
        }
        if content.replayed {
            headers.insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
        }
        match content.code {
            ProblemCode::Unauthenticated { challenge } | ProblemCode::Forbidden { challenge } => {
                headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
            }
            ProblemCode::MethodNotAllowed { allow } => {
                headers.insert(header::ALLOW, HeaderValue::from_static(allow));
            }
            ProblemCode::UnsupportedMediaType => {
                headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
                headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
            }
            _ => {}
        }
        response
    }
}

/// The JSON of a problem document.
pub(super) fn document(content: &Content, instance: &str, trace_id: u128) -> Vec<u8> {
    let (status, title) = status_and_title(content.code);
    let document = Document {
        problem_type: format!("urn:berth:problem:{}", content.code.as_str()),
        title,
        status: status.as_u16(),
        detail: &content.detail,
        instance,
        code: content.code.as_str(),
        retry: content.code.is_retryable(),
        outcome: content.outcome().as_str(),
        trace_id: format!("{trace_id:032x}"),
        current_version: content.current_version,
        reason: content.reason.as_deref(),
        errors: &content.errors,
        time: content.survived_micros.map(format_time),
        resume: content.resume.as_deref(),
        forgotten: &content.forgotten,
    };
    // A document of text and numbers always serializes; an empty body would still carry the right status.
    serde_json::to_vec(&document).unwrap_or_default()
}

fn status_and_title(code: ProblemCode) -> (StatusCode, &'static str) {
    match code {
        ProblemCode::Shared(code) => shared_status_and_title(code),
        ProblemCode::MethodNotAllowed { .. } => (StatusCode::METHOD_NOT_ALLOWED, "Method not allowed"),
        ProblemCode::NotAcceptable => (StatusCode::NOT_ACCEPTABLE, "Not acceptable"),
        ProblemCode::UnsupportedMediaType => (StatusCode::UNSUPPORTED_MEDIA_TYPE, "Unsupported media type"),
        ProblemCode::HeadersTooLarge => (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "Request headers too large"),
        ProblemCode::RequestTimeout => (StatusCode::REQUEST_TIMEOUT, "Request timeout"),
        ProblemCode::Unauthenticated { .. } => (StatusCode::UNAUTHORIZED, "Unauthenticated"),
        ProblemCode::Forbidden { .. } | ProblemCode::CrossOrigin => (StatusCode::FORBIDDEN, "Forbidden"),
        ProblemCode::Incomplete => (StatusCode::UNPROCESSABLE_ENTITY, "Incomplete"),
        ProblemCode::NotHandled => (StatusCode::CONFLICT, "Conflict"),
        ProblemCode::FailedDependency { .. } => (StatusCode::FAILED_DEPENDENCY, "Failed dependency"),
    }
}

/// The HTTP status and text of a shared code, for tests of the OpenAPI document.
#[cfg(test)]
pub(crate) fn status_and_code(code: Code) -> (StatusCode, &'static str) {
    (shared_status_and_title(code).0, code.as_str())
}

fn shared_status_and_title(code: Code) -> (StatusCode, &'static str) {
    match code {
        Code::InvalidRequest | Code::KeyExpired => (StatusCode::BAD_REQUEST, "Invalid request"),
        Code::UnknownKind => (StatusCode::NOT_FOUND, "Unknown kind"),
        Code::UnknownCommand => (StatusCode::NOT_FOUND, "Unknown command"),
        Code::NotFound => (StatusCode::NOT_FOUND, "Not found"),
        Code::Deleted => (StatusCode::GONE, "Deleted"),
        Code::InProgress => (StatusCode::CONFLICT, "In progress"),
        Code::VersionMismatch => (StatusCode::PRECONDITION_FAILED, "Version mismatch"),
        Code::TooLarge => (StatusCode::PAYLOAD_TOO_LARGE, "Too large"),
        Code::Rejected => (StatusCode::UNPROCESSABLE_ENTITY, "Rejected"),
        Code::KeyReused => (StatusCode::UNPROCESSABLE_ENTITY, "Idempotency key reused"),
        Code::Overloaded => (StatusCode::TOO_MANY_REQUESTS, "Overloaded"),
        Code::Unavailable | Code::NeedsUpdate => (StatusCode::SERVICE_UNAVAILABLE, "Unavailable"),
        Code::UnknownOutcome => (StatusCode::GATEWAY_TIMEOUT, "Unknown outcome"),
        Code::Internal => (StatusCode::INTERNAL_SERVER_ERROR, "Internal error"),
        Code::Building => (StatusCode::SERVICE_UNAVAILABLE, "Building"),
        Code::HistoryChanged => (StatusCode::GONE, "History changed"),
        Code::NoIndex => (StatusCode::BAD_REQUEST, "No index"),
        Code::TooBroad => (StatusCode::UNPROCESSABLE_ENTITY, "Too broad"),
        Code::NoFeed => (StatusCode::BAD_REQUEST, "No feed"),
        Code::Repeated => (StatusCode::CONFLICT, "Repeated sequence number"),
        Code::Forbidden => (StatusCode::FORBIDDEN, "Forbidden"),
    }
}

/// A refused request (RFC 9457).
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Problem")]
pub(crate) struct Document<'a> {
    /// `urn:berth:problem:` and the code.
    #[serde(rename = "type")]
    problem_type: String,
    /// The same for every problem with this code.
    title: &'a str,
    /// The HTTP status.
    status: u16,
    /// An explanation of this refusal, for people.
    detail: &'a str,
    /// The path of the request.
    instance: &'a str,
    /// The stable code, for programs.
    code: &'a str,
    /// True if the same request may succeed later. Send it with the same `Idempotency-Key`, and not before `Retry-After`.
    retry: bool,
    /// What is known of a command. `unknown`: it may have been applied. `not-applied`: this attempt was not, but an earlier one
    /// may have been. `settled`: no attempt was applied.
    #[schemars(extend("enum" = ["unknown", "not-applied", "settled"]))]
    outcome: &'a str,
    /// The request's trace id (W3C Trace Context).
    #[schemars(regex(pattern = "^[0-9a-f]{32}$"))]
    trace_id: String,
    /// With `version-mismatch`: the entity's version.
    #[serde(skip_serializing_if = "Option::is_none")]
    current_version: Option<Version>,
    /// With `rejected`: the kind's own code.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'a str>,
    /// For `invalid-request`: up to 16 violations of the command's schema.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    errors: &'a [Violation],
    /// With `history-changed`: the time of the last event that survived, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("format" = "date-time"))]
    time: Option<String>,
    /// With `history-changed`: a cursor that repeats all surviving events after `time`, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    resume: Option<&'a str>,
    /// With `history-changed`: the kinds in which the reader may have missed deletions that are now forgotten.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    forgotten: &'a [String],
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statuses_are_those_of_the_contract() {
        let statuses = Code::ALL.map(|code| shared_status_and_title(code).0.as_u16());
        assert_eq!(statuses[..15], [400, 404, 404, 404, 410, 409, 412, 413, 422, 422, 429, 503, 504, 500, 400]);
        assert_eq!(statuses[15..], [503, 410, 400, 422, 400, 409, 503, 403]);
    }

    /// The suite's runner plays these documents, so a new code needs a scenario there.
    #[test]
    fn every_code_has_its_scenario_in_the_conformance_suite() {
        let suite = include_str!("../../../../shared/conformance/problems.json");
        let suite: Vec<serde_json::Value> = serde_json::from_str(suite).unwrap();
        let own = [
            ProblemCode::MethodNotAllowed { allow: "" },
            ProblemCode::NotAcceptable,
            ProblemCode::UnsupportedMediaType,
            ProblemCode::HeadersTooLarge,
            ProblemCode::RequestTimeout,
            ProblemCode::Unauthenticated { challenge: "" },
            ProblemCode::CrossOrigin,
            ProblemCode::Incomplete,
            ProblemCode::FailedDependency { is_retryable: true },
        ];
        for code in Code::ALL.map(ProblemCode::Shared).into_iter().chain(own) {
            let row = serde_json::json!({
                "status": status_and_title(code).0.as_u16(),
                "code": code.as_str(),
                "retry": code.is_retryable(),
                "outcome": code.outcome().as_str(),
            });
            assert!(suite.contains(&row), "shared/conformance/problems.json lacks {row}");
        }
    }
}
