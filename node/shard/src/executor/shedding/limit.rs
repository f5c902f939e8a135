//! Decides how many commands may wait for a shard. Pure.
//!
//! The queueing delay is the length of the queue divided by the rate at which the shard serves it. As in CoDel (RFC 8289),
//! only the least delay of a window counts, because a queue that empties now and then is no sign of overload. A slow disk
//! or a distant region makes such a queue.
//!
//! A shard falls *behind* once that delay has been at least twice the latency target for a second, and is not shrinking. A
//! burst therefore drains without refusals, and so do clients that wait for their answers and keep the delay near the target.
//! A shard that is behind admits only as many commands as it serves within the target. That ends after a second without refusals.
//!
//! Clients that wait for their answers all end up at the slowest shard, where their delay looks like an overload. Only their
//! number is bounded, so a short queue may stand for a longer delay.

use std::time::Duration;

use berth_shared::seam::BootInstant;

/// Minimum length of a window. The first command after that time ends it.
const WINDOW: Duration = Duration::from_millis(500);
/// A shard is no longer behind after this time without a refusal.
const CALM: Duration = Duration::from_secs(1);
/// A shorter queue never makes a shard fall behind. Its rate would be a guess.
const STANDING_MIN: usize = 32;
/// A queue of up to this length may be one of clients that wait for their answers.
const CLIENTS_MAX: usize = 128;
/// Such a queue may last this many times the target, unless the shard has refused a command within [`RELAPSE`].
const CLIENTS_TARGETS: usize = 6;
const RELAPSE: Duration = Duration::from_secs(10);
/// A shard that is behind lets at least this many commands wait.
const LIMIT_MIN: usize = 4;
/// A queue is shrinking if it loses at least one command for this many that are served.
const SERVED_PER_LOSS: u64 = 10;

/// A shard's queue at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Queue {
    pub(super) waiting: usize,
    /// All commands that have left it so far.
    pub(super) served: u64,
}

#[derive(Debug, Default)]
pub(super) struct QueueLimit {
    /// `None` before the first command.
    window: Option<Window>,
    previous: Summary,
    /// Set while the shard is behind.
    behind: Option<Behind>,
    refused_at: Option<BootInstant>,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    began: BootInstant,
    served_before: u64,
    waiting_min: usize,
}

/// A window that has ended.
#[derive(Clone, Copy, Debug, Default)]
struct Summary {
    lasted: Duration,
    served: u64,
    waiting_min: usize,
    /// True if the queue was too long throughout.
    has_stood: bool,
}

#[derive(Clone, Copy, Debug)]
struct Behind {
    since: BootInstant,
    limit: usize,
    /// The commands of quiet families that may still pass the limit in this window.
    quiet_left: u64,
}

impl QueueLimit {
    /// Notes the queue that an arriving command finds. The queue only shrinks between arrivals, so they see its minimum.
    pub(super) fn observe(&mut self, now: BootInstant, target: Duration, queue: Queue) {
        let next = Window { began: now, served_before: queue.served, waiting_min: queue.waiting };
        let window = self.window.get_or_insert(next);
        window.waiting_min = window.waiting_min.min(queue.waiting);

        if now.since(window.began) >= WINDOW {
            let ended = std::mem::replace(window, next);
            self.end_window(ended, now, target, queue.served);
        }
    }

    /// True while the shard is behind, or may be so after this window.
    pub(super) fn is_congested(&self) -> bool {
        self.behind.is_some() || self.previous.has_stood
    }

    /// Decides on a command that [`Self::observe`] has seen.
    pub(super) fn admits(&mut self, now: BootInstant, queue: Queue, is_quiet: bool) -> bool {
        let Some(behind) = self.behind.as_mut().filter(|behind| queue.waiting >= behind.limit) else { return true };
        if is_quiet && behind.quiet_left > 0 {
            behind.quiet_left -= 1;
            return true;
        }

        self.refused_at = Some(now);
        false
    }

    pub(super) fn refused_at(&self) -> Option<BootInstant> {
        self.refused_at
    }

    /// The length from which a queue is too long, for a shard that serves this many commands within the target.
    fn standing_length(&self, now: BootInstant, within_target: usize) -> usize {
        let usual = within_target.saturating_mul(2).max(STANDING_MIN);
        if self.refused_at.is_some_and(|at| now.since(at) < RELAPSE) {
            return usual;
        }
        usual.max(within_target.saturating_mul(CLIENTS_TARGETS).min(CLIENTS_MAX + 1))
    }

    fn end_window(&mut self, window: Window, now: BootInstant, target: Duration, served_total: u64) {
        let (previous, waiting_min) = (self.previous, window.waiting_min);
        let (lasted, served) = (now.since(window.began), served_total.saturating_sub(window.served_before));

        // Batches make the rate of a single window uneven.
        let within_target =
            u128::from(served + previous.served) * target.as_micros() / (lasted + previous.lasted).as_micros();
        let within_target = usize::try_from(within_target).unwrap_or(usize::MAX);

        // A shard that serves nobody is stuck, and less load would not help it.
        let has_stood = served > 0 && waiting_min >= self.standing_length(now, within_target);
        let is_shrinking = previous.waiting_min.saturating_sub(waiting_min) as u64 * SERVED_PER_LOSS >= served;
        self.previous = Summary { lasted, served, waiting_min, has_stood };

        // Quiet families get at most half of the shard, so that the queue drains even if all are quiet.
        let (limit, quiet_left) = (within_target.max(LIMIT_MIN), served.div_ceil(2));
        self.behind = match self.behind {
            None if has_stood && previous.has_stood && !is_shrinking => Some(Behind { since: now, limit, quiet_left }),
            None => None,
            Some(behind) if now.since(behind.since.max(self.refused_at.unwrap_or(behind.since))) >= CALM => None,
            // The limit has emptied the queue, and so has held the rate down. Following that rate would lower both without end.
            Some(behind) if waiting_min == 0 => {
                Some(Behind { limit: limit.max(behind.limit + behind.limit / 4), quiet_left, ..behind })
            }
            Some(behind) => Some(Behind { limit, quiet_left, ..behind }),
        };
    }
}
