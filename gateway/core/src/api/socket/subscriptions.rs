//! The streams of a socket: its watches and joins. Each is read one message at a time, and only while the client has room, so
//! nothing queues up for a slow one. A message that must wait for a command's answer is held here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll};

use berth_shared::key::EntityKey;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::{AbortHandle, BoxFuture, abortable};
use futures_util::stream::{BoxStream, FuturesUnordered};

use super::flights::Flights;
use super::message::Id;
use super::patches::Patches;
use super::wire::Wire;
use crate::operations::query::Refresh;

/// With this much held, no stream is read. Many watches may have the same large state.
const HELD_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Whole messages, each with its id.
pub(super) type Messages = BoxStream<'static, Bytes>;

#[derive(Default)]
pub(super) struct Subscriptions {
    open: BTreeMap<Id, Subscription>,
    /// Has only ids of `open`.
    held: BTreeMap<Id, Held>,
    /// Streams take turns, so a busy one cannot starve the others. A read of a cancelled one yields `None`.
    reads: FuturesUnordered<BoxFuture<'static, Option<Read>>>,
    /// Also knows the results that frames have sent.
    pub(super) patches: Patches,
}

/// What a stream tells about, as far as commands are concerned.
#[derive(Debug)]
pub(super) enum Subject {
    Entity(EntityKey),
    Query(Arc<Refresh>),
    /// Its messages never wait for a command.
    Other,
}

struct Subscription {
    subject: Subject,
    /// Ends the present read.
    abort: AbortHandle,
}

struct Held {
    message: Bytes,
    /// The latest flight whose effect the message may have.
    latest: u64,
    /// The stream, unless it is read for a fresher result.
    rest: Option<Messages>,
}

type Read = (Id, Option<Bytes>, Messages);

impl Subscriptions {
    pub(super) fn contains(&self, id: Id) -> bool {
        self.open.contains_key(&id)
    }

    /// Adds a stream, in place of any other with this id. It is forgotten when it ends.
    pub(super) fn insert(&mut self, id: Id, subject: Subject, messages: Messages) {
        self.remove(id);
        self.open.insert(id, Subscription { subject, abort: AbortHandle::new_pair().0 });
        self.read(id, messages);
    }

    pub(super) fn remove(&mut self, id: Id) {
        self.held.remove(&id);
        self.patches.forget(id);
        if let Some(subscription) = self.open.remove(&id) {
            subscription.abort.abort();
        }
    }

    /// Asks a query for a fresh result, and returns the number of that request. `None` if `id` is not the watch of a query.
    pub(super) fn refresh(&mut self, id: Id) -> Option<(Id, Arc<Refresh>, u64)> {
        let Subject::Query(refresh) = &self.open.get(&id)?.subject else { return None };
        let asked = (id, refresh.clone(), refresh.ask());
        if let Some(rest) = self.held.get_mut(&id).and_then(|held| held.rest.take()) {
            self.read(id, rest);
        }
        Some(asked)
    }

    /// Takes the next message of any stream, and sends or holds it. Yields the id of a stream that has ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, flights: &Flights, wire: &mut Wire) -> Poll<Option<Id>> {
        if self.held.values().map(|held| held.message.len()).sum::<usize>() >= HELD_BYTES_MAX {
            return Poll::Pending;
        }
        let Poll::Ready(Some(read)) = self.reads.poll_next_unpin(context) else { return Poll::Pending };
        let Some((id, message, rest)) = read else { return Poll::Ready(None) };
        let Some(message) = message else {
            // The last message is a refusal, which has no effect of a command. A stream that returns to frames has none.
            if let Some(held) = self.held.remove(&id) {
                wire.send(self.shortened(id, held.message));
            }
            self.open.remove(&id);
            return Poll::Ready(Some(id));
        };
        let latest = flights.latest();
        if !self.must_wait(id, latest, flights) {
            self.held.remove(&id);
            wire.send(self.shortened(id, message));
            self.read(id, rest);
        } else if matches!(self.subject(id), Some(Subject::Query(refresh)) if refresh.is_awaited()) {
            self.held.insert(id, Held { message, latest, rest: None });
            self.read(id, rest);
        } else {
            self.held.insert(id, Held { message, latest, rest: Some(rest) });
        }
        Poll::Ready(None)
    }

    /// Takes the held message of a stream, which then goes on.
    pub(super) fn take_held(&mut self, id: Id) -> Option<Bytes> {
        let Held { message, rest, .. } = self.held.remove(&id)?;
        if let Some(rest) = rest {
            self.read(id, rest);
        }
        Some(self.shortened(id, message))
    }

    /// Sends the messages that no flight holds back any more.
    pub(super) fn release(&mut self, flights: &Flights, wire: &mut Wire) {
        let free = self.held.iter().filter(|(id, held)| !self.must_wait(**id, held.latest, flights));
        for id in free.map(|(id, _)| *id).collect::<Vec<_>>() {
            if let Some(message) = self.take_held(id) {
                wire.send(message);
            }
        }
    }

    /// To be called for a message that is about to be sent.
    fn shortened(&mut self, id: Id, message: Bytes) -> Bytes {
        if matches!(self.subject(id), Some(Subject::Query(_))) { self.patches.shorten(id, message) } else { message }
    }

    fn subject(&self, id: Id) -> Option<&Subject> {
        self.open.get(&id).map(|subscription| &subscription.subject)
    }

    fn must_wait(&self, id: Id, latest: u64, flights: &Flights) -> bool {
        match self.subject(id) {
            Some(Subject::Entity(key)) => flights.hold(latest, id, Some(key)),
            Some(Subject::Query(_)) => flights.hold(latest, id, None),
            Some(Subject::Other) | None => false,
        }
    }

    fn read(&mut self, id: Id, messages: Messages) {
        let Some(subscription) = self.open.get_mut(&id) else { return };
        let (next, abort) = abortable(messages.into_future());
        subscription.abort = abort;
        self.reads.push(Box::pin(async move { next.await.ok().map(|(message, rest)| (id, message, rest)) }));
    }
}
