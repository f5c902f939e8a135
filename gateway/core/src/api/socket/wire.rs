//! The frames of a socket, and its back-pressure. Knows no message but `mark` and `ping`, and cuts long ones into parts.
//!
//! A browser reads whatever arrives, so TCP does not tell whether its page keeps up. The wire therefore puts marks between the
//! messages, which the client repeats once it has come to them.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::seam::network::Stream;
use berth_shared::seam::{BootInstant, Clock};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message, Utf8Bytes, error::ProtocolError};

use crate::operations::body::BODY_BYTES_MAX;
use crate::operations::live::STALLED_MAX;
use crate::operations::problem::Problem;

/// Limit on a client's message: the largest body and its envelope.
const MESSAGE_BYTES_MAX: usize = BODY_BYTES_MAX + 64 * 1024;
/// Limit on the bytes up to the end of the first message, which has room for the longest token.
const UNKNOWN_BYTES_MAX: usize = 20 * 1024;
/// The library keeps its buffers at their largest size. So they begin small, and long messages are sent in frames.
const BUFFER_BYTES: usize = 4 * 1024;
const FRAME_BYTES_MAX: usize = 8 * 1024 - 16;
/// Only pongs for a client that does not read can fill the library's buffer this far.
const WRITE_BUFFER_BYTES_MAX: usize = 64 * 1024;
/// Limit on the text in a part of a message.
const PART_BYTES_MAX: usize = 16 * 1024;
/// Distance between marks.
const MARK_BYTES: u64 = 32 * 1024;
/// With this much unconfirmed, subscriptions pause. With this much unwritten, the client's messages wait too.
const WINDOW_BYTES: u64 = 256 * 1024;
/// Silence after which either side is prompted, because proxies close idle connections.
const PING_AFTER: Duration = Duration::from_secs(10);
/// A client that answers no ping for this long is gone.
const SILENCE_MAX: Duration = Duration::from_secs(30);

pub(super) struct Wire {
    socket: WebSocketStream<Metered>,
    clock: Arc<dyn Clock>,
    /// Messages that the library does not have yet. The first may be the rest of one.
    outbox: VecDeque<Bytes>,
    /// True if the client has asked for long messages in parts.
    pub(super) sends_parts: bool,
    is_within_message: bool,
    owes_ping: bool,
    owes_flush: bool,
    is_blocked: bool,
    /// Positions in the bytes of all messages. Invariant: `confirmed <= marked <= sent`, and `written <= sent`.
    sent: u64,
    written: u64,
    marked: u64,
    confirmed: u64,
    sent_at: BootInstant,
    heard_at: BootInstant,
    /// When the client last took something, or had room.
    progressed_at: BootInstant,
}

/// What the client has sent.
#[derive(Debug)]
pub(super) enum Received {
    Text(Utf8Bytes),
    /// A ping or a pong of the WebSocket protocol.
    Control,
}

/// Reason for the end of a socket.
#[derive(Debug)]
pub(super) enum End {
    /// The client has closed the socket.
    Closed,
    /// The connection has failed.
    Lost,
    /// The gateway has said `leave`, and answered everything.
    Left,
    /// The gateway closes the socket with 4000 plus the problem's status.
    Refused(Problem),
}

impl From<Problem> for End {
    fn from(problem: Problem) -> Self {
        Self::Refused(problem)
    }
}

impl Wire {
    pub(super) async fn new(stream: Stream, clock: Arc<dyn Clock>) -> Self {
        let config = WebSocketConfig::default()
            .read_buffer_size(BUFFER_BYTES)
            .write_buffer_size(BUFFER_BYTES)
            .max_write_buffer_size(WRITE_BUFFER_BYTES_MAX)
            .max_message_size(Some(MESSAGE_BYTES_MAX))
            .max_frame_size(Some(MESSAGE_BYTES_MAX));
        let metered = Metered { stream, left: Some(UNKNOWN_BYTES_MAX) };
        let socket = WebSocketStream::from_raw_socket(metered, Role::Server, Some(config)).await;
        let now = clock.now();
        Self {
            socket,
            clock,
            outbox: VecDeque::new(),
            sends_parts: false,
            is_within_message: false,
            owes_ping: false,
            owes_flush: false,
            is_blocked: false,
            sent: 0,
            written: 0,
            marked: 0,
            confirmed: 0,
            sent_at: now,
            heard_at: now,
            progressed_at: now,
        }
    }

    /// Lifts the limit for callers that are not known.
    pub(super) fn trust(&mut self) {
        self.socket.get_mut().left = None;
    }

    pub(super) fn poll_receive(&mut self, context: &mut Context<'_>) -> Poll<Result<Received, End>> {
        let message = ready!(self.socket.poll_next_unpin(context));
        self.heard_at = self.clock.now();
        let too_large = |detail| Err(Problem::new(Code::TooLarge, detail).into());
        Poll::Ready(match message {
            Some(Ok(Message::Text(text))) => Ok(Received::Text(text)),
            Some(Ok(Message::Binary(_))) => Err(Problem::invalid("a message must be text, not binary").into()),
            Some(Ok(Message::Close(_))) => Err(End::Closed),
            Some(Ok(_)) => Ok(Received::Control),
            Some(Err(Error::Capacity(_))) => too_large("a message is larger than 1 MiB and 64 KiB"),
            Some(Err(Error::Io(error))) if error.kind() == io::ErrorKind::QuotaExceeded => {
                too_large("the first message is larger than 20 KiB")
            }
            None | Some(Err(Error::Io(_) | Error::Protocol(ProtocolError::ResetWithoutClosingHandshake))) => {
                Err(End::Lost)
            }
            Some(Err(error)) => Err(Problem::invalid(error.to_string()).into()),
        })
    }

    /// Queues a message, which must be JSON.
    pub(super) fn send(&mut self, message: Bytes) {
        self.sent_at = self.clock.now();
        if self.has_room() {
            self.progressed_at = self.sent_at;
        }
        if !self.sends_parts || message.len() <= PART_BYTES_MAX {
            return self.push_and_mark(message);
        }
        let mut rest = &message[..];
        while !rest.is_empty() {
            // Each part must be UTF-8 by itself, so none begins with a continuation byte.
            let is_boundary = |end: &usize| rest.get(*end).is_none_or(|byte| byte & 0xC0 != 0x80);
            let end = (1..=rest.len().min(PART_BYTES_MAX)).rev().find(is_boundary).unwrap_or(rest.len());
            let (part, later) = rest.split_at(end);
            self.push_and_mark([if later.is_empty() { b"=" } else { b"+" }, part].concat().into());
            rest = later;
        }
    }

    fn push_and_mark(&mut self, message: Bytes) {
        self.push(message);
        if self.sent - self.marked >= MARK_BYTES {
            self.marked = self.sent;
            self.push(format!("{{\"mark\":{}}}", self.marked).into());
        }
    }

    fn push(&mut self, message: Bytes) {
        self.sent += message.len() as u64;
        self.outbox.push_back(message);
    }

    /// Notes that the client has come to a mark.
    pub(super) fn confirm(&mut self, mark: u64) -> Result<(), Problem> {
        if mark > self.marked {
            return Err(Problem::invalid("read must repeat the number of a mark"));
        }
        if mark > self.confirmed {
            (self.confirmed, self.progressed_at) = (mark, self.clock.now());
        }
        Ok(())
    }

    /// Returns whether the connection itself does not take what is sent.
    pub(super) fn is_congested(&self) -> bool {
        self.sent - self.written >= WINDOW_BYTES
    }

    /// Returns whether the client keeps up.
    pub(super) fn has_room(&self) -> bool {
        self.sent - self.confirmed < WINDOW_BYTES && !self.is_congested()
    }

    /// Writes the queued messages, and is ready once all are on their way.
    pub(super) fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<Result<(), End>> {
        let before = self.written;
        let polled = self.poll_frames(context);
        // A long message has no marks, and may take a slow network longer than a stall may last.
        if self.is_blocked && self.written > before {
            let now = self.clock.now();
            (self.progressed_at, self.heard_at) = (now, now);
        }
        self.is_blocked = polled.is_pending();
        polled.map_err(|_| End::Lost)
    }

    fn poll_frames(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Error>> {
        while self.owes_ping || !self.outbox.is_empty() {
            ready!(self.socket.poll_ready_unpin(context))?;
            let frame = self.next_frame();
            self.socket.start_send_unpin(Message::Frame(frame))?;
            self.owes_flush = true;
        }
        if self.owes_flush {
            ready!(self.socket.poll_flush_unpin(context))?;
            self.owes_flush = false;
            self.outbox.shrink_to(8);
        }
        Poll::Ready(Ok(()))
    }

    fn next_frame(&mut self) -> Frame {
        let is_ping = std::mem::take(&mut self.owes_ping);
        let Some(message) = self.outbox.front_mut().filter(|_| !is_ping) else { return Frame::ping(Bytes::new()) };
        let piece = message.split_to(message.len().min(FRAME_BYTES_MAX));
        let (is_last, kind) = (message.is_empty(), if self.is_within_message { Data::Continue } else { Data::Text });
        if is_last {
            self.outbox.pop_front();
        }
        self.is_within_message = !is_last;
        self.written += piece.len() as u64;
        Frame::message(piece, OpCode::Data(kind), is_last)
    }

    /// Prompts a silent connection, and fails if the client is gone or has stopped reading. Call it every few seconds.
    pub(super) fn tend(&mut self) -> Result<(), Problem> {
        let now = self.clock.now();
        if !self.has_room() && now.since(self.progressed_at) >= STALLED_MAX {
            return Err(Problem::too_slow("the client has confirmed nothing for 30 s; answer each mark with read"));
        }
        if now.since(self.heard_at) >= SILENCE_MAX {
            return Err(Problem::too_slow("the client has answered no ping frame for 30 s"));
        }
        self.owes_ping |= now.since(self.heard_at) >= PING_AFTER;
        // Pages do not see ping frames.
        if now.since(self.sent_at) >= PING_AFTER {
            self.send(Bytes::from_static(b"{\"ping\":true}"));
        }
        Ok(())
    }

    /// Sends what is queued and then `code`, or without one answers the client's close. Then reads until the client closes the
    /// connection, since unread bytes would reset it, and the client might lose the last messages. The caller limits the time.
    pub(super) async fn close(&mut self, code: Option<u16>) -> Result<(), Error> {
        if let Some(code) = code {
            std::future::poll_fn(|context| self.poll_frames(context)).await?;
            self.socket
                .feed(Message::Close(Some(CloseFrame { code: code.into(), reason: Utf8Bytes::default() })))
                .await?;
        }
        self.socket.flush().await?;
        let stream = &mut self.socket.get_mut().stream;
        stream.shutdown().await?;
        let mut discarded = vec![0; BUFFER_BYTES];
        while stream.read(&mut discarded).await? > 0 {}
        Ok(())
    }
}

/// A stream that fails once `left` bytes are read. The library's own limit cannot change while it runs.
struct Metered {
    stream: Stream,
    left: Option<usize>,
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.left == Some(0) {
            return Poll::Ready(Err(io::ErrorKind::QuotaExceeded.into()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.left = self.left.map(|left| left.saturating_sub(buffer.filled().len() - before));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
