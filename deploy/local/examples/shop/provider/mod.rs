//! Stands in for three services on one local port: an identity provider, a payment service and a mail service. It asks for no
//! password and keeps everything in memory, so it is only for trying the shop out.

mod identity;
mod payments;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use berth_shared::net::http_port;
use berth_shared::seam::Seams;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use parking_lot::Mutex;
use serde_json::{Value, json};

use identity::Identity;
use payments::Payments;

const BODY_BYTES_MAX: usize = 64 * 1024;
/// The mailbox forgets older messages.
const MESSAGES_MAX: usize = 10_000;

/// A status and a JSON body.
type Reply = (u16, Value);

struct Provider {
    identity: Identity,
    payments: Payments,
    /// Each message has its idempotency key.
    mailbox: VecDeque<(String, Value)>,
}

/// Serves until the handle is dropped.
pub(crate) async fn start(address: &str, seams: &Seams) -> std::io::Result<http_port::Handle> {
    let listener = seams.network.listen(address).await?;
    let identity = Identity::new(format!("http://{}/id", listener.local_address()?), seams);
    let provider = Arc::new(Mutex::new(Provider { identity, payments: Payments::default(), mailbox: VecDeque::new() }));
    let timeout = Duration::from_secs(60);
    let config = http_port::Config {
        connections_max: 256,
        header_timeout: timeout,
        stall_timeout: timeout,
        drain_timeout: timeout,
        tls: None,
    };
    http_port::serve(listener, config, seams, AtomicI64::default(), move |request| answer(provider.clone(), request))
}

async fn answer(provider: Arc<Mutex<Provider>>, request: Request<Incoming>) -> Response<Full<Bytes>> {
    let (head, body) = request.into_parts();
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await.ok();
    let body = body.and_then(|body| serde_json::from_slice(&body.to_bytes()).ok()).unwrap_or(Value::Null);
    let key = head.headers.get("idempotency-key").and_then(|key| key.to_str().ok());
    let (status, body) = provider.lock().route(head.method.as_str(), head.uri.path(), key, body);
    let response = Response::builder().status(status).header("content-type", "application/json");
    response.body(Full::from(format!("{body}\n"))).expect("the status and the header are valid")
}

impl Provider {
    fn route(&mut self, method: &str, path: &str, key: Option<&str>, body: Value) -> Reply {
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        match (method, segments.as_slice(), key) {
            ("GET", ["id", ".well-known", "openid-configuration"], _) => self.identity.describe(),
            ("GET", ["id", "keys"], _) => self.identity.keys(),
            ("POST", ["id", "sign-in", user], _) => self.identity.sign_in(user, body["resource"].as_str()),
            ("POST", ["payments", "charges"], Some(key)) => self.payments.charge(key, &body),
            ("GET", ["payments", "charges", order], _) => self.payments.inquire(order),
            ("POST", ["payments", "refunds"], Some(_)) => self.payments.refund(&body),
            ("GET", ["payments", "ledger"], _) => self.payments.ledger(),
            ("POST", ["mail", "messages"], Some(key)) => self.deliver(key, body),
            ("GET", ["mail", "messages", to], _) => {
                (200, self.mailbox.iter().map(|(_, message)| message).filter(|m| m["to"] == *to).cloned().collect())
            }
            ("POST", ["payments" | "mail", _], None) => error(400, "send the header Idempotency-Key"),
            _ => error(404, "there is no such route; the shop's README lists them"),
        }
    }

    fn deliver(&mut self, key: &str, message: Value) -> Reply {
        if !message["to"].is_string() {
            return error(400, "send JSON with to, subject and text");
        }
        if self.mailbox.iter().all(|(known, _)| known != key) {
            self.mailbox.drain(..self.mailbox.len().saturating_sub(MESSAGES_MAX - 1));
            self.mailbox.push_back((key.to_owned(), message));
        }
        (200, json!({}))
    }
}

fn error(status: u16, text: &str) -> Reply {
    (status, json!({ "error": text }))
}
