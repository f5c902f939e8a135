//! Tracks activity on a connection, to find idle ones, slow headers, and HTTP/2 clients that do not read their responses. HTTP/2
//! exchanges pings, windows and stream frames even when nothing is requested or read, so time-outs on the connection's bytes never find
//! such clients. The HTTP library's time-out for headers is not used, because it cannot tell a slow header from an idle connection.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::liveness::Liveness;
use super::lobby::Starting;
use super::resets::Resets;
use crate::seam::{BootInstant, Clock, Seams, Spawner};

/// An HTTP/2 client is gone if it does not answer a ping for this long, or leaves the connection idle but open for this long
/// after a GOAWAY.
pub(super) const PONG_MAX: Duration = Duration::from_secs(20);
/// Maximum size of a piece of a body that is passed on at once. So at most this much per stream waits out of sight, and the
/// rest waits here, where it is noticed.
const PIECE_BYTES_MAX: usize = 16 * 1024;
/// The first bytes from a client of HTTP/2 (RFC 9113, 3.4).
const HTTP2_PREFACE_START: &[u8] = b"PRI ";

/// Requests in progress on one connection.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) clock: Arc<dyn Clock>,
    pub(super) spawner: Spawner,
    state: Mutex<State>,
    wishes_to_rest: AtomicBool,
    /// The [`BootInstant`] before which nothing is read, or 0.
    paused_until: AtomicU64,
    pub(super) resets: Resets,
}

/// The time limits of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    /// For the first request, and for the head of a later one from its first byte.
    pub(super) header: Duration,
    /// Between two requests.
    pub(super) idle: Duration,
    /// For the client to read a piece of any response. Responses share the connection, so each may wait this long for each of them.
    pub(super) stall: Duration,
}

#[derive(Debug)]
struct State {
    /// Number of requests so far, which is the number of the next one.
    begun: u64,
    /// Requests in progress by number, with the time since which a piece of the response has waited for the client.
    requests: BTreeMap<u64, Option<BootInstant>>,
    /// The most responses that have waited at once, since none did.
    waiting_most: u32,
    /// When any response has last passed on a piece, or has ended.
    moved_at: BootInstant,
    liveness: Liveness,
    /// End of the last request, or start of the connection.
    idle_since: BootInstant,
    /// Arrival of the first byte of an HTTP/1.1 request whose head is not complete yet.
    head_since: Option<BootInstant>,
    is_http2: bool,
    /// Held until the first request has ended.
    starting: Option<Starting>,
}

/// Reason to end a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Over {
    /// There was no request for too long.
    Idle,
    /// The client took too long to send a head, to read a response, or to answer a ping.
    Stalled,
}

/// A request in progress, until its response is sent or dropped.
#[derive(Debug)]
pub(super) struct Running {
    activity: Arc<Activity>,
    number: u64,
    is_answered: bool,
}

/// A response body that notices when the client does not read it.
#[derive(Debug)]
pub(super) struct Answer<B> {
    inner: B,
    /// Rest of the last frame of `inner`.
    rest: Bytes,
    /// Dropped with the body, which ends the request.
    running: Running,
    /// True for HTTP/2 only, where traffic on the connection says nothing about a single response.
    is_watched: bool,
}

impl Activity {
    pub(super) fn new(seams: &Seams) -> Arc<Self> {
        let idle_since = seams.clock.now();
        let state = State {
            begun: 0,
            requests: BTreeMap::new(),
            waiting_most: 0,
            moved_at: idle_since,
            liveness: Liveness::new(idle_since),
            idle_since,
            head_since: None,
            is_http2: false,
            starting: None,
        };
        let (clock, spawner) = (seams.clock.clone(), seams.spawner);
        let (wishes_to_rest, paused_until, resets) = Default::default();
        Arc::new(Self { clock, spawner, state: Mutex::new(state), wishes_to_rest, paused_until, resets })
    }

    pub(super) fn hold_until_first_end(&self, starting: Starting) {
        self.state.lock().starting = Some(starting);
    }

    /// Notes bytes that have arrived from the client.
    pub(super) fn note_read(&self, bytes: &[u8]) {
        let mut state = self.state.lock();
        state.is_http2 |= state.begun == 0 && bytes.starts_with(HTTP2_PREFACE_START);
        if state.is_http2 {
            self.resets.count_read(bytes.len());
            state.liveness.note_read(self.clock.now());
        } else if !bytes.is_empty() && state.requests.is_empty() && state.head_since.is_none() {
            state.head_since = Some(self.clock.now());
        }
    }

    /// Notes bytes that are on their way to the client.
    pub(super) fn note_written(&self, bytes: usize) {
        let mut state = self.state.lock();
        if state.is_http2 {
            state.liveness.note_written(bytes, self.clock.now());
        }
    }

    /// The time that a slow HTTP/2 client may still need for what it has been sent.
    pub(super) fn unread_time(&self) -> Duration {
        self.state.lock().liveness.silent_from().since(self.clock.now())
    }

    pub(super) fn pause_reading(&self, pause: Duration) {
        if !pause.is_zero() {
            self.paused_until.fetch_max((self.clock.now() + pause).0, Ordering::Relaxed);
        }
    }

    /// The rest of a pause in reading, if one was asked for since the last call.
    pub(super) fn take_pause(&self) -> Option<Duration> {
        let is_asked = self.paused_until.load(Ordering::Relaxed) > 0;
        is_asked.then(|| BootInstant(self.paused_until.swap(0, Ordering::Relaxed)).since(self.clock.now()))
    }

    pub(super) fn begin(self: &Arc<Self>, is_http2: bool) -> Running {
        let mut state = self.state.lock();
        let number = state.begun;
        (state.begun, state.head_since, state.is_http2) = (number + 1, None, is_http2);
        state.requests.insert(number, None);
        Running { activity: self.clone(), number, is_answered: false }
    }

    pub(super) fn is_http2(&self) -> bool {
        self.state.lock().is_http2
    }

    /// True if a request is in progress.
    pub(super) fn is_busy(&self) -> bool {
        !self.state.lock().requests.is_empty()
    }

    /// True if there has been any request.
    pub(super) fn has_begun(&self) -> bool {
        self.begun() > 0
    }

    /// The number of requests so far.
    pub(super) fn begun(&self) -> u64 {
        self.state.lock().begun
    }

    /// It has no effect on HTTP/1.1, where no two requests could share a system call.
    pub(super) fn wish_to_rest(&self) {
        self.wishes_to_rest.store(self.is_http2(), Ordering::Relaxed);
    }

    pub(super) fn take_wish_to_rest(&self) -> bool {
        self.wishes_to_rest.load(Ordering::Relaxed) && self.wishes_to_rest.swap(false, Ordering::Relaxed)
    }

    /// Returns once one of the time limits has passed.
    pub(super) async fn over(&self, timeouts: Timeouts) -> Over {
        loop {
            match self.look(timeouts) {
                Ok(pause) => self.spawner.sleep(pause).await,
                Err(over) => return over,
            }
        }
    }

    /// Time until the next check is due.
    fn look(&self, timeouts: Timeouts) -> Result<Duration, Over> {
        let (now, mut state) = (self.clock.now(), self.state.lock());
        let left =
            |since: BootInstant, most: Duration| most.checked_sub(now.since(since)).filter(|left| !left.is_zero());

        // A time limit that starts after this check cannot pass before the next one.
        let mut pause = timeouts.header.min(timeouts.idle).min(timeouts.stall);
        if state.begun == 0 {
            pause = pause.min(left(state.idle_since, timeouts.header).ok_or(Over::Idle)?);
        } else if let Some(since) = state.head_since {
            pause = pause.min(left(since, timeouts.header).ok_or(Over::Stalled)?);
        } else if state.requests.is_empty() {
            pause = pause.min(left(state.idle_since, timeouts.idle).ok_or(Over::Idle)?);
        }
        if state.is_http2 {
            // The library sends its ping after the time for a header.
            pause = pause.min(left(state.liveness.silent_from(), timeouts.header + PONG_MAX).ok_or(Over::Stalled)?);
        }

        let waiting = state.requests.values().flatten().count() as u32;
        state.waiting_most = if waiting == 0 { 0 } else { waiting.max(state.waiting_most) };
        if let Some(oldest) = state.requests.values().flatten().min() {
            pause = pause.min(left(state.moved_at, timeouts.stall).ok_or(Over::Stalled)?);
            pause = pause.min(left(*oldest, timeouts.stall * state.waiting_most).ok_or(Over::Stalled)?);
        }
        Ok(pause)
    }

    /// Records whether a piece of this response waits for the client.
    fn set_waiting(&self, number: u64, waits: bool) {
        let since = waits.then(|| self.clock.now());
        let mut state = self.state.lock();
        state.moved_at = since.unwrap_or(state.moved_at);
        if let Some(request) = state.requests.get_mut(&number) {
            *request = since;
        }
    }
}

impl Running {
    pub(super) fn resets(&self) -> &Resets {
        &self.activity.resets
    }

    /// Keeps the request in progress until the body is dropped.
    pub(super) fn answer<B>(mut self, inner: B, is_watched: bool) -> Answer<B> {
        self.is_answered = true;
        Answer { inner, rest: Bytes::new(), running: self, is_watched }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.is_answered {
            self.activity.resets.count_cancellation();
        }

        let now = self.activity.clock.now();
        let mut state = self.activity.state.lock();
        if state.requests.remove(&self.number).flatten().is_some() {
            state.moved_at = now;
        }
        (state.idle_since, state.starting) = (now, None);
    }
}

impl<B: Body<Data = Bytes> + Unpin> Answer<B> {
    fn poll_piece(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if self.rest.is_empty() {
            let frame = match Pin::new(&mut self.inner).poll_frame(context) {
                Poll::Ready(Some(Ok(frame))) => frame,
                other => return other,
            };
            match frame.into_data() {
                Ok(data) => self.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        let piece = self.rest.split_to(self.rest.len().min(PIECE_BYTES_MAX));
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Answer<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if !self.is_watched {
            return Pin::new(&mut self.inner).poll_frame(context);
        }
        let polled = self.poll_piece(context);
        // The HTTP library polls for a piece only once the one before could be sent.
        let waits = matches!(polled, Poll::Ready(Some(Ok(_))));
        self.running.activity.set_waiting(self.running.number, waits);
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (inner, rest) = (self.inner.size_hint(), self.rest.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(inner.lower().saturating_add(rest));
        if let Some(upper) = inner.upper().and_then(|upper| upper.checked_add(rest)) {
            hint.set_upper(upper);
        }
        hint
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Full};

    use super::*;

    const IDLE: Duration = Duration::from_secs(10);
    const STALL: Duration = Duration::from_secs(30);
    const TIMEOUTS: Timeouts = Timeouts { header: IDLE, idle: IDLE, stall: STALL };

    #[tokio::test(start_paused = true)]
    async fn a_connection_is_idle_once_the_last_request_has_long_ended() {
        let seams = Seams::simulated(1);
        let (activity, started) = (Activity::new(&seams), seams.clock.now());
        let (first, second) = (activity.begin(false), activity.begin(false));
        assert!(activity.has_begun());
        let working = async {
            seams.spawner.sleep(Duration::from_secs(100)).await;
            drop(first);
            seams.spawner.sleep(Duration::from_secs(3)).await;
            drop(second);
        };
        let (over, ()) = tokio::join!(activity.over(TIMEOUTS), working);
        assert_eq!(over, Over::Idle);
        assert_eq!(seams.clock.now().since(started).as_secs(), 113);
    }

    #[tokio::test(start_paused = true)]
    async fn a_connection_on_which_nothing_is_asked_is_idle_from_the_beginning() {
        let seams = Seams::simulated(1);
        let (activity, started) = (Activity::new(&seams), seams.clock.now());
        assert_eq!(activity.over(TIMEOUTS).await, Over::Idle);
        assert!(!activity.has_begun());
        assert_eq!(seams.clock.now().since(started).as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_response_is_noticed_beside_active_ones() {
        let seams = Seams::simulated(1);
        let activity = Activity::new(&seams);
        drop(activity.begin(true));
        activity.note_written(1 << 20);
        let body = Full::new(Bytes::from(vec![7; 8 * PIECE_BYTES_MAX]));
        let (mut taken, mut left) =
            (activity.begin(true).answer(body.clone(), true), activity.begin(true).answer(body, true));
        left.frame().await.unwrap().unwrap();
        let taking = async {
            for _ in 0..8 {
                taken.frame().await.unwrap().unwrap();
                seams.spawner.sleep(STALL / 2).await;
            }
        };
        let started = seams.clock.now();
        let noticed = async { (activity.over(TIMEOUTS).await, seams.clock.now().since(started).as_secs()) };
        assert_eq!(tokio::join!(noticed, taking).0, (Over::Stalled, 2 * STALL.as_secs()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_is_still_being_made_waits_for_nobody() {
        /// Gives one frame, and is then pending for ever.
        struct Unfinished(Option<Bytes>);
        impl Body for Unfinished {
            type Data = Bytes;
            type Error = std::convert::Infallible;

            fn poll_frame(
                mut self: Pin<&mut Self>,
                _context: &mut Context<'_>,
            ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
                self.0.take().map_or(Poll::Pending, |said| Poll::Ready(Some(Ok(Frame::data(said)))))
            }
        }
        let seams = Seams::simulated(1);
        let activity = Activity::new(&seams);
        let mut answer = activity.begin(true).answer(Unfinished(Some(Bytes::from_static(b"x"))), true);
        answer.frame().await.unwrap().unwrap();
        activity.note_written(1 << 20);
        let asked_for_more = seams.spawner.timeout(Duration::from_secs(1), answer.frame()).await;
        assert!(asked_for_more.is_none());
        assert!(seams.spawner.timeout(STALL * 3, activity.over(TIMEOUTS)).await.is_none());
    }

    #[tokio::test]
    async fn a_body_arrives_whole_and_in_pieces() {
        let activity = Activity::new(&Seams::simulated(1));
        let bytes: Vec<u8> = (0..2 * PIECE_BYTES_MAX + 5).map(|number| number as u8).collect();
        let mut answer = activity.begin(true).answer(Full::new(Bytes::from(bytes.clone())), true);
        let (mut whole, mut pieces) = (Vec::new(), Vec::new());
        while !answer.is_end_stream() {
            assert_eq!(answer.size_hint().exact(), Some((bytes.len() - whole.len()) as u64));
            let piece = answer.frame().await.unwrap().unwrap().into_data().unwrap();
            pieces.push(piece.len());
            whole.extend_from_slice(&piece);
        }
        assert_eq!((whole == bytes, pieces), (true, vec![PIECE_BYTES_MAX, PIECE_BYTES_MAX, 5]));
    }
}
