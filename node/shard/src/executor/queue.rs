//! The commands that the executor has taken from its mailboxes, in the order in which it decides them. Pure.
//!
//! The rule of order: a command whose decision was only interrupted returns to the front, so that none overtakes it.
//! A command that needs another round, or that has waited for a batch, goes to the back like a new one.

use std::collections::VecDeque;

use super::queued::Queued;
use super::undecided::Missing;

/// The executor bounds the queue by the commands in flight, those that have joined them or waited for them, and one
/// mailbox.
pub(super) struct CommandQueue<T = Queued> {
    commands: VecDeque<T>,
    /// The data that the first command has just missed.
    missing: Option<Missing>,
}

impl<T> CommandQueue<T> {
    pub(super) fn new() -> Self {
        Self { commands: VecDeque::new(), missing: None }
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Adds new commands at the back.
    pub(super) fn arrive(&mut self, commands: impl IntoIterator<Item = impl Into<T>>) {
        self.commands.extend(commands.into_iter().map(Into::into));
    }

    /// Puts a command at the back, because it needs data that only the next round reads.
    pub(super) fn defer(&mut self, command: impl Into<T>) {
        self.commands.push_back(command.into());
    }

    /// Puts commands at the back that have waited for a batch, or whose decisions have become void with one.
    pub(super) fn return_from_batch(&mut self, commands: impl IntoIterator<Item = impl Into<T>>) {
        self.arrive(commands);
    }

    /// Returns the command that was just taken to the front, because its decision was interrupted.
    pub(super) fn resume(&mut self, command: impl Into<T>) {
        self.commands.push_front(command.into());
    }

    /// Like [`Self::resume`], for a command that cannot be decided until `missing` is loaded.
    pub(super) fn resume_missing(&mut self, command: impl Into<T>, missing: Missing) {
        self.resume(command);
        self.missing = Some(missing);
    }

    pub(super) fn take_missing(&mut self) -> Option<Missing> {
        self.missing.take()
    }

    /// Returns commands that have waited for their scripts or in their chains to the front, in the given order.
    pub(super) fn return_from_turns(&mut self, commands: Vec<T>) {
        commands.into_iter().rev().for_each(|command| self.commands.push_front(command));
    }

    /// The next `count` commands, which stay in the queue.
    pub(super) fn upcoming(&self, count: usize) -> impl Iterator<Item = &T> + Clone {
        self.commands.iter().take(count)
    }

    pub(super) fn take_next(&mut self) -> Option<T> {
        self.commands.pop_front()
    }

    /// Removes up to `count` commands from the front.
    pub(super) fn take(&mut self, count: usize) -> impl Iterator<Item = T> {
        self.commands.drain(..count.min(self.commands.len()))
    }

    pub(super) fn take_all(&mut self) -> impl Iterator<Item = T> {
        self.commands.drain(..)
    }

    /// Removes the commands that fail `check`, until the next `count` have all passed it. Those keep their order.
    pub(super) fn take_failing(&mut self, count: usize, mut check: impl FnMut(&mut T) -> bool) -> Vec<T> {
        let (mut failing, mut place) = (Vec::new(), 0);

        while place < count.min(self.commands.len()) {
            if check(&mut self.commands[place]) {
                place += 1;
            } else {
                failing.extend(self.commands.remove(place));
            }
        }
        failing
    }

    /// Removes all expired commands in one pass, however long the queue is. The others keep their order.
    pub(super) fn take_expired(&mut self, is_expired: impl FnMut(&T) -> bool) -> VecDeque<T> {
        let (expired, others) = self.commands.drain(..).partition(is_expired);
        self.commands = others;
        expired
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        /// A command is its ticket. It keeps the ticket through an interruption, and draws a new one whenever the rule
        /// sends it to the back. So the tickets must always be in order.
        #[test]
        fn commands_leave_once_in_ticket_order(steps in prop::collection::vec((0..8, 1..6_usize), 0..100)) {
            let mut queue = CommandQueue::<usize>::new();
            let (mut tickets, mut left) = (0_usize.., Vec::new());

            for (step, count) in steps {
                match step {
                    0 => queue.arrive(tickets.by_ref().take(count)),
                    1 => queue.return_from_batch(tickets.by_ref().take(count)),
                    2 => queue.defer(tickets.next().unwrap()),
                    3 => queue.take_next().into_iter().for_each(|command| queue.resume(command)),
                    4 => {
                        let held = queue.take(count).collect();
                        queue.arrive(tickets.next());
                        queue.return_from_turns(held);
                    }
                    5 => {
                        let failing = queue.take_failing(count, |ticket| *ticket % 3 != 0);
                        assert!(failing.iter().all(|ticket| ticket % 3 == 0));
                        assert!(queue.upcoming(count).all(|ticket| ticket % 3 != 0));
                        left.extend(failing);
                    }
                    6 => {
                        left.extend(queue.take_expired(|ticket| ticket % 5 == 0));
                        assert!(queue.upcoming(usize::MAX).all(|ticket| ticket % 5 != 0));
                    }
                    _ => {
                        let oldest = queue.upcoming(usize::MAX).min().copied();
                        assert_eq!(queue.take_next(), oldest);
                        left.extend(oldest);
                    }
                }
                assert!(queue.upcoming(usize::MAX).is_sorted());
            }

            left.extend(queue.take_all());
            left.sort_unstable();
            assert_eq!(left, (0..tickets.start).collect::<Vec<_>>());
        }
    }
}
