//! Turns the errors of a handler's calls into responses.

use std::fmt;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use berth_client::Error;
use berth_gateway_core::extension::{Problem, RestResponse, problem_response};
use berth_shared::problem::Code;
use http::header::{CACHE_CONTROL, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};

/// An error that a handler or a layer may return. Its response is a problem document, with the status and the code that Berth's own
/// API would have. The operator `?` makes one from an error of a [`Caller`](super::Caller).
#[derive(Debug, thiserror::Error)]
#[error("{}: {detail}", .response.status())]
pub struct Refusal {
    response: Box<RestResponse>,
    detail: String,
}

/// Marks the response of a refusal for which the request is not to blame. It has the refusal's code.
#[derive(Clone)]
struct Interrupted(Value);

impl Refusal {
    pub(super) fn new(problem: Problem, path: &str, trace_id: u128) -> Self {
        let detail = problem.detail().to_owned();
        Self { response: Box::new(problem_response(problem, path, trace_id)), detail }
    }

    /// For a fault of the program, whose cause only the log shows.
    pub(super) fn mistake(cause: &dyn fmt::Display) -> Self {
        tracing::error!("a route or a layer of this program has failed: {cause}");
        Self::plain(Code::Internal, "a route or a layer has failed; the gateway's log has the cause")
    }

    /// Corrects the response to a request of which some commands may have been applied. 408, 429, 500 and 503 would promise that none
    /// was, also if they are the program's own.
    pub(super) fn after_writes(response: Response) -> Response {
        let code = match (response.extensions().get(), response.status().as_u16()) {
            (Some(Interrupted(code)), _) => code.clone(),
            (None, status @ (408 | 429 | 500 | 503)) => json!(status),
            (None, _) => return response,
        };

        let detail = format!(
            "this request has ended with the code {code} after some of its commands may have been applied; retry with the same \
             Idempotency-Key to complete it"
        );
        let mut corrected = Self::plain(Code::UnknownOutcome, &detail).into_response();
        let mut parts = response.into_parts().0;
        parts.headers.remove(CONTENT_LENGTH);
        parts.headers.remove(CONTENT_ENCODING);
        parts.headers.extend(std::mem::take(corrected.headers_mut()));
        *corrected.headers_mut() = parts.headers;
        corrected
    }

    fn plain(code: Code, detail: &str) -> Self {
        Self::without_outcome(&Problem::new(code, detail.to_owned()))
    }

    pub(super) fn without_outcome(problem: &Problem) -> Self {
        let document = json!({
            "type": format!("urn:berth:problem:{}", problem.code_text()),
            "title": problem.title(),
            "status": problem.status().as_u16(),
            "detail": problem.detail(),
            "code": problem.code_text(),
            "retry": problem.is_retryable(),
        });
        Self::of_handler(&document, problem.status(), problem.retry_after())
    }

    fn passed_on(problem: &berth_client::Problem) -> Self {
        let mut document = json!({
            "type": format!("urn:berth:problem:{}", problem.code.as_str()),
            "title": problem.title,
            "status": problem.status,
            "detail": problem.detail,
            "code": problem.code.as_str(),
            "retry": problem.is_retryable(),
            "traceId": problem.trace_id,
        });
        if let Some(reason) = &problem.reason {
            document["reason"] = json!(reason);
        }
        if let Some(version) = problem.current_version {
            document["currentVersion"] = json!(version);
        }
        if !problem.errors.is_empty() {
            let errors = problem.errors.iter().map(|error| json!({ "pointer": error.pointer, "detail": error.detail }));
            document["errors"] = errors.collect();
        }

        let status = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::of_handler(&document, status, problem.retry_after)
    }

    /// Such a document has no `outcome`, because the handler may have run other commands before it failed.
    fn of_handler(document: &Value, status: StatusCode, retry_after: Option<Duration>) -> Self {
        let body = Full::from(document.to_string()).map_err(|never| match never {});
        let mut response = RestResponse::new(body.boxed());
        *response.status_mut() = status;
        if document["retry"] == true || status.is_server_error() {
            response.extensions_mut().insert(Interrupted(document["code"].clone()));
        }

        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.extend(retry_after.map(|time| (RETRY_AFTER, time.as_secs().into())));
        Self { response: Box::new(response), detail: document["detail"].as_str().unwrap_or_default().to_owned() }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(problem) => Self::passed_on(&problem),
            Error::UnknownOutcome { .. } => {
                Self::plain(Code::UnknownOutcome, "the command may or may not have been applied")
            }
            Error::Unavailable { .. } => Self::plain(Code::Unavailable, "no answer came in time; try again"),
            Error::NotSent(cause) => Self::plain(Code::Unavailable, &format!("a command was not sent: {cause}")),
            Error::Invalid(detail) => Self::plain(Code::InvalidRequest, &detail),
            other => Self::mistake(&other),
        }
    }
}

/// The client returns this error if a state, a reply or an event does not fit its type.
impl From<serde_json::Error> for Refusal {
    fn from(error: serde_json::Error) -> Self {
        Self::mistake(&error)
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        self.response.map(Body::new)
    }
}
