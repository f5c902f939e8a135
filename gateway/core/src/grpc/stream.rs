//! Response streams: reads from a source at the client's pace, and ends with a status that says why. It does not know what the
//! messages mean.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::seam::Spawner;
use berth_shared::telemetry::Traceparent;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

use super::call::Call;
use super::service::Service;
use super::status::Refusal;
use crate::metrics::Metrics;
use crate::nodes::Nodes;
use crate::operations::live::{STALLED_MAX, life};
use crate::operations::problem::Problem;
use crate::operations::streams::StreamPermit;

/// The messages of one call, in order. At most one batch is read ahead.
#[derive(Debug)]
pub(super) struct Live<T> {
    batches: mpsc::Receiver<Vec<T>>,
    /// The remaining messages of the last batch.
    taken: std::vec::IntoIter<T>,
    /// Final status of the stream, set before the last sender is dropped.
    last_word: Arc<Mutex<Option<Status>>>,
}

/// The contents of a stream.
pub(super) struct Source<T> {
    /// Messages that were read before the response began.
    pub(super) first: Vec<T>,
    /// The later messages. The call ends with the first problem, or with OK when these end.
    pub(super) rest: BoxStream<'static, Result<Vec<T>, Problem>>,
    /// Tells the client how to continue after the gateway has ended the stream.
    pub(super) remedy: &'static str,
}

/// The task that feeds one [`Live`].
struct Pump<T> {
    spawner: Spawner,
    metrics: Arc<Metrics>,
    traceparent: Traceparent,
    batches: mpsc::Sender<Vec<T>>,
    last_word: Arc<Mutex<Option<Status>>>,
    permit: StreamPermit,
}

/// Reason for the end of a stream.
#[derive(Debug)]
enum Ended {
    /// The source has no more messages.
    Complete,
    /// The client left.
    Left,
    /// The client stopped reading.
    Stalled,
    /// The client's time-out has passed.
    Late,
    /// The stream has reached its maximum duration, after which the client must authenticate again.
    Old,
    /// The credential no longer holds. The client's next call is told why, unless it has renewed it.
    Lapsed,
    /// The gateway shuts down.
    Over,
    /// The source failed.
    Refused(Problem),
}

impl<N: Nodes> Service<N> {
    /// Starts to stream `source`. The stream holds `permit` until it ends.
    pub(super) fn stream<T: Send + 'static>(&self, source: Source<T>, permit: StreamPermit, call: &Call) -> Live<T> {
        let seams = &self.operations.seams;
        let (sender, batches) = mpsc::channel(1);
        let last_word = Arc::new(Mutex::new(None));
        let pump = Pump {
            spawner: seams.spawner,
            metrics: self.operations.metrics.clone(),
            traceparent: call.traceparent,
            batches: sender,
            last_word: last_word.clone(),
            permit,
        };
        let limit = limit(life(&self.operations.guard), call.lifetime_left(seams.clock.now()));
        seams.spawner.spawn(pump.run(source, limit, call.lapse(seams.spawner)));
        Live { batches, taken: Vec::new().into_iter(), last_word }
    }
}

/// The shorter of the gateway's limit `life` and the client's `timeout`, with the reason for the end that it causes.
fn limit(life: Option<Duration>, timeout: Option<Duration>) -> Option<(Duration, Ended)> {
    let limits = [timeout.map(|time| (time, Ended::Late)), life.map(|time| (time, Ended::Old))];
    limits.into_iter().flatten().min_by_key(|(time, _)| *time)
}

impl<T: Send + 'static> Pump<T> {
    /// Sends the messages of `source`, up to the `limit`, and until `lapse` completes.
    async fn run(self, source: Source<T>, limit: Option<(Duration, Ended)>, lapse: BoxFuture<'static, Problem>) {
        let remedy = source.remedy;
        let following = async {
            tokio::select! {
                biased;
                _ = lapse => Ended::Lapsed,
                ended = self.follow(source) => ended,
            }
        };
        let ended = match limit {
            None => following.await,
            Some((time, ended)) => self.spawner.timeout(time, following).await.unwrap_or(ended),
        };
        if matches!(ended, Ended::Stalled) {
            tracing::debug!("a gRPC stream was closed: its client stopped reading");
            self.metrics.streams_cut.increment();
        }
        *self.last_word.lock() = ended.into_status(remedy, self.traceparent);
    }

    async fn follow(&self, source: Source<T>) -> Ended {
        let Source { first: mut batch, mut rest, .. } = source;
        let mut dismissal = self.permit.dismissal(self.spawner);
        loop {
            if let Err(ended) = self.send(batch).await {
                return ended;
            }
            batch = tokio::select! {
                biased;
                () = &mut dismissal => return Ended::Over,
                () = self.batches.closed() => return Ended::Left,
                next = rest.next() => match next {
                    Some(Ok(batch)) => batch,
                    Some(Err(problem)) => return Ended::Refused(problem),
                    None => return Ended::Complete,
                },
            };
        }
    }

    /// Sends messages, and waits until the client has begun to read them, so that nothing is fetched ahead of it.
    async fn send(&self, batch: Vec<T>) -> Result<(), Ended> {
        if batch.is_empty() {
            return Ok(());
        }
        if self.batches.send(batch).await.is_err() {
            return Err(Ended::Left);
        }
        let taken = async {
            tokio::select! {
                biased;
                () = self.permit.ending().cancelled() => Err(Ended::Over),
                room = self.batches.reserve() => room.map(drop).map_err(|_| Ended::Left),
            }
        };
        self.spawner.timeout(STALLED_MAX, taken).await.unwrap_or(Err(Ended::Stalled))
    }
}

impl Ended {
    /// The final status, unless it is OK.
    fn into_status(self, remedy: &str, traceparent: Traceparent) -> Option<Status> {
        let unavailable = |cause| Problem::new(Code::Unavailable, format!("{cause}; {remedy}"));
        let problem = match self {
            Self::Complete | Self::Left => return None,
            Self::Late => return Some(Status::deadline_exceeded("the deadline of this stream has passed")),
            Self::Stalled => Problem::new(Code::Overloaded, "the client has stopped reading this stream"),
            Self::Old => unavailable("this stream has reached its maximum duration"),
            Self::Lapsed => unavailable("the credential of this stream has expired, was revoked, or has other roles"),
            Self::Over => unavailable("this gateway is shutting down"),
            Self::Refused(problem) => problem,
        };
        Some(Refusal::from(problem).into_status(traceparent))
    }
}

impl<T: Unpin> Stream for Live<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(message) = self.taken.next() {
                return Poll::Ready(Some(Ok(message)));
            }
            match std::task::ready!(self.batches.poll_recv(context)) {
                Some(batch) => self.taken = batch.into_iter(),
                None => return Poll::Ready(self.last_word.lock().take().map(Err)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shorter_limit_counts_and_says_why_the_stream_ends() {
        let seconds = |seconds| Some(Duration::from_secs(seconds));
        let limit = |life, timeout| limit(life, timeout).map(|(time, ended)| (time.as_secs(), format!("{ended:?}")));
        assert_eq!(limit(None, None), None);
        assert_eq!(limit(None, seconds(7)), Some((7, "Late".to_owned())));
        assert_eq!(limit(seconds(300), None), Some((300, "Old".to_owned())));
        assert_eq!(limit(seconds(300), seconds(7)), Some((7, "Late".to_owned())));
        assert_eq!(limit(seconds(300), seconds(301)), Some((300, "Old".to_owned())));
    }
}
