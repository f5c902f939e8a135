//! Lets the calls that wait for an endpoint take turns by kind, and within a kind by family.
//!
//! A call passes three locks, each of which serves its waiters in order: that of its family, that of its kind, and that of the
//! endpoint. So only one call of a family waits for its kind's lock, and only one of a kind for the last one.

use std::sync::{Arc, Weak};

use hashbrown::HashMap;
use tokio::sync::{Mutex, OwnedMutexGuard};

use berth_shared::key::EntityKey;

#[derive(Debug, Default)]
pub(super) struct Turnstile {
    /// By kind, and by family unless it is the kind's own lock. Bounded by the most calls that have waited at once.
    locks: parking_lot::Mutex<HashMap<Line, Weak<Mutex<()>>>>,
    last: Arc<Mutex<()>>,
}

type Line = (String, Option<u64>);

impl Turnstile {
    /// Waits for the turn of a call by this entity. The turn ends when the result is dropped.
    pub(super) async fn enter(&self, caller: &EntityKey) -> [OwnedMutexGuard<()>; 3] {
        let family = self.lock_of((caller.kind().to_owned(), Some(caller.hash64()))).lock_owned().await;
        let kind = self.lock_of((caller.kind().to_owned(), None)).lock_owned().await;
        [self.last.clone().lock_owned().await, kind, family]
    }

    fn lock_of(&self, line: Line) -> Arc<Mutex<()>> {
        let mut locks = self.locks.lock();
        if let Some(lock) = locks.get(&line).and_then(Weak::upgrade) {
            return lock;
        }

        // Unused locks go when the table is full. The room for as many again keeps that rare.
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
            let used = locks.len();
            locks.reserve(used);
        }
        let lock = Arc::new(Mutex::new(()));
        locks.insert(line, Arc::downgrade(&lock));
        lock
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn kinds_and_families_take_turns() {
        let (turnstile, served) = (&Turnstile::default(), &parking_lot::Mutex::new(Vec::new()));
        let callers = [("a.b", "x/1"), ("a.b", "x/2"), ("a.b", "x/3"), ("a.b", "y/1"), ("c", "z")];
        join_all(callers.map(|(kind, id)| async move {
            let caller = EntityKey::new(kind, id).unwrap();
            let _turn = turnstile.enter(&caller).await;
            tokio::task::yield_now().await;
            served.lock().push(id);
        }))
        .await;

        assert_eq!(*served.lock(), ["x/1", "z", "y/1", "x/2", "x/3"]);
    }
}
