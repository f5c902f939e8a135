//! Keeps the newest and the largest sources of one backlog, and tells which have caused it. A sample of its newest messages
//! would not do, because a single command can cause thousands of them, and would hide all other producers. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::state::agenda::widening::Reach;
use crate::state::agenda::{MESSAGES_MIN, Source, main_families};

/// Once a backlog has twice as many sources, only this many of the newest are kept.
const KEPT: usize = 128;
/// So are this many of the largest, because a source that is held back soon becomes the oldest.
const LARGEST_KEPT: usize = 64;

/// A backlog runs in order, so the counts of its added and finished messages tell which sources it still has.
#[derive(Debug, Default)]
pub(super) struct Sources {
    seen: BTreeMap<Source, Seen>,
    added: usize,
    finished: usize,
    /// The length of the backlog at the last review.
    reviewed: usize,
}

#[derive(Debug, Default)]
struct Seen {
    /// The messages of this source since the backlog last had none of them.
    messages: usize,
    /// All of its messages since the backlog began.
    total: usize,
    /// The number of its newest message, counted from 1.
    newest: usize,
    /// Its messages since the last review.
    recent: usize,
    /// True if it has made the backlog grow when that was already late.
    is_blamed: bool,
}

impl Sources {
    pub(super) fn add(&mut self, source: Source) {
        self.added += 1;
        let seen = self.seen.entry(source).or_default();
        if seen.newest <= self.finished {
            (seen.messages, seen.is_blamed) = (0, false);
        }
        seen.messages += 1;
        seen.total += 1;
        seen.recent += 1;
        seen.newest = self.added;

        if self.seen.len() == 2 * KEPT {
            let mut totals: Vec<_> = self.totals().collect();
            totals.sort_unstable_by_key(|(_, total)| Reverse(*total));
            let largest: BTreeSet<Source> = totals.into_iter().take(LARGEST_KEPT).map(|(source, _)| source).collect();

            let mut numbers: Vec<usize> = self.seen.values().map(|seen| seen.newest).collect();
            numbers.sort_unstable();
            self.seen.retain(|source, seen| seen.newest >= numbers[KEPT] || largest.contains(source));
        }
    }

    /// Ends a period. If the late backlogs have a new peak and this one has grown, the main senders of that period are blamed,
    /// however small their part of the whole backlog is.
    pub(super) fn review(&mut self, is_new_peak: bool) {
        let recent = self.seen.iter().map(|(source, seen)| (*source, seen.recent));
        let has_grown = is_new_peak && self.waiting() > self.reviewed;
        let blamed = if has_grown { main_families(recent, MESSAGES_MIN) } else { BTreeSet::new() };

        for (source, seen) in &mut self.seen {
            seen.is_blamed |= blamed.contains(&source.family());
            seen.recent = 0;
        }
        self.reviewed = self.waiting();
    }

    /// Notes that the oldest message has left the backlog.
    pub(super) fn finish(&mut self) {
        self.finished += 1;
    }

    pub(super) fn waiting(&self) -> usize {
        self.added - self.finished
    }

    /// The sources to hold back, each with its number of messages.
    pub(super) fn within(&self, reach: Reach) -> impl Iterator<Item = (Source, usize)> {
        // Sources whose messages have run count too. Otherwise, those who had only queued behind them would now be the largest.
        let causes = main_families(self.totals(), 1);
        self.present().filter(move |(source, _)| {
            reach == Reach::Similar || causes.contains(&source.family()) || self.seen[source].is_blamed
        })
    }

    fn totals(&self) -> impl Iterator<Item = (Source, usize)> {
        self.seen.iter().map(|(source, seen)| (*source, seen.total))
    }

    /// The sources of waiting messages, each with its number of messages.
    fn present(&self) -> impl Iterator<Item = (Source, usize)> {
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

    #[test]
    fn a_cause_outlasts_a_crowd_of_quiet_senders() {
        let (mut sources, busy) = (Sources::default(), Source(1, 1, 0));
        (0..500).for_each(|_| sources.add(busy));
        (1..1000).for_each(|family| sources.add(Source(1, 1, family)));
        assert!(sources.within(Reach::Causes).eq([(busy, 500)]));
    }
}
