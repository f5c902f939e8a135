//! Lets a handler call entities as the caller of its request. The calls are REST requests that skip only the socket, so no rule or
//! limit is repeated here.

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use axum::extract::FromRequestParts;
use berth_client::{Client, KeyTurn, Network};
use berth_gateway_core::extension::{
    self, BERTH_SESSION, Core, EarlierKey, IDEMPOTENCY_KEY, LAYER_LIFETIME, Problem, RestResponse, TRACEPARENT,
    TRACESTATE,
};
use berth_shared::auth::{self, Principal};
use berth_shared::net::http_port::Connection;
use berth_shared::protocol::idempotency_key;
use berth_shared::seam::BootInstant;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use parking_lot::Mutex;

use super::writes::{self, Sent, Writes};
use super::{Refusal, User};

/// Begins the paths of all commands, creations and deletions.
const ENTITIES: &str = "/v1/entities/";
/// The headers of a request that its calls repeat.
const PASSED_ON: [HeaderName; 3] = [AUTHORIZATION, TRACEPARENT, TRACESTATE];

/// An extractor for handlers: the caller of the request, as a [`Client`] that works inside this gateway. The caller is the [`User`]
/// that a layer has named, or else the owner of the request's credential. Without either, the request gets 401, unless the gateway
/// lets anonymous callers in.
///
/// Each call passes the access rules and limits once, like a request of that caller from outside. The gateway repeats it during a
/// failover, but a refusal such as 429 is returned at once. Reads see the earlier writes of the request, and those of its header
/// `Berth-Session`, which the response renews.
///
/// A command without a key of its own gets one that follows from the request's `Idempotency-Key` and from its position among the
/// request's commands to the same entity, which run one at a time. So a repeated request applies it only once, and gets `key-reused`
/// if it has another command in that position, or writes to another entity instead.
///
/// The caller of a `User` works for five minutes, because only a new request passes the layers.
#[derive(Clone, Debug)]
pub struct Caller {
    client: Client,
    principal: Arc<str>,
}

/// Links a request to its gateway. It is among the extensions of every request that layers and routes see.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) core: Core,
    /// False if any web page may have made the user's browser send the request.
    pub(super) takes_user: bool,
    /// The header `Authorization` before any layer has run.
    pub(super) sent_authorization: Option<HeaderValue>,
    /// The client of the newest [`Caller`], for its session.
    pub(super) client: Arc<Mutex<Option<Client>>>,
    pub(super) writes: Arc<Mutex<Writes>>,
}

/// Hands the requests of one caller to the REST API.
struct InProcess {
    core: Core,
    user: Option<Principal>,
    headers: HeaderMap,
    connection: Option<Connection>,
    writes: Arc<Mutex<Writes>>,
    began: BootInstant,
}

impl Caller {
    /// The caller as kinds see it, such as `user:alice`, `jwt:alice` or `key:shop`. It is empty for an anonymous caller.
    pub fn principal(&self) -> &str {
        &self.principal
    }

    /// The name in the principal, such as `alice`. It is the id of the entities that the access rule `Who::Id` gives to the caller.
    pub fn name(&self) -> &str {
        self.principal.split_once(':').map_or("", |(_, name)| name)
    }

    async fn of(parts: &Parts) -> Result<Self, Refusal> {
        let outside = || Refusal::mistake(&"a Caller exists only in the routes and layers of a gateway's Additions");
        let link = parts.extensions.get::<Link>().ok_or_else(outside)?;
        let user = link.user(parts);
        let principal = match &user {
            Some(user) => user.name.clone(),
            None => match link.core.authenticate(parts).await {
                Ok(principal) => principal.name,
                Err(problem) => return Err(link.refuse(problem, parts)),
            },
        };

        let key = extension::idempotency_key(&parts.headers).map_err(|problem| link.refusal(problem, parts))?;
        link.writes.lock().adopt(key);

        let (core, connection) = (link.core.clone(), parts.extensions.get::<Connection>().cloned());
        let (writes, began) = (link.writes.clone(), core.seams().clock.now());
        let network = Arc::new(InProcess { core, user, headers: passed_on(&parts.headers), connection, writes, began });
        let mut client = Client::builder("http://localhost").attempts_max(1).unqueued().build_on(network)?;
        let given = || Some(parts.headers.get(BERTH_SESSION)?.to_str().ok()?.to_owned());
        if let Some(token) = link.session_token().or_else(given) {
            client = client.session_from(&token)?;
        }
        *link.client.lock() = Some(client.clone());
        Ok(Self { client, principal })
    }
}

impl Deref for Caller {
    type Target = Client;

    fn deref(&self) -> &Client {
        &self.client
    }
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Refusal;

    fn from_request_parts(parts: &mut Parts, _: &S) -> impl Future<Output = Result<Self, Refusal>> + Send {
        Self::of(parts)
    }
}

impl Link {
    /// The user whom a layer has named.
    pub(super) fn user(&self, parts: &Parts) -> Option<Principal> {
        parts.extensions.get::<User>().filter(|_| self.takes_user).map(|user| user.0.clone())
    }

    /// What the request's calls have seen.
    pub(super) fn session_token(&self) -> Option<String> {
        self.client.lock().as_ref()?.session_token()
    }

    /// Refuses a request whose caller is unknown. That costs the quota of anonymous callers, as it does in the REST API.
    pub(super) fn refuse(&self, problem: Problem, parts: &Parts) -> Refusal {
        self.refusal(self.core.charge_anonymous().err().unwrap_or(problem), parts)
    }

    pub(super) fn refusal(&self, problem: Problem, parts: &Parts) -> Refusal {
        let trace_id = self.core.seams().random.next_u128();
        problem.log(trace_id);
        if self.writes.lock().may_have_applied() {
            // A layer has sent commands before.
            return Refusal::without_outcome(&problem);
        }
        Refusal::new(problem, parts.uri.path(), trace_id)
    }
}

fn passed_on(headers: &HeaderMap) -> HeaderMap {
    let mut copied = HeaderMap::new();
    for (name, value) in headers.iter().filter(|(name, _)| PASSED_ON.contains(name)) {
        copied.append(name, value.clone());
    }
    copied
}

/// Without the credential.
impl fmt::Debug for InProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InProcess").finish_non_exhaustive()
    }
}

impl Network for InProcess {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, String>> {
        let opened = self.open(request);
        Box::pin(async move {
            let (parts, body) = opened.await?.into_parts();
            Ok(Response::from_parts(parts, body.collect().await?.to_bytes()))
        })
    }

    fn open(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<RestResponse, String>> {
        let (mut parts, body) = request.into_parts();
        parts.headers.extend(self.headers.clone());
        parts.headers.insert(HOST, HeaderValue::from_static("localhost"));
        if let Some(connection) = &self.connection {
            parts.extensions.insert(connection.clone());
        }
        if let Some(user) = &self.user {
            if self.core.seams().clock.now().since(self.began) >= LAYER_LIFETIME {
                let expired =
                    extension::problem_response(Problem::of_guard(auth::Refusal::Missing), parts.uri.path(), 0);
                return Box::pin(async move { Ok(expired) });
            }
            self.core.sign(&mut parts, user.clone());
        }

        let is_write = parts.method != Method::GET && parts.uri.path().starts_with(ENTITIES);
        let key = idempotency_key::read(
            parts.headers.get(IDEMPOTENCY_KEY).and_then(|key| key.to_str().ok()).unwrap_or_default(),
        );
        let sent = is_write.then(|| self.writes.lock().note_sent(&key));
        if let Some(earlier) = sent.as_ref().and_then(Sent::earlier_key) {
            parts.extensions.insert(EarlierKey(earlier));
            if let Some(targets) = self.writes.lock().targets() {
                parts.extensions.insert(targets);
            }
        }

        let (answered, writes) = (self.core.answer(Request::from_parts(parts, body)), self.writes.clone());
        Box::pin(async move {
            let response = answered.await;
            if let Some(sent) = sent {
                writes.lock().note_answer(sent, &response);
            }
            Ok(response)
        })
    }

    fn key_for(&self, target: &str, path: &str, body: &[u8]) -> Option<KeyTurn> {
        let (turn, content) = (self.writes.lock().turn(target), writes::content(path, body));
        let (target, writes, random) = (target.to_owned(), self.writes.clone(), self.core.seams().random.next_u128());
        Some(Box::pin(async move {
            let guard: Box<dyn Send> = Box::new(turn.lock_owned().await);
            let make =
                || HeaderValue::try_from(format!("{random:032x}")).expect("hexadecimal digits are a valid value");
            let key = writes.lock().next_key(target, content, make);
            (key, guard)
        }))
    }

    fn random(&self) -> u64 {
        self.core.seams().random.next_u64()
    }
}
