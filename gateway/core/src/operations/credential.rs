//! Checks the credential of a stream or a long poll again and again, because it may expire, be revoked or lose roles.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{About, Guard, Principal};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::seam::Spawner;
use futures_util::future::{BoxFuture, pending};
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;

use super::guard;
use super::problem::Problem;

/// Time between two checks. The manual promises that a stream ends within 5 s.
const CHECK_INTERVAL: Duration = Duration::from_secs(4);
/// Only a new request passes a program's layers, so a stream of a user whom they have named ends after this time.
pub const LAYER_LIFETIME: Duration = Duration::from_mins(5);

/// A credential that a port has accepted. Its `Debug` omits the secret.
#[derive(Clone)]
pub(crate) struct Credential {
    guard: Arc<Guard>,
    /// `None` for an anonymous caller.
    secret: Option<Secret>,
    /// True if a layer has named the caller, in place of a secret.
    is_of_layer: bool,
    principal: Principal,
    /// Method, path and sender of the request, for the log of refusals.
    about: [String; 3],
}

#[derive(Clone)]
enum Secret {
    Header(HeaderValue),
    /// The token for the live history of one entity.
    StreamToken(String, EntityKey),
}

impl Credential {
    /// The credential of a request that `guard` has identified as `principal`.
    pub(crate) fn of(guard: &Arc<Guard>, parts: &Parts, principal: &Principal) -> Self {
        let About { method, path, from } = guard::about(parts);
        let secret = parts.headers.get(AUTHORIZATION).cloned().map(Secret::Header);
        let about = [method, path, from].map(str::to_owned);
        Self { guard: guard.clone(), secret, is_of_layer: false, principal: principal.clone(), about }
    }

    /// Stands for the check that a layer has made.
    pub(crate) fn of_layer(guard: &Arc<Guard>, parts: &Parts) -> Self {
        Self { secret: None, is_of_layer: true, ..Self::of(guard, parts, &Principal::nobody()) }
    }

    /// The same for a caller that has shown a token for the history of `key`.
    pub(crate) fn with_stream_token(self, token: &str, key: &EntityKey) -> Self {
        Self { secret: Some(Secret::StreamToken(token.to_owned(), key.clone())), ..self }
    }

    /// Completes with the reason once the credential no longer stands for the same caller with the same roles.
    pub(crate) fn lapse(self, spawner: Spawner) -> BoxFuture<'static, Problem> {
        let Self { guard, secret, is_of_layer, principal, about } = self;
        if is_of_layer {
            return end_of_session(spawner);
        }
        if guard.is_off() || (secret.is_none() && !principal.grants.depends_on_rules()) {
            return Box::pin(pending());
        }
        Box::pin(async move {
            let [method, path, from] = &about;
            let about = About { method, path, from };
            loop {
                spawner.sleep(CHECK_INTERVAL).await;
                let found = match &secret {
                    None => guard.authenticate(None::<&[u8]>, &about).await,
                    Some(Secret::Header(header)) => guard.authenticate([header.as_bytes()], &about).await,
                    Some(Secret::StreamToken(token, key)) => guard.authenticate_stream(token, key, &about),
                };
                match found {
                    Ok(found) if found == principal => {}
                    Ok(_) => return Problem::new(Code::Unavailable, "the credential's roles have changed; try again"),
                    Err(refusal) => return Problem::of_guard(refusal),
                }
            }
        })
    }
}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credential").field("principal", &self.principal.name).finish_non_exhaustive()
    }
}

/// Completes when a caller must show its cookie again.
pub(crate) fn end_of_session(spawner: Spawner) -> BoxFuture<'static, Problem> {
    Box::pin(async move {
        spawner.sleep(LAYER_LIFETIME).await;
        Problem::new(Code::Unavailable, "the session must be checked again; try again")
    })
}

/// Runs a request that may wait, and refuses it if the credential lapses first.
pub(crate) async fn unless_lapsed<T>(
    lapse: BoxFuture<'static, Problem>,
    request: impl Future<Output = Result<T, Problem>>,
) -> Result<T, Problem> {
    tokio::select! {
        biased;
        problem = lapse => Err(problem),
        result = request => result,
    }
}
