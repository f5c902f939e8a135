//! How many writes carry the frames of tasks that are ready at the same time.

use std::pin::Pin;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::io::AsyncWrite;

use super::*;
use crate::protocol::peer::connection::{Connection, Ended, Patience, Side};
use crate::protocol::peer::frame::{Frame, Header};
use crate::protocol::peer::outbox::Outbox;

/// Reports the length of each write.
#[derive(Debug)]
struct Writes(mpsc::UnboundedSender<usize>);

impl AsyncWrite for Writes {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Poll::Ready(self.0.send(bytes.len()).map(|()| bytes.len()).map_err(io::Error::other))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[derive(Clone, Default)]
struct Sender(Arc<Mutex<Outbox>>);

impl Sender {
    #[expect(clippy::unused_async, reason = "it runs as a task")]
    async fn ping(self) {
        self.0.lock().append(&Header::ping(), Bytes::new());
        self.with_outbox(Outbox::take_waker).into_iter().for_each(std::task::Waker::wake);
    }
}

impl Side for Sender {
    fn with_outbox<R>(&self, look: impl FnOnce(&mut Outbox) -> R) -> R {
        look(&mut self.0.lock())
    }

    fn receive(&mut self, frames: &mut Vec<Frame>, _: BootInstant) -> Result<(), Ended> {
        frames.clear();
        Ok(())
    }

    fn earliest_deadline(&self) -> Option<BootInstant> {
        None
    }

    fn expire(&mut self, _: BootInstant) {}

    fn is_drained(&self) -> bool {
        false
    }
}

/// On the scheduler that programs use, whose order differs from that of other tests.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn frames_of_one_round_leave_in_one_write() {
    let (seams, sender) = (Seams::simulated(1), Sender::default());
    let ((written, mut writes), (silent, _peer)) = (mpsc::unbounded_channel(), tokio::io::duplex(1));
    let (spawner, never) = (seams.spawner, Duration::from_secs(3600));
    let stream = Box::new(tokio::io::join(silent, Writes(written)));
    let patience = Patience { ping_after: never, silence_max: never };
    let mut connection = Connection::new(sender.clone(), stream, &seams, patience, 1024);
    spawner.spawn(async move { connection.run().await });
    spawner.spawn(sender.clone().ping());
    let one = writes.recv().await.unwrap();
    spawner.spawn(async move { (0..20).for_each(|_| drop(spawner.spawn(sender.clone().ping()))) });
    assert_eq!(writes.recv().await, Some(20 * one));
}
