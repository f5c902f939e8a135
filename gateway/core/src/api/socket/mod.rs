//! `GET /v1/socket`: one WebSocket for a client's requests, watches and presence. The manual's `reference/socket.md` has the
//! protocol. The gateway remembers nothing of a socket once it is closed.
//!
//! One task runs a `session`. It takes each `message` from the `wire`, and passes it on:
//! - A request is a REST request in an `envelope`, with the credential of the `caller`. `requests` has [`Api::answer`] serve it, and
//!   keeps the commands of each entity or family in order with `queues`.
//! - A watch becomes one of the `subscriptions`, which are read only while the client keeps up. `flights` says which of their
//!   messages must wait for the answer to a command. If the client has chosen `frames`, those carry most watches instead, and
//!   `patches` may shorten the results of both. A watch that has left the frames `returns` to them.
//! - One of the `joins` is a subscription too, and also takes the client's presence and broadcasts.

mod caller;
mod envelope;
mod flights;
mod frames;
#[cfg(any(test, fuzzing))]
pub(super) mod fuzz;
mod joins;
mod message;
mod pace;
mod patches;
mod queues;
mod requests;
mod returns;
mod session;
mod subscriptions;
mod ticket;
mod watches;
mod wire;

use std::sync::Arc;

use berth_shared::net::http_port;
use berth_shared::net::http_port::origin::Origins;
use berth_shared::problem::Code;
use berth_shared::seam::network::Stream;
use futures_util::FutureExt;
use http::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL};
use http::request::Parts;
use http::{Request, Response};
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;

pub(super) use self::ticket::Ticket;

use self::caller::Opening;
use super::{Api, Body, query_string};
use crate::nodes::Nodes;
use crate::operations::body::RequestBody;
use crate::operations::guard;
use crate::operations::problem::Problem;

pub(crate) const PATH: &str = "/v1/socket";
const PROTOCOL: &str = "berth.1";

impl<N: Nodes> Api<N> {
    /// Like [`Self::answer`], for a request that may become a socket. That outlives its request, and so needs a share of `self`.
    pub(crate) async fn answer_upgrade(self: &Arc<Self>, mut request: Request<impl RequestBody>) -> Response<Body> {
        request.extensions_mut().insert(self.clone());
        self.answer(request).await
    }

    /// Accepts the handshake (RFC 6455, 4.2). The session begins once the response is sent.
    pub(super) fn upgrade(&self, parts: &Parts) -> Result<Response<Body>, Problem> {
        if self.origins.is_foreign(parts) {
            self.operations.guard.note_foreign_page(&guard::about(parts));
            return Err(Problem::cross_origin().with_hint("a proxy must pass on the Host header, with its port"));
        }
        query_string::none(parts.uri.query())?;
        let mut response = create_response_with_body(&Request::from_parts(parts.clone(), ()), Body::default)
            .map_err(|error| not_upgradable(&error.to_string()))?;
        let lines = parts.headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|line| line.to_str().ok());
        if !lines.flat_map(|line| line.split(',')).any(|offered| offered.trim() == PROTOCOL) {
            return Err(Problem::invalid(format!("a socket must offer the subprotocol {PROTOCOL}")));
        }
        if self.operations.limits.streams.is_ending() {
            return Err(Problem::new(Code::Unavailable, "this gateway is shutting down; try again"));
        }
        let api = parts.extensions.get::<Arc<Self>>().cloned().ok_or_else(|| not_upgradable("not on this port"))?;
        let opening = Opening::of(parts, !Origins::new(&[]).is_foreign(parts), self.operations.seams.spawner);
        if !http_port::take_over(parts, Box::new(move |stream: Stream| session::serve(api, opening, stream).boxed())) {
            return Err(not_upgradable("the connection is not HTTP/1.1"));
        }
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
        Ok(response)
    }
}

fn not_upgradable(why: &str) -> Problem {
    Problem::invalid(format!(
        "this path takes only a WebSocket handshake over HTTP/1.1, and a proxy must pass on Upgrade and Connection ({why})"
    ))
}
