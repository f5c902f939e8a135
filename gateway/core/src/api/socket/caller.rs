//! The caller of a socket: checks the tokens of its `auth` messages, and gives its requests the latest one.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use berth_shared::auth::Principal;
use berth_shared::net::http_port::Connection;
use berth_shared::seam::Spawner;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, select};
use http::header::{AUTHORIZATION, COOKIE, HOST, HeaderMap, HeaderValue, ORIGIN};
use http::request::Parts;
use http::{Request, Uri};
use serde::Deserialize;

use super::{PATH, message};
use crate::api::Identity;
use crate::extension::Layers;
use crate::nodes::Nodes;
use crate::operations::credential::{Credential, end_of_session};
use crate::operations::problem::Problem;
use crate::operations::{Operations, guard};

/// What a socket keeps of its handshake.
#[derive(Debug)]
pub(super) struct Opening {
    connection: Option<Connection>,
    host: Option<HeaderValue>,
    /// Counts while the client names no token. A proxy may add it to all requests of a page.
    authorization: Option<HeaderValue>,
    /// Likewise, the user whom a layer of the program has named.
    user: Option<Principal>,
    /// Set if either of those may stand for a cookie, which only a new handshake can check. No message prolongs it.
    session_end: Option<Shared<BoxFuture<'static, Problem>>>,
    /// True if a program's layers may name the callers of this port.
    has_layers: bool,
}

/// An authenticated caller. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) principal: Principal,
    opening: Arc<Opening>,
    /// Marked as sensitive, so `Debug` omits it.
    authorization: Option<HeaderValue>,
    /// True for the user of the handshake, who has no credential.
    is_of_layer: bool,
    /// False while the credential is that of the handshake.
    has_token: bool,
}

impl Opening {
    /// Browsers send a site's cookies with the handshake of any page. So a header that a proxy may have made from them counts only
    /// if the page `is_own`, as it does for other requests.
    pub(super) fn of(parts: &Parts, is_own: bool, spawner: Spawner) -> Self {
        // Copies, because the values share the buffer of the connection.
        let copy = |name| HeaderValue::from_bytes(parts.headers.get(name)?.as_bytes()).ok();
        let authorization = copy(AUTHORIZATION).filter(|_| is_own).map(sensitive);
        let user = match parts.extensions.get::<Identity>() {
            Some(Identity::User(user)) => Some(user.clone()),
            Some(Identity::ViewAs(_)) | None => None,
        };

        // A page cannot give a handshake the header `Authorization`, so a proxy has added it.
        let is_of_page = parts.headers.contains_key(COOKIE) || parts.headers.contains_key(ORIGIN);
        let is_vouched_for = parts.extensions.get::<Credential>().is_some();
        let is_session = user.is_some() || (authorization.is_some() && (is_of_page || is_vouched_for));
        Self {
            connection: parts.extensions.get::<Connection>().cloned(),
            host: copy(HOST),
            authorization,
            user,
            session_end: is_session.then(|| end_of_session(spawner).shared()),
            has_layers: parts.extensions.get::<Layers>().is_some(),
        }
    }
}

impl Caller {
    /// Checks a token. Like a request, that counts towards the rate limit.
    pub(super) async fn authenticate<N: Nodes>(
        operations: Arc<Operations<N>>,
        opening: Arc<Opening>,
        token: Option<String>,
    ) -> Result<Self, Problem> {
        // The first poll starts the session's timer, so it is made also for a token.
        let (has_token, ended) = (token.is_some(), opening.session_end.clone().and_then(FutureExt::now_or_never));
        if let Some(problem) = ended.filter(|_| !has_token) {
            return Err(problem);
        }

        let user = opening.user.clone().filter(|_| !has_token);
        let authorization = match token {
            // The guard refuses an empty credential as malformed.
            Some(token) => {
                let token = token.strip_prefix("Bearer ").unwrap_or(&token);
                Some(
                    HeaderValue::try_from(format!("Bearer {token}").into_bytes())
                        .unwrap_or(HeaderValue::from_static("Bearer")),
                )
            }
            None => opening.authorization.clone(),
        };
        let (authorization, is_of_layer) = (authorization.map(sensitive), user.is_some());
        let caller = Self { principal: Principal::nobody(), opening, authorization, is_of_layer, has_token };
        let principal = match user {
            Some(user) => Ok(user),
            None => guard::authenticate(&operations.guard, &caller.parts(HeaderMap::new())).await,
        };
        let principal = operations.spend(principal, operations.seams.clock.now()).0?;
        Ok(Self { principal, ..caller })
    }

    pub(super) fn opening(&self) -> Arc<Opening> {
        self.opening.clone()
    }

    /// Makes a request one of this caller.
    pub(super) fn sign<B>(&self, request: &mut Request<B>) {
        let headers = request.headers_mut();
        headers.insert(HOST, self.opening.host.clone().unwrap_or(HeaderValue::from_static("")));
        headers.extend(self.authorization.clone().map(|value| (AUTHORIZATION, value)));
        if let Some(connection) = &self.opening.connection {
            request.extensions_mut().insert(connection.clone());
        }
        if self.is_of_layer {
            request.extensions_mut().insert(Identity::User(self.principal.clone()));
        }
    }

    /// Stands for the request of a message that is none, such as a watch.
    pub(super) fn parts(&self, headers: HeaderMap) -> Parts {
        let mut request = Request::new(());
        (*request.uri_mut(), *request.headers_mut()) = (Uri::from_static(PATH), headers);
        self.sign(&mut request);
        request.into_parts().0
    }

    /// Completes with the reason once the token or the session no longer holds.
    pub(super) fn lapse<N>(&self, operations: &Operations<N>) -> BoxFuture<'static, Problem> {
        let credential = Credential::of(&operations.guard, &self.parts(HeaderMap::new()), &self.principal);
        let lapse = credential.lapse(operations.seams.spawner);
        match self.opening.session_end.clone().filter(|_| !self.has_token) {
            Some(end) => select(end, lapse).map(|first| first.factor_first().0).boxed(),
            None => lapse,
        }
    }

    /// The answer to `auth`.
    pub(super) fn greeting<N: Nodes>(&self, operations: &Operations<N>) -> Bytes {
        let now_seconds = operations.seams.clock.wall_micros() / 1_000_000;
        let expires_in = self.expiry().map(|expiry| expiry.saturating_sub(now_seconds));
        let reads_cookies = self.opening.has_layers && !self.has_token;
        message::user(&self.principal.name, expires_in, operations.forward.nodes().key_lifetime(), reads_cookies)
    }

    /// The claim `exp` of a JWT that the guard has verified, in seconds since 1970.
    fn expiry(&self) -> Option<u64> {
        #[derive(Deserialize)]
        struct Claims {
            exp: serde_json::Number,
        }
        let header = self.authorization.as_ref().filter(|_| self.principal.name.starts_with("jwt:"))?;
        let claims = URL_SAFE_NO_PAD.decode(header.as_bytes().split(|byte| *byte == b'.').nth(1)?).ok()?;
        let Claims { exp } = serde_json::from_slice(&claims).ok()?;
        exp.as_u64().or_else(|| Some(std::time::Duration::try_from_secs_f64(exp.as_f64()?).ok()?.as_secs()))
    }
}

fn sensitive(mut value: HeaderValue) -> HeaderValue {
    value.set_sensitive(true);
    value
}
