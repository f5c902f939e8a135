//! Tells an HTTP/2 client that is gone from one that is still reading. Pure.
//!
//! A silent client gets a ping. But that arrives only after everything that was written before it, and the buffers on the way can hold
//! megabytes. So silence counts only from the time by which a slow client would have read all that.

use std::time::Duration;

use crate::seam::BootInstant;

/// The time that a slow client needs for a byte.
const BYTE_TIME: Duration = Duration::from_millis(1);
/// Limit on the time for all unread bytes, because a quick client has read most of them long ago.
const UNREAD_TIME_MAX: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug)]
pub(super) struct Liveness {
    silent_from: BootInstant,
}

impl Liveness {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { silent_from: now }
    }

    /// The time from which the client's silence counts. It may lie ahead.
    pub(super) fn silent_from(self) -> BootInstant {
        self.silent_from
    }

    pub(super) fn note_read(&mut self, now: BootInstant) {
        self.silent_from = self.silent_from.max(now);
    }

    /// A trickle of heartbeats adds too little to keep a dead connection open.
    pub(super) fn note_written(&mut self, bytes: usize, now: BootInstant) {
        let time = BYTE_TIME.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX));
        self.silent_from = (self.silent_from + time).min(now + UNREAD_TIME_MAX);
    }
}
