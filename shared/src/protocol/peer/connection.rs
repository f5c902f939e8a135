//! An established connection: a single future that reads frames, dispatches them, and writes the outbox. Reading and writing
//! share one task, so that answers produced while reading leave in one write and without a wake-up.
//!
//! A request of a hundred bytes can have an answer of a megabyte, and heartbeats may share the task's thread. So the task works in
//! *turns* of about [`TURN_BYTES`] of output, between which the runtime attends to its timers and its other sockets.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::frame::{self, Frame, Header};
use super::outbox::{Outbox, Pile, SLICES_MAX};
use crate::cluster_version::{ClusterVersion, Committed};
use crate::seam::network::Stream;
use crate::seam::{BootInstant, Seams};

/// Size of one read, and the smallest buffer of a connection.
const READ_BYTES: usize = 64 * 1024;
/// A turn ends once this much is answered or written.
pub(super) const TURN_BYTES: u64 = 256 * 1024;
/// Rounds of reading and writing before the task yields.
const ROUNDS_MAX: usize = 32;
/// Resolution of timers. Deadlines are enforced up to this much late, which keeps timers cheap.
const TIMER_STEP: Duration = Duration::from_millis(10);

/// Silence after which a peer is pinged, and after which it is disconnected.
#[derive(Clone, Copy, Debug)]
pub(super) struct Patience {
    pub(super) ping_after: Duration,
    pub(super) silence_max: Duration,
}

/// Handles the frames of a connection: the client's or the server's half of the protocol.
pub(super) trait Side {
    fn with_outbox<R>(&self, look: impl FnOnce(&mut Outbox) -> R) -> R;
    /// Takes the frames of one read at `now`, in order, without pings and pongs. Those that it leaves come again in the next turn.
    fn receive(&mut self, frames: &mut Vec<Frame>, now: BootInstant) -> Result<(), Ended>;
    /// Lower bound of the deadlines that [`Side::expire`] enforces.
    fn earliest_deadline(&self) -> Option<BootInstant>;
    fn expire(&mut self, now: BootInstant);
    /// True if the connection may end once everything is written.
    fn is_drained(&self) -> bool;
}

/// Reason for the end of a connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    #[error("the peer closed the connection")]
    ByPeer,
    #[error("{0}")]
    Stream(#[from] io::Error),
    #[error("the peer sent an invalid frame: {0}")]
    Malformed(#[from] frame::Error),
    #[error("the peer sent an unexpected frame")]
    Misplaced,
    #[error("the peer was silent for too long")]
    Silent,
    #[error("the peer does not read what it is sent")]
    Unread,
    #[error("nothing is left to do")]
    Drained,
    #[error("the peer shuts down")]
    Goodbye,
    #[error("the cluster has committed a version that the peer does not support")]
    Outdated,
}

/// The reason why the task stops polling, other than that it has to wait.
enum Stop {
    Ended(Ended),
    TurnOver,
}

pub(super) struct Connection<S> {
    side: S,
    stream: Stream,
    seams: Seams,
    patience: Patience,
    frame_bytes_max: usize,
    input: BytesMut,
    /// Frames of the last read that are not handled yet. Nothing more is read while there are any.
    frames: Vec<Frame>,
    pile: Pile,
    /// Bytes of the pile already written.
    pile_written: usize,
    /// Bytes written since the connection began.
    written: u64,
    unflushed: bool,
    heard_at: BootInstant,
    pinged: bool,
    /// Set while the task lets others go first, which may add to the outbox.
    is_gathering: bool,
    timer: Option<(BootInstant, BoxFuture<'static, ()>)>,
}

impl<S: Side> Connection<S> {
    /// `frame_bytes_max` bounds the frames that are read.
    pub(super) fn new(side: S, stream: Stream, seams: &Seams, patience: Patience, frame_bytes_max: usize) -> Self {
        Self {
            side,
            stream,
            seams: seams.clone(),
            patience,
            frame_bytes_max,
            input: BytesMut::new(),
            frames: Vec::new(),
            pile: Pile::default(),
            pile_written: 0,
            written: 0,
            unflushed: false,
            heard_at: seams.clock.now(),
            pinged: false,
            is_gathering: false,
            timer: None,
        }
    }

    /// Like [`Self::run`], and also ends when the cluster commits a version above `supported`, the peer's.
    pub(super) async fn run_while_supported(
        &mut self,
        committed: Option<&Committed>,
        supported: ClusterVersion,
    ) -> Ended {
        // No version above the newest is committed while this program is a member, so most connections need not watch.
        let Some(committed) = committed.filter(|_| supported < ClusterVersion::NEWEST) else { return self.run().await };
        tokio::select! {
            biased;
            () = committed.exceeds(supported) => Ended::Outdated,
            ended = self.run() => ended,
        }
    }

    /// Reads and writes until the connection ends. Cancel-safe: may be dropped and called again.
    pub(super) async fn run(&mut self) -> Ended {
        loop {
            match std::future::poll_fn(|context| self.poll(context)).await {
                Stop::Ended(ended) => return ended,
                // A task that only wakes itself would run dozens of times before the runtime looks at a timer.
                Stop::TurnOver => tokio::task::yield_now().await,
            }
        }
    }

    /// Number of bytes that the stream has accepted.
    pub(super) fn written(&self) -> u64 {
        self.written
    }

    /// Says goodbye, which tells the peer that none of its unanswered requests was started, and waits for it to close. Closing
    /// with unread bytes would reset the stream and could lose the last answers. The caller limits the time.
    pub(super) async fn finish(mut self) {
        let told = self.stream.write_all(Header::goodbye().as_slice()).await;
        if told.is_ok() && self.stream.shutdown().await.is_ok() {
            self.input.clear();
            while matches!(self.stream.read_buf(&mut self.input).await, Ok(1..)) {
                self.input.clear();
            }
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Stop> {
        // The runtime runs a woken task next, which would write each frame by itself. One that wakes itself goes to the end of
        // the queue, so the frames of all tasks that are ready now leave in one write.
        self.is_gathering = !self.is_gathering && !self.side.with_outbox(|outbox| outbox.is_empty());
        if self.is_gathering {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.poll_rounds(context).unwrap_or_else(|ended| Poll::Ready(Stop::Ended(ended)))
    }

    fn poll_rounds(&mut self, context: &mut Context<'_>) -> Result<Poll<Stop>, Ended> {
        self.side.with_outbox(Outbox::awake);
        let turn_end = self.written + TURN_BYTES;
        for _ in 0..ROUNDS_MAX {
            let read = if self.frames.is_empty() { self.poll_read(context)? } else { Poll::Ready(self.resume()?) };
            let all_written = self.poll_write(context, turn_end)?.is_ready();
            if !self.frames.is_empty() {
                return Ok(Poll::Ready(Stop::TurnOver));
            }
            if self.written >= turn_end {
                // A long series of turns must not put off the deadlines.
                self.poll_timer(context)?;
                return Ok(Poll::Ready(Stop::TurnOver));
            }
            if read.is_ready() || !self.side.with_outbox(|outbox| outbox.sleep(context, all_written)) {
                continue;
            }
            // From here on an append wakes this task, so no new deadline and no last answer is missed.
            if self.poll_timer(context)? {
                continue;
            }
            return if all_written && self.side.is_drained() { Err(Ended::Drained) } else { Ok(Poll::Pending) };
        }
        context.waker().wake_by_ref();
        Ok(Poll::Pending)
    }

    /// Reads once and handles the frames that have arrived. Pending if there is nothing to read.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, Ended> {
        let missing = frame::missing(&self.input);
        // The buffer for a large frame grows with the bytes that have arrived, so that an announced length alone takes no memory.
        let room = missing.clamp(READ_BYTES, READ_BYTES.max(self.input.len()));
        if self.input.capacity() - self.input.len() < missing.min(READ_BYTES / 4) {
            self.input.reserve(room);
        }
        let read = {
            let future = std::pin::pin!(self.stream.read_buf(&mut self.input));
            match future.poll(context) {
                Poll::Ready(read) => read?,
                Poll::Pending => return Ok(Poll::Pending),
            }
        };
        if read == 0 {
            return Err(Ended::ByPeer);
        }
        self.heard_at = self.seams.clock.now();
        self.pinged = false;
        let mut pinged_us = false;
        while let Some(frame) = frame::take(&mut self.input, self.frame_bytes_max)? {
            match frame {
                Frame::Ping => pinged_us = true,
                Frame::Pong => {}
                frame => self.frames.push(frame),
            }
        }
        if pinged_us {
            // If the peer has much to read already, those bytes show that this side is alive, and no pong is needed.
            self.side.with_outbox(|outbox| {
                if outbox.has_room(0, READ_BYTES) {
                    outbox.append(&Header::pong(), Bytes::new());
                }
            });
        }
        if !self.frames.is_empty() {
            self.side.receive(&mut self.frames, self.heard_at)?;
        }
        Ok(Poll::Ready(()))
    }

    /// Handles frames that the last turn has left. Nobody waits for the answer to a request that has expired meanwhile.
    fn resume(&mut self) -> Result<(), Ended> {
        let waited = self.seams.clock.now().since(self.heard_at);
        self.frames.retain(|frame| !matches!(frame, Frame::Request { remaining, .. } if *remaining < waited));
        self.side.receive(&mut self.frames, self.heard_at)
    }

    /// Ready once everything is written and flushed. Also stops when the bytes written reach `turn_end`, without a wake-up.
    fn poll_write(&mut self, context: &mut Context<'_>, turn_end: u64) -> Result<Poll<()>, Ended> {
        loop {
            if self.pile.is_empty() {
                let written = std::mem::take(&mut self.pile_written);
                let pile = &mut self.pile;
                let (more, closed) = self.side.with_outbox(|o| (o.exchange(pile, written), o.is_closed()));
                if closed {
                    return Err(Ended::Unread);
                }
                if !more {
                    return self.poll_flush(context);
                }
            }
            if self.written >= turn_end {
                return Ok(Poll::Pending);
            }
            let stream = Pin::new(&mut self.stream);
            let polled = match self.pile.single() {
                Some(bytes) => stream.poll_write(context, bytes),
                None => {
                    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                    let count = self.pile.slices(&mut slices);
                    stream.poll_write_vectored(context, &slices[..count])
                }
            };
            let Poll::Ready(written) = polled else {
                let closed = self.side.with_outbox(|outbox| outbox.is_closed());
                return if closed { Err(Ended::Unread) } else { Ok(Poll::Pending) };
            };
            match written? {
                0 => return Err(Ended::Stream(io::ErrorKind::WriteZero.into())),
                count => {
                    self.pile.written(count);
                    self.pile_written += count;
                    self.written += count as u64;
                    self.unflushed = true;
                }
            }
        }
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Result<Poll<()>, Ended> {
        if self.unflushed {
            match Pin::new(&mut self.stream).poll_flush(context) {
                Poll::Ready(flushed) => flushed?,
                Poll::Pending => return Ok(Poll::Pending),
            }
            self.unflushed = false;
        }
        Ok(Poll::Ready(()))
    }

    /// Enforces deadlines and pings or gives up a silent peer; true if anything was due. Otherwise it sets a timer for the next
    /// event, at most [`TIMER_STEP`] late. A timer that is too early is left to fire, which is cheaper than moving it.
    fn poll_timer(&mut self, context: &mut Context<'_>) -> Result<bool, Ended> {
        loop {
            let silence_max = || self.seams.round_trip.get().extend(self.patience.silence_max, 2);
            let quiet_until = self.heard_at + if self.pinged { silence_max() } else { self.patience.ping_after };
            let wanted = self.side.earliest_deadline().map_or(quiet_until, |deadline| deadline.min(quiet_until));
            if let Some((at, timer)) = &mut self.timer
                && *at <= wanted + TIMER_STEP
            {
                if timer.as_mut().poll(context).is_pending() {
                    return Ok(false);
                }
                self.timer = None;
            }
            let now = self.seams.clock.now();
            if now >= wanted {
                self.side.expire(now);
                return if now >= quiet_until { self.end_quiet().map(|()| true) } else { Ok(true) };
            }
            let at = wanted.max(now + TIMER_STEP);
            let spawner = self.seams.spawner;
            self.timer = Some((at, Box::pin(async move { spawner.sleep(at.since(now)).await })));
        }
    }

    /// Pings a silent peer, or ends the connection if that was done already.
    fn end_quiet(&mut self) -> Result<(), Ended> {
        if self.pinged {
            return Err(Ended::Silent);
        }
        self.pinged = true;
        self.side.with_outbox(|outbox| outbox.append(&Header::ping(), Bytes::new()));
        Ok(())
    }
}
