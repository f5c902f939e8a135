//! Finds out whether a program's own CORS layer allows a foreign page. Browsers send forms and WebSocket handshakes without a
//! preflight request, and such a layer refuses nothing by itself. So the gateway makes the preflight request for them. Pure.

use axum::response::Response;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_REQUEST_METHOD, HOST, ORIGIN,
};
use http::request::Parts;
use http::{HeaderValue, Method};

/// The requests that a program allows a page of another origin to make.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Invitation {
    None,
    WithoutCookies,
    WithCookies,
}

/// The preflight for a request. Like that of a browser, it has no credentials.
pub(super) fn preflight(request: &Parts) -> Parts {
    let mut parts = request.clone();
    parts.method = Method::OPTIONS;
    parts.headers = [HOST, ORIGIN]
        .into_iter()
        .filter_map(|name| request.headers.get(&name).map(|value| (name, value.clone())))
        .collect();

    let method = HeaderValue::from_str(request.method.as_str()).ok();
    parts.headers.extend(method.map(|method| (ACCESS_CONTROL_REQUEST_METHOD, method)));
    parts
}

impl Invitation {
    /// Reads the response to the [`preflight`] for `request`. Unlike a browser, it demands that a list of methods names `POST` too.
    pub(super) fn of(response: &Response, request: &Parts) -> Self {
        let headers = response.headers();
        let methods = headers.get(ACCESS_CONTROL_ALLOW_METHODS).map_or("*", |list| list.to_str().unwrap_or_default());
        let has_method = methods.split(',').map(str::trim).any(|name| name == "*" || name == request.method.as_str());
        let has_cookies = headers.get(ACCESS_CONTROL_ALLOW_CREDENTIALS).is_some_and(|value| value == "true");

        let allowed = headers.get(ACCESS_CONTROL_ALLOW_ORIGIN).filter(|_| has_method && response.status().is_success());
        let is_named = allowed == request.headers.get(ORIGIN);
        match allowed {
            Some(_) if is_named && has_cookies => Self::WithCookies,
            Some(origin) if is_named || origin == "*" => Self::WithoutCookies,
            _ => Self::None,
        }
    }
}
