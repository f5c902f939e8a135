//! Live history: an entity's events as an event stream, starting after the client's version. It is built on long polls, each
//! routed anew, so it survives failovers and hand-offs, and nodes keep no state between polls. Live queries and the
//! feed send their event streams with the same code.

mod format;
mod pump;

use std::time::Duration;

use berth_shared::auth::{Principal, STREAM_TOKEN_LIFE};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::header::{self as names, HeaderValue};
use http::request::Parts;
use http::{HeaderName, Method, Response};

pub(super) use self::format::{message, problem_message};
pub(super) use self::pump::Pieces;

use self::format::Format;
use self::pump::Pump;
use super::accept;
use super::answer;
use super::header;
use super::outgoing::Body;
use super::prefer::Preferences;
use super::{Api, query};
use crate::forward::Page;
use crate::nodes::Nodes;
use crate::operations::HistoryRequest;
use crate::operations::credential::Credential;
use crate::operations::header::{BERTH_LAG, BERTH_SESSION};
use crate::operations::problem::Problem;
use crate::operations::replica::Lag;
use crate::operations::streams::StreamPermit;
use berth_shared::http_port::Connection;

/// Minimum delay before a client reconnects, and the random part on top of it, so that not all of them return at once.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_SPREAD: Duration = Duration::from_millis(2000);
/// Turns off nginx's buffering of the response.
const X_ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

impl<N: Nodes> Api<N> {
    /// Responds once the first page is read, so that the request can still be refused. Later events are streamed.
    pub(super) async fn live(
        &self,
        key: &EntityKey,
        parts: &Parts,
        shows_principals: bool,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let (page, last_event_id) = query::history(parts.uri.query())?;
        let preferences = Preferences::of(&parts.headers);
        let session = header::session(&parts.headers)?;
        let after = header::last_event_id(&parts.headers)?.or(last_event_id).unwrap_or(page.after);
        let permit = self.operations.enter_stream()?;
        let format = Format::new(key, &self.cloud_events);
        let page = Page { after, ..page };
        let time = preferences.deadline();
        let request = HistoryRequest { key, page, shows_principals, session: &session, time, traceparent };
        let begun = self.operations.begin_live(request, |after, events| format.messages(after, events)).await?;
        let rest = stream::unfold((begun.polls, format), |(mut polls, format)| async move {
            let (last, messages) = polls.next(|after, events| format.messages(after, events)).await.ok()?;
            polls.page.after = last;
            Some((messages, (polls, format)))
        });
        let body = self.event_stream(parts, permit, &begun.events.unwrap_or_default(), rest.boxed());
        Ok(response(body, begun.session, begun.lag))
    }

    /// Starts the body of an event stream with the messages `first`, and continues it with `rest` in the background.
    pub(super) fn event_stream(&self, parts: &Parts, permit: StreamPermit, first: &[u8], rest: Pieces) -> Body {
        self.event_stream_within(self.operations.life(), parts, permit, first, rest)
    }

    /// Likewise, and ends the stream after `life`.
    pub(super) fn event_stream_within(
        &self,
        life: Option<Duration>,
        parts: &Parts,
        permit: StreamPermit,
        first: &[u8],
        rest: Pieces,
    ) -> Body {
        let retry = format::retry(self.retry_after());
        let begin = [format::PING, &retry, first].concat();
        let (sender, body) = Body::live();
        // A request through the console also has a credential of the admin port.
        let rest = match parts.extensions.get::<Credential>() {
            Some(credential) => rest.take_until(credential.clone().lapse(self.operations.seams.spawner)).boxed(),
            None => rest,
        };
        if parts.method != Method::HEAD {
            let pump = Pump {
                path: parts.uri.path().to_owned(),
                farewell: retry,
                sender,
                permit,
                life,
                connection: parts
                    .extensions
                    .get::<Connection>()
                    .filter(|_| parts.version < http::Version::HTTP_2)
                    .cloned(),
                seams: self.operations.seams.clone(),
                metrics: self.operations.metrics.clone(),
            };
            self.operations.seams.spawner.spawn(pump.run(Bytes::from(begin), rest));
        }
        body
    }

    /// Makes a short-lived token for this history, for clients that cannot send headers.
    pub(super) fn stream_token(
        &self,
        key: &EntityKey,
        parts: &Parts,
        principal: &Principal,
    ) -> Result<Response<Body>, Problem> {
        query::none(parts.uri.query())?;
        accept::check_json(&parts.headers)?;
        let token = self.operations.guard.issue_stream_token(principal, key).ok_or_else(|| {
            Problem::new(
                Code::NotFound,
                "stream tokens are not configured; set the same stream_secret or peer.secret on all gateways",
            )
        })?;
        let json = format!("{{\"accessToken\":\"{token}\",\"expiresIn\":{}}}", STREAM_TOKEN_LIFE.as_secs());
        let mut response = answer::json_response(json.into());
        response.headers_mut().insert(names::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        Ok(response)
    }

    /// Converts a temporary refusal to a stream that ends at once and says when to reconnect. A browser's `EventSource` heeds
    /// that, and never reconnects after any other status (HTML standard, 9.2.3).
    pub(super) fn put_off(&self, refusal: &Response<Body>, pause: Duration) -> Response<Body> {
        let mut response = response(Body::new(format::retry(pause + self.retry_after())), None, None);
        for name in [names::RETRY_AFTER, BERTH_SESSION, BERTH_LAG] {
            if let Some(value) = refusal.headers().get(&name) {
                response.headers_mut().insert(name, value.clone());
            }
        }
        response
    }

    fn retry_after(&self) -> Duration {
        let spread = RETRY_SPREAD.as_millis() as u64;
        RETRY_MIN + Duration::from_millis(self.operations.seams.random.next_u64() % (spread + 1))
    }
}

/// The response that carries an event stream.
pub(super) fn response(body: Body, session: Option<HeaderValue>, lag: Option<Lag>) -> Response<Body> {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(names::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    headers.insert(names::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    headers.insert(X_ACCEL_BUFFERING, HeaderValue::from_static("no"));
    if let Some(session) = session {
        headers.insert(BERTH_SESSION, session);
    }
    answer::with_lag(response, lag)
}
