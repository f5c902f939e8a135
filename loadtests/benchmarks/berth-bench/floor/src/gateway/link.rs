//! The gateway's pipelined connection to one node. Requests that are ready at the same time share a system call.

use std::sync::Arc;
use std::task::Poll;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Notify, oneshot};

use crate::message::Message;

/// The least room for one read from the socket.
const READ_BYTES: usize = 16 * 1024;

#[derive(Default)]
pub(super) struct Link {
    pending: Mutex<Pending>,
    has_unsent: Notify,
}

/// Holds at most one request per connection of a client.
#[derive(Default)]
struct Pending {
    unsent: Vec<u8>,
    callers: HashMap<u64, oneshot::Sender<Option<Answer>>>,
}

pub(super) struct Answer {
    pub(super) version: u64,
    pub(super) reply: Bytes,
    pub(super) state: Bytes,
}

impl Link {
    /// Queues a request. The receiver gets `None` if the node refuses it.
    pub(super) fn call(&self, request: u64, message: &Message<'_>) -> Result<oneshot::Receiver<Option<Answer>>> {
        let (caller, answer) = oneshot::channel();
        let mut pending = self.pending.lock();
        message.append_to(&mut pending.unsent)?;
        pending.callers.insert(request, caller);
        drop(pending);

        self.has_unsent.notify_one();
        Ok(answer)
    }

    pub(super) async fn send_requests(self: Arc<Self>, mut socket: OwnedWriteHalf) -> Result<()> {
        let mut sending = Vec::new();
        loop {
            self.has_unsent.notified().await;
            let_ready_tasks_run().await;

            sending.clear();
            std::mem::swap(&mut self.pending.lock().unsent, &mut sending);
            socket.write_all(&sending).await?;
        }
    }

    pub(super) async fn receive_answers(self: Arc<Self>, mut socket: OwnedReadHalf) -> Result<()> {
        let mut buffer = BytesMut::new();
        loop {
            if !buffer.try_reclaim(READ_BYTES) {
                buffer.reserve(4 * READ_BYTES);
            }
            ensure!(socket.read_buf(&mut buffer).await? > 0, "a node has ended");

            let mut received = buffer.split().freeze();
            received.advance(self.deliver(&received)?);
            buffer.extend_from_slice(&received);
        }
    }

    /// Hands the whole messages in `received` to their callers, and returns their length.
    fn deliver(&self, received: &Bytes) -> Result<usize> {
        let mut rest = &received[..];
        while let Some(message) = Message::take_from(&mut rest)? {
            let (request, answer) = match message {
                Message::Answer { request, version, reply, state } => {
                    let (reply, state) = (received.slice_ref(reply), received.slice_ref(state));
                    (request, Some(Answer { version, reply, state }))
                }
                Message::Refusal { request } => (request, None),
                other => bail!("a node has sent the gateway {other:?}"),
            };
            let caller = self.pending.lock().callers.remove(&request).context("an answer belongs to no request")?;
            // The client may have left.
            let _ = caller.send(answer);
        }
        Ok(received.len() - rest.len())
    }
}

/// Puts this task at the end of its worker's queue. tokio's `yield_now` would also poll the sockets, which is a system call.
async fn let_ready_tasks_run() {
    let mut is_first_poll = true;
    let requeue = |context: &mut std::task::Context<'_>| {
        if std::mem::take(&mut is_first_poll) {
            context.waker().wake_by_ref();
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    };
    std::future::poll_fn(requeue).await;
}
