//! Answers the requests of incoming webhooks. A request whose signature is valid joins a bounded queue, and succeeds only once the flow
//! has finished its record. Nothing is stored here: the sender's retry is what makes a webhook durable.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_shared::net::http_port;
use bytes::Bytes;
use http::header::{ALLOW, AUTHORIZATION, CONNECTION, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::{Body, Incoming};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::rotating::Rotating;
use super::sender::{Fault, Sender};
use super::signature::Keys;
use crate::driver::{Incidents, Record};

/// Limit on requests that the flow has not taken yet.
const QUEUE_MAX: usize = 256;
const BODY_BYTES_MAX: usize = 1 << 20;
/// Limit on all bodies, from their first byte until the flow is done with them.
const BODIES_BYTES_MAX: usize = 16 << 20;
const BODY_TIME_MAX: Duration = Duration::from_secs(10);
/// Below the 15 to 30 seconds after which senders give up.
const EFFECT_TIME_MAX: Duration = Duration::from_secs(10);

pub(super) struct Port {
    keys: Rotating<Keys>,
    sender: Sender,
    incidents: Incidents,
    queue: mpsc::Sender<Arrival>,
    memory: Arc<Semaphore>,
}

/// A verified request in the queue.
pub(super) struct Arrival {
    record: Record,
    receipt: Receipt,
    /// Set by whoever comes first: the flow that takes the record, or the request that gives up.
    is_claimed: Arc<AtomicBool>,
}

/// The means to answer a request. Dropping it tells the sender to try again.
pub(super) struct Receipt {
    done: oneshot::Sender<()>,
    _memory: OwnedSemaphorePermit,
}

struct Refusal(StatusCode, String);

impl Arrival {
    /// Returns `None` if the request has been answered with 429, so that it must have no effect.
    pub(super) fn take(self) -> Option<(Record, Receipt)> {
        (!self.is_claimed.swap(true, Ordering::Relaxed)).then_some((self.record, self.receipt))
    }
}

impl Receipt {
    pub(super) fn confirm(self) {
        // The sender may have gone. Its retry has the same id.
        let _ = self.done.send(());
    }
}

impl Port {
    pub(super) fn new(keys: Rotating<Keys>, sender: Sender, incidents: Incidents) -> (Self, mpsc::Receiver<Arrival>) {
        let (queue, arrivals) = mpsc::channel(QUEUE_MAX);
        (Self { keys, sender, incidents, queue, memory: Arc::new(Semaphore::new(BODIES_BYTES_MAX)) }, arrivals)
    }

    pub(super) async fn answer(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let is_ambiguous = http_port::is_ambiguous(&head);
        let result = match is_ambiguous {
            true => Err(Refusal::new(StatusCode::BAD_REQUEST, http_port::AMBIGUOUS)),
            false => self.accept(&head, body).await,
        };
        let Err(Refusal(status, cause)) = result else {
            let mut response = Response::default();
            *response.status_mut() = StatusCode::NO_CONTENT;
            return response;
        };
        let is_challenge = status == StatusCode::UNAUTHORIZED && matches!(self.sender, Sender::Basic(_));
        // Load balancers probe the port with GET, and Twilio sends its password only after a challenge.
        let is_routine = matches!(head.method, Method::GET | Method::HEAD)
            || (is_challenge && !head.headers.contains_key(AUTHORIZATION));
        if !is_routine {
            self.incidents.refused(&format!("{status}: {cause}"));
        }
        let mut response = Response::new(Full::from(cause + "\n"));
        *response.status_mut() = status;
        let mut set = |name, value| response.headers_mut().insert(name, HeaderValue::from_static(value));
        set(CONTENT_TYPE, "text/plain; charset=utf-8");
        match status {
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => set(RETRY_AFTER, "1"),
            StatusCode::METHOD_NOT_ALLOWED => set(ALLOW, "POST"),
            _ if is_challenge => set(WWW_AUTHENTICATE, "Basic realm=\"webhooks\""),
            _ if is_ambiguous => set(CONNECTION, "close"),
            _ => None,
        };
        response
    }

    async fn accept(&self, head: &http::request::Parts, body: Incoming) -> Result<(), Refusal> {
        if head.method != Method::POST {
            return Err(Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "webhooks are sent with POST"));
        }
        let keys =
            self.keys.get().map_err(|_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "the keys cannot be read"))?;
        let admitted = self.sender.admit(&keys, head, jiff::Timestamp::now().as_second())?;
        let slow = |_| Refusal::new(StatusCode::REQUEST_TIMEOUT, "the body has not arrived in time");
        let (body, memory) = timeout(BODY_TIME_MAX, self.read(body)).await.map_err(slow)??;
        let (id, value) = admitted.record(&keys, head, &body)?;
        drop(body);
        // Webhooks have no order, so each is its own key.
        let mut record = Record::new(value, &id, format!("webhook {id}"));
        record.set_trace(|name| head.headers.get(name)?.to_str().ok());
        self.hand_over(record, memory).await
    }

    pub(super) fn check_keys(&self) -> Result<(), crate::driver::Invalid> {
        self.keys.get().map(drop)
    }

    /// Memory is charged as it arrives, so that announcing long bodies reserves none.
    async fn read(&self, mut body: Incoming) -> Result<(Vec<u8>, OwnedSemaphorePermit), Refusal> {
        let too_long = || Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "the body is longer than 1 MiB");
        let charge =
            |bytes: usize| self.memory.clone().try_acquire_many_owned(bytes as u32).map_err(|_| Refusal::busy());
        if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(too_long());
        }
        let (mut content, mut memory) = (Vec::new(), charge(0)?);
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|_| Refusal::new(StatusCode::BAD_REQUEST, "the body is incomplete"))?;
            let Some(data) = frame.data_ref() else { continue };
            if content.len() + data.len() > BODY_BYTES_MAX {
                return Err(too_long());
            }
            memory.merge(charge(data.len())?);
            content.extend_from_slice(data);
        }
        Ok((content, memory))
    }

    async fn hand_over(&self, record: Record, memory: OwnedSemaphorePermit) -> Result<(), Refusal> {
        let ((done, is_done), is_claimed) = (oneshot::channel(), Arc::new(AtomicBool::new(false)));
        let arrival = Arrival { record, receipt: Receipt { done, _memory: memory }, is_claimed: is_claimed.clone() };
        self.queue.try_send(arrival).map_err(|_| Refusal::busy())?;
        match timeout(EFFECT_TIME_MAX, is_done).await {
            Ok(Ok(())) => Ok(()),
            _ if !is_claimed.swap(true, Ordering::Relaxed) => Err(Refusal::busy()),
            _ => Err(Refusal::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "the webhook may or may not have taken effect; send it again with the same id",
            )),
        }
    }
}

impl From<Fault> for Refusal {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Unauthorized(cause) => Self(StatusCode::UNAUTHORIZED, cause),
            Fault::Malformed(cause) => Self(StatusCode::BAD_REQUEST, cause),
        }
    }
}

impl Refusal {
    fn new(status: StatusCode, cause: &str) -> Self {
        Self(status, cause.to_owned())
    }

    fn busy() -> Self {
        Self::new(
            StatusCode::TOO_MANY_REQUESTS,
            "the flow is behind, and has not taken this webhook; send it again later",
        )
    }
}
