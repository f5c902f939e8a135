//! Checks the credential of a long-running response again and again, because it may expire, be revoked or lose roles.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{About, Guard, Principal};
use berth_shared::seam::Spawner;
use futures_util::future::BoxFuture;
use http::HeaderValue;
use http::header::AUTHORIZATION;
use http::request::Parts;

use super::guard;

/// Time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A credential that a port has accepted. It has no `Debug`, because it holds a secret.
#[derive(Clone)]
pub(crate) struct Credential {
    guard: Arc<Guard>,
    header: Option<HeaderValue>,
    principal: Principal,
    /// Method, path and sender of the request, for the log of refusals.
    about: [String; 3],
}

impl Credential {
    /// The credential of a request that `guard` has identified as `principal`.
    pub(crate) fn of(guard: &Arc<Guard>, parts: &Parts, principal: &Principal) -> Self {
        let About { method, path, from } = guard::about(parts);
        let (header, about) = (parts.headers.get(AUTHORIZATION).cloned(), [method, path, from].map(str::to_owned));
        Self { guard: guard.clone(), header, principal: principal.clone(), about }
    }

    /// Completes once the credential no longer stands for the same caller with the same roles.
    pub(crate) fn lapse(self, spawner: Spawner) -> BoxFuture<'static, ()> {
        let Some(header) = self.header.filter(|_| !self.guard.is_off()) else {
            // The roles of anonymous callers never change.
            return Box::pin(std::future::pending());
        };
        Box::pin(async move {
            let [method, path, from] = &self.about;
            loop {
                spawner.sleep(CHECK_INTERVAL).await;
                let found = self.guard.authenticate([header.as_bytes()], &About { method, path, from }).await;
                if found.as_ref() != Ok(&self.principal) {
                    return;
                }
            }
        })
    }
}
