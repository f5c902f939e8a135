//! Request bodies of gRPC calls, read as they arrive, with a time-out that releases slow ones.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use berth_shared::seam::Seams;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hyper::body::{Frame, SizeHint};
use tonic::Status;

use crate::operations::streams::StreamPermit;

pub(super) struct Arriving<B> {
    body: B,
    /// Timer for the whole body; `None` once it has fired.
    over: Option<BoxFuture<'static, ()>>,
    /// Released when the body is no longer read.
    _permit: Option<StreamPermit>,
}

impl<B> Arriving<B> {
    pub(super) fn new(body: B, seams: &Seams, time: Duration, permit: Option<StreamPermit>) -> Self {
        Self { body, over: Some(seams.spawner.sleep(time).boxed()), _permit: permit }
    }
}

impl<B> hyper::body::Body for Arriving<B>
where
    B: hyper::body::Body<Data = Bytes> + Unpin,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Some(over) = &mut self.over else { return Poll::Ready(None) };
        if over.poll_unpin(context).is_ready() {
            self.over = None;
            return Poll::Ready(Some(Err(Status::cancelled("the call was open for too long"))));
        }
        Pin::new(&mut self.body).poll_frame(context).map_err(|error| Status::from_error(error.into()))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
