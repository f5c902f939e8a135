//! Attributes of HTTP spans, following OpenTelemetry's semantic conventions. They are not used for metrics, because
//! paths contain entity ids.

use http::request::Parts;
use http::{Method, StatusCode, Uri};
use opentelemetry::trace::{Status, TraceContextExt};
use tracing_opentelemetry::OpenTelemetrySpanExt;

use super::RequestSpan;
use crate::net::http_port::Connection;
use crate::net::outgoing::Server;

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

/// One attempt of an HTTP client, after it has ended.
#[derive(Clone, Copy, Debug)]
pub struct HttpAttempt<'a> {
    pub method: &'a str,
    /// Only its scheme, host and port are shown, because a path or a query may hold a secret or personal data.
    pub url: &'a Uri,
    /// The number of attempts before this one.
    pub resends: u32,
    /// The status of the response, or one of a few words for why there is none, such as `timeout`.
    pub status: Result<u16, &'a str>,
}

impl RequestSpan {
    /// Names and describes the span of an HTTP client. It has failed from the status 400 on, and without a response.
    pub fn sent(&self, attempt: &HttpAttempt<'_>) {
        if self.span.is_disabled() {
            return;
        }
        self.describe(attempt.method.to_owned(), &[("http.request.method", attempt.method)]);
        if let Some(server) = Server::of(attempt.url) {
            let scheme = if server.encrypted { "https" } else { "http" };
            self.span.set_attribute("url.full", format!("{scheme}://{}/REDACTED", server.authority()));
            self.span.set_attribute("server.port", i64::from(server.port));
            self.span.set_attribute("server.address", server.host);
        }
        if attempt.resends > 0 {
            self.span.set_attribute("http.request.resend_count", i64::from(attempt.resends));
        }

        match attempt.status {
            Ok(status) => {
                self.span.set_attribute("http.response.status_code", i64::from(status));
                if status >= 400 {
                    self.failed(&status.to_string());
                }
            }
            Err(reason) => self.failed(reason),
        }
    }

    /// Names the span of an HTTP server by the request's method and its route.
    pub fn name_by_route(&self, method: &Method, route: Option<&str>) {
        if !self.span.is_disabled() {
            let method = if METHODS.contains(method) { method.as_str() } else { "HTTP" };
            self.describe(route.map_or_else(|| method.to_owned(), |route| format!("{method} {route}")), &[]);
        }
    }

    /// Sets the attributes of a request, except its query. `route` is the path with names in place of ids, if there is one.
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
