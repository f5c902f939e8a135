//! Rejects HTTP/1.1 requests with both `Content-Length` and `Transfer-Encoding`, which a proxy in front may frame differently
//! (request smuggling; RFC 9112, 6.1). The HTTP library removes the first header before the handler sees the request, so the
//! bytes are checked as they arrive.
//!
//! The check does not know where a body begins. A line of a body that looks like one of these headers can only raise a false
//! alarm, and valid JSON has no such line.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::activity::Activity;
use super::lingering::Lingering;
use crate::seam::network::Stream;

const LENGTH: &[u8] = b"content-length:";
const ENCODING: &[u8] = b"transfer-encoding:";

/// Set once a request has had both headers.
pub(super) type IsAmbiguous = Arc<AtomicBool>;

/// State of the line scanner.
#[derive(Debug, Default)]
struct Lines {
    /// Start of the current line, up to the length of the longer header.
    line: [u8; ENCODING.len()],
    /// The bytes of `line` that are in use.
    len: usize,
    has_length: bool,
    has_encoding: bool,
}

impl Lines {
    /// Scans the next bytes. True if a head with both headers is found.
    fn feed(&mut self, bytes: &[u8]) -> bool {
        let (mut both, mut start) = (false, 0);
        for end in memchr::memchr_iter(b'\n', bytes) {
            both |= self.extend_line(&bytes[start..end]);
            self.end_line();
            start = end + 1;
        }
        both | self.extend_line(&bytes[start..])
    }

    fn extend_line(&mut self, part: &[u8]) -> bool {
        let added = part.len().min(self.line.len() - self.len);
        self.line[self.len..][..added].copy_from_slice(&part[..added]);
        self.len += added;
        self.has_length |= self.begins_with(LENGTH);
        self.has_encoding |= self.begins_with(ENCODING);
        self.has_length && self.has_encoding
    }

    fn begins_with(&self, name: &[u8]) -> bool {
        // The colon tells most lines apart.
        self.len >= name.len()
            && self.line[name.len() - 1] == b':'
            && self.line[..name.len()].eq_ignore_ascii_case(name)
    }

    fn end_line(&mut self) {
        // An empty line ends a head.
        if matches!(self.line[..self.len], [] | [b'\r']) {
            (self.has_length, self.has_encoding) = (false, false);
        }
        self.len = 0;
    }
}

/// A stream whose incoming bytes are scanned. It reports its traffic to the connection's [`Activity`], which may pause its reading.
pub(super) struct Watched {
    stream: Stream,
    lines: Lines,
    is_ambiguous: IsAmbiguous,
    activity: Arc<Activity>,
    pause: Option<BoxFuture<'static, ()>>,
    /// Set while the client of HTTP/2 has yet to follow our shutdown.
    lingering: Option<Lingering>,
}

impl Watched {
    pub(super) fn new(stream: Stream, is_ambiguous: IsAmbiguous, activity: Arc<Activity>) -> Self {
        Self { stream, lines: Lines::default(), is_ambiguous, activity, pause: None, lingering: None }
    }

    /// Ready once reading may go on.
    fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = self.activity.take_pause() {
            self.pause = Some(self.activity.spawner.sleep(pause).boxed());
        }
        if let Some(pause) = &mut self.pause {
            std::task::ready!(pause.poll_unpin(context));
            self.pause = None;
        }
        Poll::Ready(())
    }

    fn count(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.activity.note_written(bytes);
        }
        written
    }
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        std::task::ready!(self.poll_pause(context));
        if !self.activity.resets.may_read() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let before = buffer.filled().len();
        let result = std::task::ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let bytes = &buffer.filled()[before..];
        self.activity.note_read(bytes);
        if self.lines.feed(bytes) {
            self.is_ambiguous.store(true, Ordering::Relaxed);
        }
        Poll::Ready(result)
    }
}

impl AsyncWrite for Watched {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.count(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.count(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, activity, lingering, .. } = &mut *self;
        if lingering.is_none() {
            std::task::ready!(Pin::new(&mut *stream).poll_shutdown(context))?;
            *lingering = activity.is_http2().then(|| Lingering::new(activity.spawner));
        }

        if let Some(lingering) = lingering {
            std::task::ready!(lingering.poll(stream, context));
        }
        *lingering = None;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_with_both_is_found_however_it_arrives() {
        let head = |headers: &str| format!("POST /a HTTP/1.1\r\nhost: a\r\n{headers}\r\n\r\n{{}}");
        let both = head("Content-Length: 3\r\nTRANSFER-encoding: chunked");
        for (text, is_found) in [
            (both.clone(), true),
            (head("transfer-encoding: chunked\r\nx: y\r\ncontent-length: 3"), true),
            (head("content-length: 3") + &head("transfer-encoding: chunked"), false),
            (head("content-length: 3\r\nx-transfer-encoding: chunked"), false),
            (head("content-length: 3\r\nx: transfer-encoding: chunked"), false),
            (head("content-length: 3") + &both, true),
        ] {
            for size in [1, 2, 7, 1000] {
                let mut lines = Lines::default();
                let found = text.as_bytes().chunks(size).fold(false, |found, part| lines.feed(part) | found);
                assert_eq!(found, is_found, "{text:?} by {size}");
            }
        }
    }
}
