//! Turns the errors of a handler's calls into responses.

use std::fmt;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use berth_client::Error;
use berth_shared::problem::Code;
use http::header::{CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderValue, StatusCode};
use serde_json::json;

use crate::api;
use crate::operations::problem::Problem;

/// An error that a handler or a layer may return. Its response is a problem document, with the status and the code that Berth's own
/// API would have. The operator `?` makes one from an error of a [`Caller`](super::Caller).
#[derive(Debug)]
pub struct Refusal(Box<http::Response<api::Body>>);

impl Refusal {
    pub(super) fn new(problem: Problem, path: &str, trace_id: u128) -> Self {
        Self(Box::new(problem.into_response(path, trace_id)))
    }

    /// For a fault of the program, whose cause only the log shows.
    pub(super) fn mistake(cause: &dyn fmt::Display) -> Self {
        tracing::error!("a route or a layer of this program has failed: {cause}");
        Self::plain(Code::Internal, "the gateway's own code has failed; its log has the cause".to_owned())
    }

    fn plain(code: Code, detail: String) -> Self {
        Self::new(Problem::new(code, detail), "", 0)
    }

    /// It leaves out `outcome`, because the handler may have run other commands before this one.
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

        let mut response = http::Response::new(api::Body::new(document.to_string().into()));
        *response.status_mut() = StatusCode::from_u16(problem.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        headers.extend(problem.retry_after.map(|time| (RETRY_AFTER, time.as_secs().into())));
        Self(Box::new(response))
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(problem) => Self::passed_on(&problem),
            Error::UnknownOutcome { .. } => {
                Self::plain(Code::UnknownOutcome, "the command may or may not have been applied".to_owned())
            }
            Error::Unavailable { .. } => Self::plain(Code::Unavailable, "no answer came in time; try again".to_owned()),
            Error::Invalid(detail) => Self::plain(Code::InvalidRequest, detail),
            other => Self::mistake(&other),
        }
    }
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        self.0.map(Body::new)
    }
}
