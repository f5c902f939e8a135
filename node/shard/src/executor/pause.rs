//! Pauses the decisions of a shard for a hand-off, a split or the healing of states: batches in flight settle, commands wait in the mailbox,
//! within its bound, and reads continue. `Pause` requests the pause, and the executor obeys through `Pausing`.

use std::sync::Arc;

use tokio::sync::watch;

/// Requests pauses of an executor's decisions. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Pause {
    asked: Arc<watch::Sender<Asked>>,
    settled: watch::Receiver<u64>,
}

/// Keeps decisions paused until it is dropped.
#[derive(Debug)]
pub struct Paused(Arc<watch::Sender<Asked>>);

#[derive(Clone, Copy, Debug, Default)]
struct Asked {
    /// Number of current requests. Bounded by the hand-offs, splits and healings in progress, one of each per shard.
    requests: usize,
    /// Counts all requests.
    number: u64,
}

/// The executor's side.
#[derive(Debug)]
pub(crate) struct Pausing {
    asked: watch::Receiver<Asked>,
    settled: watch::Sender<u64>,
}

pub(crate) fn channel() -> (Pause, Pausing) {
    let (asked_sender, asked) = watch::channel(Asked::default());
    let (settled_sender, settled) = watch::channel(0);
    let pause = Pause { asked: Arc::new(asked_sender), settled };
    (pause, Pausing { asked, settled: settled_sender })
}

impl Pause {
    /// Pauses decisions, and returns once nothing is in flight and no decided outcome waits to be answered. Undecided commands
    /// wait, and are decided or refused afterwards. Decisions resume when the returned guard, or this call, is dropped. `None`
    /// if the executor has ended.
    pub async fn begin(&self) -> Option<Paused> {
        let mut number = 0;
        self.asked.send_modify(|asked| {
            asked.requests += 1;
            asked.number += 1;
            number = asked.number;
        });
        let paused = Paused(self.asked.clone());
        let mut settled = self.settled.clone();
        settled.wait_for(|settled| *settled >= number).await.ok()?;
        Some(paused)
    }
}

impl Drop for Paused {
    fn drop(&mut self) {
        self.0.send_modify(|asked| asked.requests -= 1);
    }
}

impl Pausing {
    /// True if decisions are paused. Tells those who asked if everything `has_settled`.
    pub(crate) fn is_paused(&mut self, has_settled: bool) -> bool {
        let Asked { requests, number } = *self.asked.borrow_and_update();
        if requests > 0 && has_settled {
            self.settled.send_if_modified(|settled| std::mem::replace(settled, number) != number);
        }
        requests > 0
    }

    /// Returns when a pause was requested or has ended since [`Self::is_paused`].
    pub(crate) async fn changed(&mut self) {
        if self.asked.changed().await.is_err() {
            // Nobody is left that could request one.
            std::future::pending::<()>().await;
        }
    }
}
