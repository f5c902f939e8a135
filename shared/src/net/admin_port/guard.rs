//! The guard of both admin ports. Liveness and readiness need no credential, nor do metrics if so configured. GET and
//! HEAD need the role `read` for all kinds. Every other method counts as a change, whatever its path: it needs the role
//! `admin`, and is audited. So the guard has no list of routes that could forget one.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use http::request::Parts;
use http::{HeaderValue, Method, header};

use super::{AdminPort, Refused};
use crate::auth::{AUDIT, About, Forbidden, Principal, Role, Target};
use crate::net::http_port::origin::Origins;
use crate::net::http_port::{self, Connection};
use crate::problem::Code;

/// The detail for a change that a web page has asked for.
pub const NO_PAGES: &str = "web pages may not make changes through the admin port; nothing was done";

/// Details of a request for the audit log.
pub fn about(parts: &Parts) -> About<'_> {
    let from = parts.extensions.get::<Connection>().map_or("", Connection::from);
    About { method: parts.method.as_str(), path: parts.uri.path(), from }
}

/// Writes a request for a change to the audit log.
pub fn audit(operator: &Principal, parts: &Parts) {
    let About { method, path, from } = about(parts);
    tracing::info!(target: AUDIT, principal = &*operator.name, method, path, from, "administrative request");
}

/// True if the guard has let an administrator in. Only those see texts that may quote the data of entities.
pub fn is_admin(parts: &Parts) -> bool {
    parts.extensions.get::<Principal>().is_some_and(|caller| caller.grants.allow(Role::Admin, Target::Everything))
}

/// Gives the handlers the caller as an extension, and turns their problems into documents.
pub(super) async fn guard<P: AdminPort>(State(port): State<Arc<P>>, request: Request, next: Next) -> Response {
    let (uri, (mut parts, body)) = (request.uri().clone(), request.into_parts());
    let path = uri.path();

    // The rest of this connection may be a part of the refused request.
    if http_port::is_ambiguous(&parts) {
        let mut response = port.respond(P::problem(Code::InvalidRequest, http_port::AMBIGUOUS.to_owned()), path);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }

    let is_open = matches!(path, "/livez" | "/readyz") || (path == "/metrics" && port.is_metrics_open());
    if !is_open {
        match authorize(&*port, &parts).await {
            Ok(caller) => parts.extensions.insert(caller),
            Err(problem) => return port.respond(problem, path),
        };
    }

    let mut response = next.run(Request::from_parts(parts, body)).await;
    match response.extensions_mut().remove::<Refused<P::Problem>>() {
        Some(Refused(problem)) => port.respond(problem, path),
        None => response,
    }
}

async fn authorize<P: AdminPort>(port: &P, parts: &Parts) -> Result<Principal, P::Problem> {
    let (guard, about) = (port.guard(), about(parts));

    // A port without credentials would otherwise obey any page that its operator has open.
    let refuse_origin = || Origins::new(&[]).refuse(parts).then(|| P::problem(Code::Forbidden, NO_PAGES.to_owned()));
    if let Some(problem) = port.refuse_host(parts).or_else(refuse_origin) {
        guard.note_foreign_page(&about);
        return Err(problem);
    }

    let credentials = parts.headers.get_all(header::AUTHORIZATION).iter().map(HeaderValue::as_bytes);
    let caller = guard.authenticate(credentials, &about).await;
    let caller = caller.map_err(|refusal| Forbidden { refusal, why: refusal.to_string() })?;

    let is_change = !matches!(parts.method, Method::GET | Method::HEAD);
    guard.authorize(&caller, if is_change { Role::Admin } else { Role::Read }, Target::Everything, &about)?;
    if is_change {
        audit(&caller, parts);
    }
    Ok(caller)
}
