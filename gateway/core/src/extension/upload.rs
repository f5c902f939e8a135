//! The body of a request to a program's route. It is passed on as it arrives, and only the route limits its size.

use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use berth_shared::seam::{BootInstant, Seams};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::header::EXPECT;
use http::request::Parts;
use hyper::body::{Frame, SizeHint};
use tokio::runtime::Handle;

use crate::operations::body::{self, BODY_BYTES_MAX};

/// A body that fails if its reader waits longer than `timeout` for any portion of [`BODY_BYTES_MAX`] bytes.
pub(super) struct Upload {
    body: Body,
    seams: Seams,
    timeout: Duration,
    /// The bytes of the current portion so far, and the time that the reader has waited for them.
    bytes: usize,
    waited: Duration,
    /// The beginning of the current wait, and its timer.
    waiting: Option<(BootInstant, BoxFuture<'static, ()>)>,
    /// False before a client that expects `100 Continue` is asked for the body, and after its end.
    is_arriving: bool,
    pub(super) is_late: Arc<AtomicBool>,
}

impl Upload {
    pub(super) fn new(parts: &Parts, body: Body, seams: Seams, timeout: Duration) -> Self {
        let is_arriving = !parts.headers.contains_key(EXPECT);
        Self {
            body,
            seams,
            timeout,
            bytes: 0,
            waited: Duration::ZERO,
            waiting: None,
            is_arriving,
            is_late: Arc::default(),
        }
    }
}

impl HttpBody for Upload {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let (now, spawner) = (this.seams.clock.now(), this.seams.spawner);
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            let left = this.timeout.saturating_sub(this.waited);
            let (_, timer) = this.waiting.get_or_insert_with(|| (now, spawner.sleep(left).boxed()));
            ready!(timer.poll_unpin(context));
            (this.waiting, this.waited, this.is_arriving) = (None, this.timeout, false);
            this.is_late.store(true, Ordering::Relaxed);
            return Poll::Ready(Some(Err(axum::Error::new("the body did not arrive in time"))));
        };

        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        this.is_arriving = data.is_some();
        this.bytes += data.map_or(0, Bytes::len);
        this.waited += this.waiting.take().map_or(Duration::ZERO, |(began, _)| now.since(began));
        if this.bytes >= BODY_BYTES_MAX {
            (this.bytes, this.waited) = (0, Duration::ZERO);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Reads the rest that the route has left, so that the client gets the response and not a reset.
impl Drop for Upload {
    fn drop(&mut self) {
        if self.is_arriving && !self.body.is_end_stream() && Handle::try_current().is_ok() {
            let (mut rest, spawner, timeout) = (mem::take(&mut self.body), self.seams.spawner, self.timeout);
            spawner.spawn(async move { spawner.timeout(timeout, body::discard(&mut rest)).await });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::{StreamExt, stream};
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn large_bodies_get_time_for_each_portion() {
        for (bytes, is_in_time) in [(BODY_BYTES_MAX, true), (1, false)] {
            let (seams, parts) = (Seams::simulated(1), http::Request::new(()).into_parts().0);
            let spawner = seams.spawner;
            let chunk =
                move |_| spawner.sleep(Duration::from_secs(4)).map(move |()| Ok::<_, Infallible>(vec![0_u8; bytes]));
            let body = Body::from_stream(stream::iter(0..5).then(chunk));
            let upload = Upload::new(&parts, body, seams, Duration::from_secs(10));
            assert_eq!(BodyExt::collect(upload).await.is_ok(), is_in_time);
        }
    }
}
