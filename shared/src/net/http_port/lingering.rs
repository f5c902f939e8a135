//! Keeps an HTTP/2 connection open until its client has read the last response. A client sends window updates while it reads.
//! If one of them met a closed socket, TCP would reset the connection, and discard the responses that are still on their way.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, ReadBuf};

use crate::seam::Spawner;
use crate::seam::network::Stream;

/// A client that sends nothing for this long has stopped reading. The kernel may hold megabytes, so reading itself may take longer.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// This is room for five thousand window updates. A client that sends more is not just reading.
const BYTES_MAX: usize = 64 * 1024;

pub(super) struct Lingering {
    spawner: Spawner,
    silence: BoxFuture<'static, ()>,
    bytes_read: usize,
}

impl Lingering {
    pub(super) fn new(spawner: Spawner) -> Self {
        Self { spawner, silence: spawner.sleep(SILENCE_MAX).boxed(), bytes_read: 0 }
    }

    /// Discards what the client sends. Ready once it has closed its side, or has reached one of the limits.
    pub(super) fn poll(&mut self, stream: &mut Stream, context: &mut Context<'_>) -> Poll<()> {
        let mut discarded = [0; 1024];
        while self.bytes_read < BYTES_MAX && self.silence.poll_unpin(context).is_pending() {
            let mut buffer = ReadBuf::new(&mut discarded);
            let result = ready!(Pin::new(&mut *stream).poll_read(context, &mut buffer));
            if result.is_err() || buffer.filled().is_empty() {
                break;
            }
            self.bytes_read += buffer.filled().len();
            self.silence = self.spawner.sleep(SILENCE_MAX).boxed();
        }
        Poll::Ready(())
    }
}
