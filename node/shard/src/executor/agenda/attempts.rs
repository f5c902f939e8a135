//! Counts the running attempts of a shard's calls, so that a hand-off or a stop can wait for them. Otherwise the next owner would
//! repeat them.

use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::seam::BootInstant;

#[derive(Debug, Default)]
pub struct Attempts(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    running: usize,
    paused_until: Option<BootInstant>,
    is_abandoned: bool,
}

/// An attempt that has started, or a new call, whose result or mark is not applied yet.
#[derive(Debug)]
pub(crate) struct Running<'a>(&'a Attempts);

impl Attempts {
    /// Starts no attempts for this long, and returns true if none is left to wait for. A pause ends by itself, so calls go on if
    /// the hand-off is no longer wanted.
    pub fn pause(&self, now: BootInstant, time: Duration) -> bool {
        let mut state = self.0.lock();
        state.paused_until = state.paused_until.max(Some(now + time));
        state.running == 0 || state.is_abandoned
    }

    /// From now on nobody waits for running attempts, because the node has no time left.
    pub fn abandon(&self) {
        self.0.lock().is_abandoned = true;
    }

    pub(crate) fn is_paused(&self, now: BootInstant) -> bool {
        self.0.lock().paused_until > Some(now)
    }

    /// Makes hand-offs wait, also during a pause.
    pub(crate) fn delay(&self) -> Running<'_> {
        self.0.lock().running += 1;
        Running(self)
    }

    /// Returns `None` during a pause.
    pub(crate) fn start(&self, now: BootInstant) -> Option<Running<'_>> {
        let mut state = self.0.lock();
        if state.paused_until > Some(now) {
            return None;
        }
        state.running += 1;
        Some(Running(self))
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.0.lock().running -= 1;
    }
}
