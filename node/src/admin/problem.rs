//! The problem documents (RFC 9457) of the node's admin port.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use berth_shared::auth::{Forbidden, Refusal};
use berth_shared::net::admin_port::json;
use berth_shared::problem::Code;

/// A refusal of the admin port.
#[derive(Clone, Debug)]
pub struct Problem {
    status: StatusCode,
    code: &'static str,
    title: &'static str,
    detail: String,
    /// The words that would confirm the request.
    confirm: Option<String>,
    /// Set if the guard has refused the caller's credential.
    refusal: Option<Refusal>,
}

impl Problem {
    pub(super) fn new(code: Code, detail: impl Into<String>) -> Self {
        let (status, title) = match code {
            Code::InvalidRequest => (StatusCode::BAD_REQUEST, "Invalid request"),
            Code::Forbidden => (StatusCode::FORBIDDEN, "Forbidden"),
            Code::NotFound => (StatusCode::NOT_FOUND, "Not found"),
            Code::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "Unavailable"),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, "Internal error"),
        };
        Self::of(status, code.as_str(), title, detail)
    }

    /// A problem whose code only this port has.
    pub(super) fn of(status: StatusCode, code: &'static str, title: &'static str, detail: impl Into<String>) -> Self {
        Self { status, code, title, detail: detail.into(), confirm: None, refusal: None }
    }

    pub(super) fn conflict(code: &'static str, detail: impl Into<String>) -> Self {
        Self::of(StatusCode::CONFLICT, code, "Conflict", detail)
    }

    /// Refuses a request that lacks these `words`.
    pub(super) fn unconfirmed(detail: String, words: String) -> Self {
        Self { confirm: Some(words), ..Self::conflict("not-confirmed", detail) }
    }

    /// `unavailable`, with the title that the routes for messages and calls give it.
    pub(super) fn service_unavailable(detail: impl Into<String>) -> Self {
        Self { title: "Service unavailable", ..Self::new(Code::Unavailable, detail) }
    }

    pub(super) fn no_cluster() -> Self {
        Self::new(Code::Unavailable, "the node has not found its cluster yet")
    }

    pub(super) fn into_response(self, path: &str, trace_id: u128) -> Response {
        let mut document = serde_json::json!({
            "type": format!("urn:berth:problem:{}", self.code),
            "title": self.title,
            "status": self.status.as_u16(),
            "detail": self.detail,
            "instance": path,
            "code": self.code,
            "traceId": format!("{trace_id:032x}"),
        });
        if let Some(words) = self.confirm {
            document["confirm"] = words.into();
        }

        let mut response = json(&document);
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        if let Some(refusal) = self.refusal {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(refusal.challenge()));
            headers.extend(refusal.retry_after().map(|time| (header::RETRY_AFTER, HeaderValue::from(time.as_secs()))));
        }
        response
    }
}

impl From<Forbidden> for Problem {
    fn from(Forbidden { refusal, why }: Forbidden) -> Self {
        let problem = match refusal {
            Refusal::Forbidden => Self::new(Code::Forbidden, why),
            _ if refusal.retry_after().is_some() => Self::new(Code::Unavailable, why),
            _ => Self::of(StatusCode::UNAUTHORIZED, "unauthenticated", "Unauthenticated", why),
        };
        Self { refusal: Some(refusal), ..problem }
    }
}
