//! The bounded queue between openraft's tasks: one lock around the messages and the tasks that wait.
//!
//! A group's queues are nearly always empty, and there are hundreds of them on a node. Here the next message takes the place of
//! the last one. In tokio's queue it takes the next of 32 places, which the processor's cache has long lost.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use openraft_rt::mpsc::{Mpsc, MpscReceiver, MpscSender, MpscWeakSender, SendError, TryRecvError};
use parking_lot::Mutex;
use tokio::task::coop;

/// An empty queue keeps room for this many messages.
const KEPT_MAX: usize = 16;

#[derive(Debug)]
pub struct Queue;

#[derive(Debug)]
pub struct Sender<T>(Arc<Mutex<State<T>>>);

/// Does not keep the queue open.
#[derive(Debug)]
pub struct WeakSender<T>(Arc<Mutex<State<T>>>);

#[derive(Debug)]
pub struct Receiver<T>(Arc<Mutex<State<T>>>);

#[derive(Debug)]
struct State<T> {
    messages: VecDeque<T>,
    capacity: usize,
    receiver: Option<Waker>,
    /// Senders that wait for room, by their tickets. Invariant: nobody overtakes them, so messages are queued in the order in
    /// which their sending began.
    line: VecDeque<(u64, Waker)>,
    last_ticket: u64,
    senders: usize,
    /// True once the receiver is gone.
    is_closed: bool,
}

/// One message on its way into the queue.
struct Sending<'a, T> {
    state: &'a Mutex<State<T>>,
    /// Set while it is in the line.
    ticket: Option<u64>,
}

impl Mpsc for Queue {
    type Sender<T: Send> = Sender<T>;
    type Receiver<T: Send> = Receiver<T>;
    type WeakSender<T: Send> = WeakSender<T>;

    fn channel<T: Send>(capacity: usize) -> (Sender<T>, Receiver<T>) {
        let (messages, line) = (VecDeque::new(), VecDeque::new());
        let state = State { messages, capacity, receiver: None, line, last_ticket: 0, senders: 1, is_closed: false };
        let state = Arc::new(Mutex::new(state));
        (Sender(state.clone()), Receiver(state))
    }
}

impl<T> State<T> {
    /// The sender to wake, if it is its turn.
    fn next_in_line(&self) -> Option<Waker> {
        self.line.front().filter(|_| self.messages.len() < self.capacity).map(|(_, task)| task.clone())
    }
}

impl<T: Send> MpscSender<Queue, T> for Sender<T> {
    fn send(&self, message: T) -> impl Future<Output = Result<(), SendError<T>>> + Send {
        let (mut sending, mut message) = (Sending { state: &self.0, ticket: None }, Some(message));
        poll_fn(move |context| sending.poll(&mut message, context))
    }

    fn downgrade(&self) -> WeakSender<T> {
        WeakSender(self.0.clone())
    }
}

impl<T> Sending<'_, T> {
    fn poll(&mut self, message: &mut Option<T>, context: &Context<'_>) -> Poll<Result<(), SendError<T>>> {
        let mut state = self.state.lock();
        if state.is_closed {
            return Poll::Ready(message.take().map_or(Ok(()), |message| Err(SendError(message))));
        }
        if state.messages.len() >= state.capacity || state.line.front().map(|(first, _)| *first) != self.ticket {
            match state.line.iter_mut().find(|(ticket, _)| Some(*ticket) == self.ticket) {
                Some((_, task)) => task.clone_from(context.waker()),
                None => {
                    state.last_ticket += 1;
                    let ticket = *self.ticket.insert(state.last_ticket);
                    state.line.push_back((ticket, context.waker().clone()));
                }
            }
            return Poll::Pending;
        }
        if let Some(message) = message.take() {
            state.messages.push_back(message);
        }
        let left = self.ticket.take().and_then(|_| state.line.pop_front());
        let (receiver, next) = (state.receiver.take(), state.next_in_line());
        drop(state);
        drop(left);
        wake(receiver);
        wake(next);
        Poll::Ready(Ok(()))
    }
}

impl<T> Drop for Sending<'_, T> {
    fn drop(&mut self) {
        let Some(ours) = self.ticket else { return };
        let mut state = self.state.lock();
        let place = state.line.iter().position(|(ticket, _)| *ticket == ours);
        let (left, next) = (place.and_then(|place| state.line.remove(place)), state.next_in_line());
        drop(state);
        drop(left);
        wake(next);
    }
}

impl<T: Send> MpscWeakSender<Queue, T> for WeakSender<T> {
    fn upgrade(&self) -> Option<Sender<T>> {
        let mut state = self.0.lock();
        (state.senders > 0).then(|| {
            state.senders += 1;
            Sender(self.0.clone())
        })
    }
}

impl<T> Receiver<T> {
    /// Takes the oldest message. If there is none, the next one wakes `task`.
    fn take(&self, task: Option<&Waker>) -> Result<T, TryRecvError> {
        let mut state = self.0.lock();
        let Some(message) = state.messages.pop_front() else {
            match (task, &mut state.receiver) {
                (Some(task), Some(known)) => known.clone_from(task),
                (Some(task), unknown) => *unknown = Some(task.clone()),
                (None, _) => {}
            }
            return Err(if state.senders == 0 { TryRecvError::Disconnected } else { TryRecvError::Empty });
        };
        if state.messages.is_empty() {
            // Begins at the start of the buffer again.
            state.messages.clear();
            state.messages.shrink_to(KEPT_MAX);
        }
        let next = state.next_in_line();
        drop(state);
        wake(next);
        Ok(message)
    }
}

impl<T: Send> MpscReceiver<T> for Receiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> + Send {
        poll_fn(move |context| {
            // A task that always finds a message must still let others run.
            let budget = ready!(coop::poll_proceed(context));
            let taken = self.take(Some(context.waker()));
            if matches!(taken, Err(TryRecvError::Empty)) {
                return Poll::Pending;
            }
            budget.made_progress();
            Poll::Ready(taken.ok())
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        self.take(None)
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.lock().senders += 1;
        Self(self.0.clone())
    }
}

impl<T> Clone for WeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.senders -= 1;
        let receiver = if state.senders == 0 { state.receiver.take() } else { None };
        drop(state);
        wake(receiver);
    }
}

impl<T> Drop for Receiver<T> {
    /// Drops the messages, because their senders may wait for answers through them.
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        let (line, unread) = (mem::take(&mut state.line), (mem::take(&mut state.messages), state.receiver.take()));
        drop(state);
        drop(unread);
        line.into_iter().for_each(|(_, task)| task.wake());
    }
}

fn wake(task: Option<Waker>) {
    if let Some(task) = task {
        task.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use super::super::tests::Task;
    use super::*;

    #[test]
    fn nobody_overtakes_a_sender_that_waits_for_room() {
        let ((sender, mut receiver), task) = (Queue::channel(1), Task::new());
        assert!(task.poll(sender.send(1)).is_ready());
        let (mut second, mut third) = (pin!(sender.send(2)), pin!(sender.send(3)));
        assert!(task.poll(&mut second).is_pending());
        assert_eq!((receiver.try_recv().ok(), task.woken()), (Some(1), 1));
        assert!(task.poll(&mut third).is_pending(), "there is room, and it is for the second");
        assert!(task.poll(&mut second).is_ready());
        assert_eq!(receiver.try_recv().ok(), Some(2));
        assert!(task.poll(&mut third).is_ready());
        assert_eq!(receiver.try_recv().ok(), Some(3));
    }

    #[test]
    fn a_sender_that_gives_up_passes_its_turn_on() {
        let ((sender, mut receiver), tasks) = (Queue::channel(1), [Task::new(), Task::new()]);
        assert!(tasks[0].poll(sender.send(1)).is_ready());
        let (mut second, mut third) = (Box::pin(sender.send(2)), pin!(sender.send(3)));
        assert!(tasks[0].poll(&mut second).is_pending() && tasks[1].poll(&mut third).is_pending());
        assert_eq!((receiver.try_recv().ok(), tasks[1].woken()), (Some(1), 0));
        drop(second);
        assert_eq!(tasks[1].woken(), 1);
        assert!(tasks[1].poll(&mut third).is_ready());
        assert_eq!(receiver.try_recv().ok(), Some(3));
    }

    #[test]
    fn a_receiver_that_goes_drops_the_messages_and_fails_the_senders() {
        let ((sender, receiver), task, message) = (Queue::channel(1), Task::new(), Arc::new(()));
        assert!(task.poll(sender.send(message.clone())).is_ready());
        let mut waiting = pin!(sender.send(Arc::new(())));
        assert!(task.poll(&mut waiting).is_pending());
        drop(receiver);
        assert_eq!((Arc::strong_count(&message), task.woken()), (1, 1));
        assert!(matches!(task.poll(&mut waiting), Poll::Ready(Err(_))));
    }

    #[test]
    fn the_last_sender_that_goes_wakes_the_receiver() {
        let ((sender, mut receiver), task) = (Queue::channel::<u8>(1), Task::new());
        let other = sender.clone();
        assert!(task.poll(receiver.recv()).is_pending());
        drop(sender);
        assert_eq!(task.woken(), 0);
        drop(other);
        assert_eq!((task.woken(), task.poll(receiver.recv())), (1, Poll::Ready(None)));
    }
}
