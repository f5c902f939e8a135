//! Authorization on the admin port. Liveness and readiness need no credential, nor do metrics if so configured. Views need the
//! role `read` for all kinds, changes the role `admin`. Changes requested by web pages of other origins are refused.

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use berth_shared::auth::{AUDIT, About, Forbidden, Refusal, Role, Target};
use berth_shared::net::http_port::origin::Origins;
use berth_shared::net::http_port::{self, Connection};
use berth_shared::problem::Code;

use super::Admin;

/// An extension of each authorized request. Only administrators see parked messages, and texts that may quote data.
#[derive(Clone, Copy, Debug)]
pub(super) struct IsAdmin(pub(super) bool);

pub(super) async fn guard(State(admin): State<Admin>, request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    if http_port::is_ambiguous(&parts) {
        let head = (StatusCode::BAD_REQUEST, Code::InvalidRequest.as_str(), "Invalid request");
        let mut response = admin.problem(head, http_port::AMBIGUOUS, &parts.uri);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        return response;
    }
    let path = parts.uri.path();
    if matches!(path, "/livez" | "/readyz") || (path == "/metrics" && admin.metrics_open) {
        return next.run(Request::from_parts(parts, body)).await;
    }
    let from = parts.extensions.get::<Connection>().map_or("", Connection::from);
    let about = About { method: parts.method.as_str(), path, from };
    // This port serves no page, so one that counts as its origin has pointed its own name here (DNS rebinding).
    if Origins::new(&[]).refuse(&parts) || (!parts.method.is_safe() && http_port::host::is_of_remote_page(&parts)) {
        admin.guard.note_foreign_page(&about);
        let head = (StatusCode::FORBIDDEN, "forbidden", "Forbidden");
        return admin.problem(
            head,
            "web pages may not make changes through the admin port; nothing was done",
            &parts.uri,
        );
    }
    let role = match parts.method {
        Method::GET | Method::HEAD => Role::Read,
        _ => Role::Admin,
    };
    let headers = parts.headers.get_all(header::AUTHORIZATION).iter().map(HeaderValue::as_bytes);
    let allowed = match admin.guard.authenticate(headers, &about).await {
        Ok(who) => {
            let allowed = admin.guard.authorize(&who, role, Target::Everything, &about);
            if allowed.is_ok() && role == Role::Admin {
                let About { method, path, from } = about;
                tracing::info!(target: AUDIT, principal = &*who.name, method, path, from, "administrative request");
            }
            allowed.map(|()| IsAdmin(who.grants.allow(Role::Admin, Target::Everything)))
        }
        Err(refusal) => Err(Forbidden { refusal, why: refusal.to_string() }),
    };
    match allowed {
        Ok(is_admin) => {
            let mut request = Request::from_parts(parts, body);
            request.extensions_mut().insert(is_admin);
            next.run(request).await
        }
        Err(Forbidden { refusal, why }) => {
            let head = match refusal {
                Refusal::Forbidden => (StatusCode::FORBIDDEN, "forbidden", "Forbidden"),
                _ if refusal.retry_after().is_some() => {
                    (StatusCode::SERVICE_UNAVAILABLE, Code::Unavailable.as_str(), "Unavailable")
                }
                _ => (StatusCode::UNAUTHORIZED, "unauthenticated", "Unauthenticated"),
            };
            let mut response = admin.problem(head, &why, &parts.uri);
            let challenge = HeaderValue::from_static(refusal.challenge());
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
            if let Some(time) = refusal.retry_after() {
                response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(time.as_secs()));
            }
            response
        }
    }
}
