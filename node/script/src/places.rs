//! The queue for a node's workers. Calls get a place in the order of their arrival, but slow ones leave one place to the others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use parking_lot::Mutex;

use berth_node_entity::script::{Options, Pace};

#[derive(Clone, Debug)]
pub(crate) struct Places(Arc<Mutex<State>>);

/// The right to use a worker.
#[derive(Debug)]
pub(crate) struct Place {
    places: Places,
    pace: Pace,
}

#[derive(Debug)]
struct State {
    options: Options,
    taken: usize,
    /// Those of `taken` that slow calls have.
    slow: usize,
    /// Invariant: there is no room for any of them. Bounded per shard by the jobs of its turns, and a replay.
    waiting: VecDeque<(Pace, SyncSender<()>)>,
}

impl Places {
    pub(crate) fn new(options: Options) -> Self {
        Self(Arc::new(Mutex::new(State { options, taken: 0, slow: 0, waiting: VecDeque::new() })))
    }

    /// Blocks until there is a place. Every call that holds one has a time limit.
    pub(crate) fn enter(&self, pace: Pace) -> Place {
        let mut state = self.0.lock();
        if state.has_room(pace) {
            state.take(pace);
        } else {
            let (sender, turn) = sync_channel(1);
            state.waiting.push_back((pace, sender));
            drop(state);
            // The sender leaves the queue only to send.
            let _ = turn.recv();
        }
        Place { places: self.clone(), pace }
    }

    /// The slow calls that have a place, or wait for one.
    pub(crate) fn slow_calls(&self) -> usize {
        let state = self.0.lock();
        state.slow + state.waiting.iter().filter(|(pace, _)| *pace == Pace::Slow).count()
    }
}

impl State {
    fn has_room(&self, pace: Pace) -> bool {
        self.taken < self.options.workers.max(1) && (pace == Pace::Quick || self.slow < self.options.slow_workers())
    }

    fn take(&mut self, pace: Pace) {
        self.taken += 1;
        self.slow += usize::from(pace == Pace::Slow);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = self.places.0.lock();
        state.taken -= 1;
        state.slow -= usize::from(self.pace == Pace::Slow);
        let next = state.waiting.iter().position(|(pace, _)| state.has_room(*pace));
        if let Some((pace, sender)) = next.and_then(|next| state.waiting.remove(next)) {
            state.take(pace);
            drop(state);
            // Its receiver waits for exactly this.
            let _ = sender.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_calls_leave_a_place_to_quick_ones() {
        let places = Places::new(Options { workers: 3, ..Options::default() });
        let slow = [places.enter(Pace::Slow), places.enter(Pace::Slow)];
        let (sender, turn) = sync_channel(1);
        assert!(!places.0.lock().has_room(Pace::Slow));
        places.0.lock().waiting.push_back((Pace::Slow, sender));
        drop(places.enter(Pace::Quick));
        assert!(turn.try_recv().is_err(), "the place of a quick call goes to no third slow one");
        assert_eq!(places.slow_calls(), 3);
        drop(slow);
        assert!(turn.try_recv().is_ok());
        assert_eq!(places.slow_calls(), 1);
    }
}
