//! The watch channel of openraft's tasks: one lock around the value and the tasks that wait for a change.
//!
//! A group publishes to nine of these in every step, and hardly anybody waits for most. Tokio's channel is made for many
//! receivers: each change locks eight lists of them, and each wait links itself into one and out again.

use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft_rt::watch::{self, RecvError, SendError, WatchReceiver, WatchSender};
use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard};
use smallvec::SmallVec;
use tokio::task::coop;

#[derive(Debug)]
pub struct Watch;

#[derive(Debug)]
pub struct Sender<T>(Arc<RwLock<State<T>>>);

#[derive(Debug)]
pub struct Receiver<T> {
    state: Arc<RwLock<State<T>>>,
    number: u64,
    /// The last version that counts as seen.
    seen: u64,
}

#[derive(Debug)]
struct State<T> {
    /// Counts the changes.
    version: u64,
    /// At most one task per receiver, by its number. One that has stopped waiting stays, and is woken once in vain.
    waiting: SmallVec<(u64, Waker), 2>,
    senders: usize,
    receivers: usize,
    /// Number of the newest receiver.
    newest: u64,
    value: T,
}

impl watch::Watch for Watch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = MappedRwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let state = State { version: 0, waiting: SmallVec::new(), senders: 1, receivers: 0, newest: 0, value };
        let sender = Sender(Arc::new(RwLock::new(state)));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T> Sender<T> {
    /// Wakes the receivers if `change` returns true, once the lock is released.
    fn change(&self, change: impl FnOnce(&mut State<T>) -> bool) -> bool {
        let mut state = self.0.write();
        let is_news = change(&mut state);
        if is_news && !state.waiting.is_empty() {
            let waiting = mem::take(&mut state.waiting);
            drop(state);
            waiting.into_iter().for_each(|(_, task)| task.wake());
        }
        is_news
    }
}

impl<T: Send + Sync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        let is_sent = self.change(|state| {
            if state.receivers > 0 {
                mem::swap(&mut state.value, &mut value);
                state.version += 1;
            }
            state.receivers > 0
        });
        if is_sent { Ok(()) } else { Err(SendError(value)) }
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        self.change(|state| {
            let is_modified = modify(&mut state.value);
            state.version += u64::from(is_modified);
            is_modified
        })
    }

    fn borrow_watched(&self) -> MappedRwLockReadGuard<'_, T> {
        RwLockReadGuard::map(self.0.read(), |state| &state.value)
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, None)
    }
}

impl<T> Receiver<T> {
    /// Without `seen`, the present value counts as seen.
    fn new(shared: &Arc<RwLock<State<T>>>, seen: Option<u64>) -> Self {
        let mut state = shared.write();
        state.receivers += 1;
        state.newest += 1;
        Self { state: shared.clone(), number: state.newest, seen: seen.unwrap_or(state.version) }
    }

    fn poll_changed(&mut self, context: &mut Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut state = self.state.write();
        let version = state.version;
        if version == self.seen && state.senders > 0 {
            match state.waiting.iter_mut().find(|(number, _)| *number == self.number) {
                Some((_, task)) => task.clone_from(context.waker()),
                None => state.waiting.push((self.number, context.waker().clone())),
            }
            return Poll::Pending;
        }
        drop(state);
        // A task that always finds news must still let others run.
        ready!(coop::poll_proceed(context)).made_progress();
        Poll::Ready(if mem::replace(&mut self.seen, version) != version { Ok(()) } else { Err(RecvError(())) })
    }
}

impl<T: Send + Sync> WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|context| self.poll_changed(context))
    }

    fn borrow_watched(&self) -> MappedRwLockReadGuard<'_, T> {
        RwLockReadGuard::map(self.state.read(), |state| &state.value)
    }

    fn borrow_and_update(&mut self) -> MappedRwLockReadGuard<'_, T> {
        let state = self.state.read();
        self.seen = state.version;
        RwLockReadGuard::map(state, |state| &state.value)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.write().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.change(|state| {
            state.senders -= 1;
            state.senders == 0
        });
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.state, Some(self.seen))
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut state = self.state.write();
        state.receivers -= 1;
        let place = state.waiting.iter().position(|(number, _)| *number == self.number);
        let task = place.map(|place| state.waiting.remove(place));
        // Dropping a waker may drop its task, and with it other ends of this channel.
        drop(state);
        drop(task);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use watch::Watch as _;

    use super::super::tests::Task;
    use super::*;

    #[test]
    fn a_change_wakes_each_waiting_receiver_once() {
        let (sender, mut first) = Watch::channel(0);
        let (mut second, tasks) = (first.clone(), [Task::new(), Task::new(), Task::new()]);
        assert!(tasks[0].poll(first.changed()).is_pending());
        // The first receiver has moved to another task.
        assert!(tasks[1].poll(first.changed()).is_pending() && tasks[2].poll(second.changed()).is_pending());
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(tasks.each_ref().map(|task| task.woken()), [0, 0, 0]);
        sender.send(1).unwrap();
        sender.send(2).unwrap();
        assert_eq!(tasks.each_ref().map(|task| task.woken()), [0, 1, 1]);
    }

    #[test]
    fn the_last_value_is_seen_before_the_end() {
        let (sender, mut receiver) = Watch::channel(0);
        let (other, task) = (sender.clone(), Task::new());
        drop(sender);
        assert!(task.poll(receiver.changed()).is_pending(), "one sender is left");
        other.send(1).unwrap();
        let mut late = other.subscribe();
        assert!(task.poll(late.changed()).is_pending());
        drop(other);
        assert_eq!(task.woken(), 2);
        assert!(receiver.changed().now_or_never().unwrap().is_ok());
        assert!(receiver.changed().now_or_never().unwrap().is_err());
        assert!(late.changed().now_or_never().unwrap().is_err());
    }

    #[test]
    fn receivers_that_are_gone_leave_nothing_behind() {
        let (sender, receiver) = Watch::channel(0);
        for _ in 0..100 {
            assert!(Task::new().poll(receiver.clone().changed()).is_pending());
        }
        assert!(sender.0.read().waiting.is_empty());
    }
}
