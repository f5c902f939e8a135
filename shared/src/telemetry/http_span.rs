//! Attributes of HTTP server spans, following OpenTelemetry's semantic conventions. They are not used for metrics, because
//! paths contain entity ids.

use http::request::Parts;
use http::{Method, StatusCode};
use opentelemetry::trace::{Status, TraceContextExt};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::RequestSpan;
use crate::net::http_port::Connection;

/// Methods that the conventions know. All others are `_OTHER`.
const METHODS: [Method; 9] = [
    Method::CONNECT,
    Method::DELETE,
    Method::GET,
    Method::HEAD,
    Method::OPTIONS,
    Method::PATCH,
    Method::POST,
    Method::PUT,
    Method::TRACE,
];
/// Query parameter with a credential (RFC 6750, 2.3). Berth accepts it for live histories only, but clients may send it anywhere.
const SECRET_PARAMETER: &str = "access_token";

impl RequestSpan {
    /// Sets the attributes of the request. `route` is the path with names in place of ids, if there is one.
    pub fn asked(&self, parts: &Parts, route: Option<&'static str>) {
        if self.span.is_disabled() {
            return;
        }
        if METHODS.contains(&parts.method) {
            self.span.set_attribute("http.request.method", parts.method.to_string());
        } else {
            self.span.set_attribute("http.request.method", "_OTHER");
            self.span.set_attribute("http.request.method_original", parts.method.to_string());
        }
        let is_encrypted = parts.extensions.get::<Connection>().is_some_and(Connection::is_encrypted);
        self.span.set_attribute("url.scheme", if is_encrypted { "https" } else { "http" });
        self.span.set_attribute("url.path", parts.uri.path().to_owned());
        if let Some(query) = parts.uri.query() {
            self.span.set_attribute("url.query", without_secret(query));
        }
        if let Some(route) = route {
            self.span.set_attribute("http.route", route);
        }
    }

    /// Sets the attributes of the response. Only an error of the server marks the span as failed, not one of the client.
    pub fn answered(&self, status: StatusCode) {
        if self.span.is_disabled() {
            return;
        }
        self.span.set_attribute("http.response.status_code", i64::from(status.as_u16()));
        if status.is_server_error() {
            self.failed(status.as_str());
        }
    }

    /// Names the span by what the request turned out to be, and adds attributes. `name` is one of a few values.
    pub fn describe(&self, name: String, attributes: &[(&'static str, &str)]) {
        if self.span.is_disabled() {
            return;
        }
        self.span.context().span().update_name(name);
        for (key, value) in attributes {
            self.span.set_attribute(*key, (*value).to_owned());
        }
    }

    /// Marks the span as failed. `reason` is one of a few values.
    pub fn failed(&self, reason: &str) {
        self.span.set_attribute("error.type", reason.to_owned());
        self.span.set_status(Status::error(""));
    }
}

fn without_secret(query: &str) -> String {
    let parameter = |text: &str| match text.split_once('=') {
        Some((SECRET_PARAMETER, _)) => format!("{SECRET_PARAMETER}=REDACTED"),
        _ => text.to_owned(),
    };
    query.split('&').map(parameter).collect::<Vec<_>>().join("&")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_shown_without_a_secret() {
        assert_eq!(without_secret("limit=5&access_token=abc&x"), "limit=5&access_token=REDACTED&x");
    }
}
