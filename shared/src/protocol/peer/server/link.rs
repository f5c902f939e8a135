//! The server's half of one connection after its handshake: it admits requests, and queues their replies and the pushes. It knows
//! neither the listener nor other connections.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::task::Waker;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::{Handler, Incoming, host_of};
use crate::protocol::peer::Identity;
use crate::protocol::peer::connection::{Ended, Side, TURN_BYTES};
use crate::protocol::peer::frame::{CorrelationId, Decline, Frame, Header};
use crate::protocol::peer::outbox::Outbox;
use crate::seam::BootInstant;

/// Pushes may fill one part in this many of the write queue, and are dropped beyond it: answers go first.
const PUSH_PART: usize = 4;
/// The last part in this many of the write queue is reserved for the answers of running requests, so new ones are declined.
/// Small frames may exceed the queue by as much again.
const RESERVE_PART: usize = 8;
/// A larger answer is dropped if the write queue has no room for it. Closing the connection would fail all other requests too.
const SMALL_BYTES_MAX: usize = 16 * 1024;

/// Answers one caller. If it is dropped unsent, the caller learns that no answer will come.
pub struct Reply {
    link: Arc<Link>,
    id: CorrelationId,
    sent: bool,
}

/// Sends unsolicited messages to one connected peer. Cheap to clone.
#[derive(Clone)]
pub struct PushSender {
    link: Arc<Link>,
}

/// State that a connection shares with its replies and pushes.
pub(super) struct Link {
    state: Mutex<LinkState>,
    queued_bytes_max: usize,
    /// Maximum size of a payload that the peer reads.
    payload_bytes_max: usize,
    /// The peer's end of the connection, `host:port`.
    address: String,
}

struct LinkState {
    outbox: Outbox,
    /// Requests without an answer.
    in_flight: usize,
    /// Tokens of handlers that want to know when a caller is gone, by correlation id. Bounded by the requests in flight.
    watched: BTreeMap<u64, CancellationToken>,
    /// Set by a shutdown: no further request is started.
    draining: bool,
}

impl Reply {
    /// Sends the answer. If it is longer than the peer reads, or than the write queue has room for, the caller learns instead that
    /// no answer will come.
    pub fn send(mut self, payload: Bytes) {
        self.sent = true;
        if payload.len() <= self.link.payload_bytes_max {
            self.link.answer(self.id, &Header::reply(self.id, payload.len()), payload);
        } else {
            tracing::error!(bytes = payload.len(), "an answer exceeds the caller's limit");
            self.link.answer(self.id, &Header::abandoned(self.id), Bytes::new());
        }
    }

    /// Token that is cancelled when the caller gives up or its connection ends, for answers that take long. Must be taken
    /// before the handler returns, so that no such notice is missed.
    pub fn given_up(&self) -> CancellationToken {
        let token = CancellationToken::new();
        let mut state = self.link.state.lock();
        if state.outbox.is_closed() {
            token.cancel();
        } else {
            state.watched.insert(self.id.0, token.clone());
        }
        token
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if !self.sent {
            self.link.answer(self.id, &Header::abandoned(self.id), Bytes::new());
        }
    }
}

impl PushSender {
    /// Sends a message. False if it was dropped, because the peer is gone, is behind with reading, or does not read messages of
    /// this size.
    pub fn send(&self, payload: Bytes) -> bool {
        let waker = {
            let mut state = self.link.state.lock();
            let has_room = state.outbox.has_room(payload.len(), self.link.queued_bytes_max / PUSH_PART);
            if state.outbox.is_closed() || !has_room || payload.len() > self.link.payload_bytes_max {
                return false;
            }
            state.outbox.append(&Header::push(payload.len()), payload);
            state.outbox.take_waker()
        };
        wake(waker);
        true
    }

    /// The peer's host, without the port, which differs for each connection.
    pub fn host(&self) -> &str {
        host_of(&self.link.address)
    }

    pub fn is_closed(&self) -> bool {
        self.link.state.lock().outbox.is_closed()
    }
}

impl Link {
    pub(super) fn new(address: &str, queued_bytes_max: usize, payload_bytes_max: usize) -> Self {
        let state = LinkState { outbox: Outbox::default(), in_flight: 0, watched: BTreeMap::new(), draining: false };
        Self { state: Mutex::new(state), queued_bytes_max, payload_bytes_max, address: address.to_owned() }
    }

    pub(super) fn push_sender(self: &Arc<Self>) -> PushSender {
        PushSender { link: self.clone() }
    }

    /// Declines all further requests.
    pub(super) fn drain(&self) {
        self.state.lock().draining = true;
    }

    pub(super) fn close(&self) {
        wake(self.state.lock().outbox.close());
    }

    fn answer(&self, id: CorrelationId, header: &Header, payload: Bytes) {
        let waker = {
            let mut state = self.state.lock();
            state.in_flight -= 1;
            state.watched.remove(&id.0);
            let has_room = state.outbox.is_empty() || state.outbox.has_room(payload.len(), self.queued_bytes_max);
            if has_room || payload.len() <= SMALL_BYTES_MAX {
                state.append_bounded(header, payload, self.queued_bytes_max)
            } else {
                state.append_bounded(&Header::abandoned(id), Bytes::new(), self.queued_bytes_max)
            }
        };
        wake(waker);
    }
}

impl LinkState {
    /// Appends a frame that must not be dropped. If the queue is full, the connection is closed instead.
    #[must_use]
    fn append_bounded(&mut self, header: &Header, payload: Bytes, queued_bytes_max: usize) -> Option<Waker> {
        let bytes_max = queued_bytes_max.saturating_add(queued_bytes_max / RESERVE_PART);
        if !self.outbox.is_empty() && !self.outbox.has_room(payload.len(), bytes_max) {
            return self.outbox.close();
        }
        self.outbox.append(header, payload);
        self.outbox.take_waker()
    }
}

fn wake(waker: Option<Waker>) {
    if let Some(waker) = waker {
        waker.wake();
    }
}

/// Closes a link when its connection's task ends, in whatever way.
pub(super) struct Closing<'a>(pub(super) &'a Link);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        let (waker, watched) = {
            let mut state = self.0.state.lock();
            (state.outbox.close(), std::mem::take(&mut state.watched))
        };
        wake(waker);
        watched.into_values().for_each(|token| token.cancel());
    }
}

/// The server's half of a connection.
pub(super) struct Answering<'a> {
    pub(super) link: &'a Arc<Link>,
    pub(super) peer: Arc<Identity>,
    pub(super) handler: &'a dyn Handler,
    pub(super) in_flight_max: usize,
}

/// The fate of a request that has arrived.
enum Admission {
    Now,
    Declined,
    NextTurn,
}

impl Side for Answering<'_> {
    fn with_outbox<R>(&self, look: impl FnOnce(&mut Outbox) -> R) -> R {
        look(&mut self.link.state.lock().outbox)
    }

    fn receive(&mut self, frames: &mut Vec<Frame>, now: BootInstant) -> Result<(), Ended> {
        let (mut rest, mut turn_end) = (frames.drain(..), None);
        while let Some(frame) = rest.next() {
            match frame {
                Frame::GivenUp { id } => self.give_up(id),
                Frame::Request { id, remaining, payload } => match self.admit(id, &mut turn_end) {
                    Admission::Now => {
                        let reply = Reply { link: self.link.clone(), id, sent: false };
                        let (deadline, peer) = (now + remaining, self.peer.clone());
                        self.handler.handle(Incoming { payload, deadline, peer, reply });
                    }
                    Admission::Declined => {}
                    Admission::NextTurn => {
                        let left = [Frame::Request { id, remaining, payload }].into_iter().chain(rest).collect();
                        *frames = left;
                        return Ok(());
                    }
                },
                _ => return Err(Ended::Misplaced),
            }
        }
        Ok(())
    }

    fn earliest_deadline(&self) -> Option<BootInstant> {
        None
    }

    fn expire(&mut self, _now: BootInstant) {}

    fn is_drained(&self) -> bool {
        let state = self.link.state.lock();
        state.draining && state.in_flight == 0 && state.outbox.is_empty()
    }
}

impl Answering<'_> {
    fn give_up(&self, id: CorrelationId) {
        let token = self.link.state.lock().watched.remove(&id.0);
        if let Some(token) = token {
            token.cancel();
        }
    }

    /// Counts a request as in flight, declines it, or leaves it to the next turn. A handler may answer at once, so each request
    /// finds another write queue. The first request of a read sets `turn_end`.
    fn admit(&self, id: CorrelationId, turn_end: &mut Option<u64>) -> Admission {
        let (mut state, queued_bytes_max) = (self.link.state.lock(), self.link.queued_bytes_max);
        if state.outbox.end() >= *turn_end.get_or_insert(state.outbox.end() + TURN_BYTES) {
            return Admission::NextTurn;
        }

        let has_room = state.outbox.has_room(queued_bytes_max / RESERVE_PART, queued_bytes_max);
        if has_room && !state.draining && state.in_flight < self.in_flight_max {
            state.in_flight += 1;
            return Admission::Now;
        }

        let why = if state.draining { Decline::ShuttingDown } else { Decline::TooManyInFlight };
        // This is the connection's own task, which needs no waking.
        let _ = state.append_bounded(&Header::declined(id, why), Bytes::new(), queued_bytes_max);
        Admission::Declined
    }
}

impl fmt::Debug for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").field("id", &self.id).finish_non_exhaustive()
    }
}

impl fmt::Debug for PushSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PushSender")
    }
}
