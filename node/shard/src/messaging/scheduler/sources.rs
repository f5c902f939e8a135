//! Keeps the newest sources of one backlog. A sample of its newest messages would not do, because a single command can
//! cause thousands of them, and would hide all other producers. Pure.

use std::collections::BTreeMap;

use crate::state::agenda::Source;

/// Once a backlog has twice as many sources, only this many are kept.
const KEPT: usize = 128;

/// A backlog runs in order, so the counts of its added and finished messages tell which sources it still has.
#[derive(Debug, Default)]
pub(super) struct Sources {
    seen: BTreeMap<Source, Seen>,
    added: usize,
    finished: usize,
}

#[derive(Debug, Default)]
struct Seen {
    /// The messages of this source since the backlog last had none of them.
    messages: usize,
    /// The number of its newest message, counted from 1.
    newest: usize,
}

impl Sources {
    pub(super) fn add(&mut self, source: Source) {
        self.added += 1;
        let seen = self.seen.entry(source).or_default();
        let earlier = if seen.newest > self.finished { seen.messages } else { 0 };
        *seen = Seen { messages: earlier + 1, newest: self.added };

        if self.seen.len() == 2 * KEPT {
            let mut numbers: Vec<usize> = self.seen.values().map(|seen| seen.newest).collect();
            numbers.sort_unstable();
            self.seen.retain(|_, seen| seen.newest >= numbers[KEPT]);
        }
    }

    /// Notes that the oldest message has left the backlog.
    pub(super) fn finish(&mut self) {
        self.finished += 1;
    }

    pub(super) fn waiting(&self) -> usize {
        self.added - self.finished
    }

    /// The sources of waiting messages, each with its number of messages.
    pub(super) fn present(&self) -> impl Iterator<Item = (Source, usize)> {
        let present = self.seen.iter().filter(|(_, seen)| seen.newest > self.finished);
        present.map(|(source, seen)| (*source, seen.messages))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_counts_until_its_messages_have_run() {
        let (mut sources, small, large) = (Sources::default(), Source(1, 1, 1), Source(1, 2, 1));
        sources.add(small);
        (0..5000).for_each(|_| sources.add(large));
        assert!(sources.present().eq([(small, 1), (large, 5000)]));

        sources.finish();
        assert!(sources.present().eq([(large, 5000)]));
        sources.add(small);
        assert!(sources.present().eq([(small, 1), (large, 5000)]));
    }

    #[test]
    fn a_steady_source_outlasts_passing_ones() {
        let (mut sources, steady) = (Sources::default(), Source(0, 0, 0));
        for entry in 0..1000 {
            sources.add(steady);
            sources.add(Source(1, entry, 1));
        }
        assert_eq!(sources.present().next(), Some((steady, 1000)));
        assert!((KEPT..2 * KEPT).contains(&sources.present().count()));
    }
}
