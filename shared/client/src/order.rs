//! Keeps the writes to each entity in order, by sending one at a time. It does not send anything itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// The queues of one client and its clones.
#[derive(Debug, Default)]
pub(crate) struct Order(Mutex<Queues>);

#[derive(Debug, Default)]
struct Queues {
    /// The number of the latest turn.
    number: u64,
    /// Each entity's unfinished writes, by number. Invariant: no queue is empty, and its first write has been started.
    by_entity: BTreeMap<String, BTreeMap<u64, Option<oneshot::Sender<()>>>>,
}

/// A write's place in the queue of its entity, which it leaves when this is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    order: Arc<Order>,
    entity: String,
    number: u64,
    start: oneshot::Receiver<()>,
    /// True while the write may be applied at any later time. If it ends so, those behind it are not sent.
    pub(crate) is_in_doubt: bool,
}

impl Order {
    pub(crate) fn enter(self: &Arc<Self>, entity: String) -> Turn {
        let (sender, start) = oneshot::channel();
        let mut queues = self.0.lock();
        queues.number += 1;
        let number = queues.number;
        queues.by_entity.entry(entity.clone()).or_default().insert(number, Some(sender));
        queues.start_first(&entity);
        Turn { order: self.clone(), entity, number, start, is_in_doubt: false }
    }
}

impl Queues {
    fn start_first(&mut self, entity: &str) {
        match self.by_entity.get_mut(entity).and_then(|queue| queue.values_mut().next()) {
            Some(first) => _ = first.take().map(|sender| sender.send(())),
            None => _ = self.by_entity.remove(entity),
        }
    }
}

impl Turn {
    /// Waits for the earlier writes. Returns false if one of them has ended in doubt.
    pub(crate) async fn wait(&mut self) -> bool {
        (&mut self.start).await.is_ok()
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut queues = self.order.0.lock();
        let Some(queue) = queues.by_entity.get_mut(&self.entity) else { return };
        queue.remove(&self.number);
        if self.is_in_doubt {
            queue.clear();
        }
        queues.start_first(&self.entity);
    }
}
