//! Tells whether the receiver of a snapshot is slow. The time that the sender spends on its own disk does not count. Pure.

use std::time::Duration;

/// A receiver may take this long, and as long as its bytes take at [`BYTES_PER_SECOND_MIN`].
const GRACE: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND_MIN: u64 = 1 << 20;

#[derive(Debug, Default)]
pub(super) struct Pace {
    sent_bytes: u64,
    /// The time for which the sender has waited for answers.
    waited: Duration,
}

impl Pace {
    pub(super) fn note_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
    }

    pub(super) fn note_waited(&mut self, time: Duration) {
        self.waited += time;
    }

    pub(super) fn is_slow(&self) -> bool {
        self.waited >= GRACE + Duration::from_millis(self.sent_bytes.saturating_mul(1000) / BYTES_PER_SECOND_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of chunks of 1 MiB after which a receiver is slow, if each takes it `chunk_time`.
    fn slow_after(chunk_time: Duration) -> Option<u32> {
        let mut pace = Pace::default();
        (1..100_000).find(|_| {
            pace.note_sent(1 << 20);
            pace.note_waited(chunk_time);
            pace.is_slow()
        })
    }

    #[test]
    fn a_receiver_below_the_least_rate_is_slow() {
        assert_eq!(slow_after(Duration::from_secs(10)), Some(4));
        assert_eq!(slow_after(Duration::from_secs(2)), Some(30));
        assert_eq!(slow_after(Duration::from_millis(900)), None);
    }
}
