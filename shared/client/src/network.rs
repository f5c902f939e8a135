//! Lets the simulation run a client on its own sockets and random numbers, and a gateway run one without sockets.
//! It is not a stable interface.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};

use crate::retry::Failure;
use crate::transport::{Broken, Sent, Transport};

/// Completes with an idempotency key, and with a guard that the client keeps until the command has ended.
pub type KeyTurn = BoxFuture<'static, (String, Box<dyn Send>)>;

/// Replaces a client's connections, and the source of the pauses between its attempts.
pub trait Network: Send + Sync + fmt::Debug {
    /// Sends a request with an absolute URI, and returns the whole response or the reason why there is none.
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, String>>;

    /// Like [`Self::send`], for a network that passes bodies on as they arrive.
    fn open(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<BoxBody<Bytes, String>>, String>> {
        let sent = self.send(request);
        Box::pin(async move { Ok(sent.await?.map(|body| Full::new(body).map_err(|never| match never {}).boxed())) })
    }

    /// The idempotency key for a command that has none, if it is not to be a random one. `target` names its entity, or the kind and
    /// the prefix of a new one.
    fn key_for(&self, _target: &str, _path: &str, _body: &[u8]) -> Option<KeyTurn> {
        None
    }

    fn random(&self) -> u64;
}

impl Transport for Arc<dyn Network> {
    fn send(&self, request: Request<Bytes>) -> Sent {
        let sent = self.open(request);
        Box::pin(async move {
            let response = sent.await.map_err(Failure::Lost)?;
            Ok(response.map(|body| body.map_err(Broken).boxed()))
        })
    }

    fn key_for(&self, target: &str, path: &str, body: &[u8]) -> Option<KeyTurn> {
        Network::key_for(&**self, target, path, body)
    }

    fn random(&self) -> u64 {
        Network::random(&**self)
    }
}
