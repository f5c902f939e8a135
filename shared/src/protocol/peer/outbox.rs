//! Outgoing frames of a connection. Senders append under a short lock; the connection's task swaps the whole buffer for an
//! empty one and writes it at once. Pure, except for wakers.

use std::collections::VecDeque;
use std::io::IoSlice;
use std::mem;
use std::task::{Context, Waker};

use bytes::{Buf, Bytes, BytesMut};

use super::frame::Header;

/// Payloads up to this size are copied next to their neighbours. Larger ones are written without a copy.
const COPY_BYTES_MAX: usize = 16 * 1024;
/// An empty buffer above this capacity is freed, so that one burst does not hold memory for the life of a connection.
const KEPT_CAPACITY_MAX: usize = 256 * 1024;
/// Maximum number of pieces in one vectored write.
pub(super) const SLICES_MAX: usize = 16;

/// Write queue of one connection. The senders bound it: they check [`Outbox::has_room`] first.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    pile: Pile,
    /// Bytes appended and not yet written, including those that the writer has taken.
    queued_bytes: usize,
    /// Bytes appended since the connection began: where the next frame starts in the stream.
    end: u64,
    waker: Option<Waker>,
    /// Invariant: while this is false, the connection's task checks the queue before it sleeps, and needs no wake-up.
    asleep: bool,
    closed: bool,
}

/// Bytes in the order they are to be written: first the pieces, then the tail.
#[derive(Debug, Default)]
pub(super) struct Pile {
    pieces: VecDeque<Bytes>,
    tail: BytesMut,
    /// Number of written bytes of the tail. The tail is not advanced, because that would give up its capacity.
    tail_written: usize,
}

impl Outbox {
    pub(super) fn has_room(&self, payload_bytes: usize, queued_bytes_max: usize) -> bool {
        self.queued_bytes.saturating_add(payload_bytes) <= queued_bytes_max
    }

    /// Appends a frame, and returns where it ends in the stream. Nothing happens on a closed connection.
    pub(super) fn append(&mut self, header: &Header, payload: Bytes) -> u64 {
        if !self.closed {
            let before = self.queued_bytes;
            self.queued_bytes += header.as_slice().len() + payload.len();
            self.end += (self.queued_bytes - before) as u64;
            self.pile.append(header, payload);
        }
        self.end
    }

    /// Returns the waker to call, once the lock is released, so that the appended frames are written.
    #[must_use]
    pub(super) fn take_waker(&mut self) -> Option<Waker> {
        if mem::take(&mut self.asleep) { self.waker.take() } else { None }
    }

    /// Closes the queue and drops its frames. Returns the waker to call so that the connection ends.
    #[must_use]
    pub(super) fn close(&mut self) -> Option<Waker> {
        self.closed = true;
        self.pile = Pile::default();
        self.asleep = false;
        self.waker.take()
    }

    /// The number of bytes appended since the connection began.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn is_closed(&self) -> bool {
        self.closed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queued_bytes == 0
    }

    /// Called by the connection's task, which is awake and checks the queue before it sleeps.
    pub(super) fn awake(&mut self) {
        self.asleep = false;
    }

    /// Called by the connection's task to swap the queued frames for an empty pile. False if nothing is queued.
    pub(super) fn exchange(&mut self, emptied: &mut Pile, written_bytes: usize) -> bool {
        debug_assert!(emptied.is_empty());
        self.queued_bytes -= written_bytes.min(self.queued_bytes);
        emptied.reset();
        mem::swap(&mut self.pile, emptied);
        !emptied.is_empty()
    }

    /// Called by the connection's task before it sleeps. `idle`: it has nothing left to write. False if it must not sleep, because frames
    /// were queued in the meantime. An append wakes even a busy writer, because it may bring an earlier deadline.
    pub(super) fn sleep(&mut self, context: &Context<'_>, idle: bool) -> bool {
        if self.closed || (idle && !self.pile.is_empty()) {
            return false;
        }
        match &mut self.waker {
            Some(waker) => waker.clone_from(context.waker()),
            None => self.waker = Some(context.waker().clone()),
        }
        self.asleep = true;
        true
    }
}

impl Pile {
    fn append(&mut self, header: &Header, payload: Bytes) {
        self.tail.extend_from_slice(header.as_slice());
        if payload.len() <= COPY_BYTES_MAX {
            self.tail.extend_from_slice(&payload);
        } else {
            self.pieces.push_back(self.tail.split().freeze());
            self.pieces.push_back(payload);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.tail_written == self.tail.len()
    }

    /// The next bytes, if they are contiguous.
    pub(super) fn single(&self) -> Option<&[u8]> {
        self.pieces.is_empty().then(|| &self.tail[self.tail_written..])
    }

    /// Fills `slices` with the next bytes, and returns the number of pieces.
    pub(super) fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let pieces = self.pieces.iter().map(|p| &p[..]).chain(Some(&self.tail[self.tail_written..]));
        let mut count = 0;
        for (slot, piece) in slices.iter_mut().zip(pieces.filter(|p| !p.is_empty())) {
            *slot = IoSlice::new(piece);
            count += 1;
        }
        count
    }

    /// Drops the first `count` bytes, which are written.
    pub(super) fn written(&mut self, mut count: usize) {
        while let Some(first) = self.pieces.front_mut() {
            if count < first.len() {
                first.advance(count);
                return;
            }
            count -= first.len();
            self.pieces.pop_front();
        }
        self.tail_written = (self.tail_written + count).min(self.tail.len());
    }

    fn reset(&mut self) {
        self.tail_written = 0;
        if self.tail.capacity() > KEPT_CAPACITY_MAX { self.tail = BytesMut::new() } else { self.tail.clear() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::protocol::peer::frame::CorrelationId;

    proptest! {
        /// Whatever the sizes of payloads and of writes, the stream is every frame in order.
        #[test]
        fn bytes_leave_in_the_order_they_came(
            sizes in proptest::collection::vec(prop_oneof![0_usize..100, COPY_BYTES_MAX - 1..COPY_BYTES_MAX + 3], 1..12),
            writes in proptest::collection::vec(1_usize..20_000, 1..20),
            exchange_every in 1_usize..5,
        ) {
            let (mut outbox, mut pile) = (Outbox::default(), Pile::default());
            let (mut expected, mut stream) = (Vec::new(), Vec::new());
            let mut writes = writes.into_iter().cycle();
            let mut drain = |outbox: &mut Outbox, pile: &mut Pile, stream: &mut Vec<u8>| {
                let mut written = 0;
                while outbox.exchange(pile, written) {
                    written = 0;
                    while !pile.is_empty() {
                        let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                        let count = pile.slices(&mut slices);
                        let all: Vec<u8> = slices[..count].iter().flat_map(|s| s.to_vec()).collect();
                        let part = writes.next().unwrap().min(all.len());
                        stream.extend(&all[..part]);
                        pile.written(part);
                        written += part;
                    }
                }
            };
            for (n, size) in sizes.into_iter().enumerate() {
                let payload = Bytes::from(vec![n as u8; size]);
                let header = Header::reply(CorrelationId(n as u64), size);
                expected.extend_from_slice(header.as_slice());
                expected.extend_from_slice(&payload);
                prop_assert_eq!(outbox.append(&header, payload), expected.len() as u64);
                if n % exchange_every == 0 {
                    drain(&mut outbox, &mut pile, &mut stream);
                }
            }
            drain(&mut outbox, &mut pile, &mut stream);
            prop_assert_eq!(stream, expected);
            prop_assert!(outbox.is_empty());
        }
    }

    #[test]
    fn only_a_sleeping_writer_is_woken_and_only_once() {
        let mut outbox = Outbox::default();
        let context = Context::from_waker(Waker::noop());
        assert!(outbox.sleep(&context, true));
        outbox.append(&Header::ping(), Bytes::new());
        assert!(outbox.take_waker().is_some());
        outbox.append(&Header::ping(), Bytes::new());
        assert!(outbox.take_waker().is_none(), "it is awake already");
        assert!(!outbox.sleep(&context, true), "something waits");
        assert!(outbox.sleep(&context, false), "a writer with its hands full may sleep");
        outbox.awake();
        assert!(outbox.take_waker().is_none(), "it is awake");
        assert!(outbox.close().is_some(), "but a close wakes it in any case");
        assert!(!outbox.sleep(&context, false), "and it sleeps no more");
    }
}
