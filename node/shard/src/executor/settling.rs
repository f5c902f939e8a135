//! The executor's reactions to the end of a batch and to a change of leadership: it releases the outcomes that have waited, or
//! voids what was decided ahead (rule W2).

use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::ReadPosition;

use super::Executor;
use super::in_flight::{Fate, Finished};
use super::sequences::senders::Senders;
use super::speculation::BatchNumber;
use crate::state::machine::Applied;
use crate::state::time::ShardTime;

impl Executor {
    /// Starts a new term without speculation. Everything of earlier terms is settled by then, because this node leads only once
    /// it has applied its own blank entry.
    ///
    /// The answers in flight are abandoned at once: the group may keep its callbacks for as long as a partition lasts, while
    /// the gateways could already learn the outcome from the next owner.
    pub(super) fn leadership_changed(&mut self) {
        (self.term, self.origin) = (*self.leading.borrow_and_update(), None);
        self.time = ShardTime::new(self.seams.clock.now(), self.shard.time_micros());
        if !planted::is(Bug::DecideOnLeftovers) {
            self.discard_speculation();
        }
        self.pipeline.abandon();
        let held = self.scheduler.take_all();
        self.queue.return_from_turns(held);
        // Joined attempts wrote nothing themselves, and their gateway remembers that an earlier attempt is unsettled.
        let joined = if self.term.is_some() { self.speculation.settle_all() } else { self.speculation.part_joined() };
        self.queue.return_from_batch(joined);
        self.queue.return_from_batch(self.senders.take_waiting(self.pipeline.last_batch()));
        if self.term.is_some() {
            self.senders = Senders::default();
            self.pipeline.begin_term();
        }
    }

    /// Voids everything decided ahead (rule W2). Outcomes that rested on it are decided again.
    fn discard_speculation(&mut self) {
        self.speculation.discard_views();
        self.shard.machine().discard_expected();
        self.queue.return_from_batch(self.pipeline.void_outcomes());
    }

    pub(super) fn batch_finished(&mut self, finished: Finished) {
        let Finished { batch, fate, again } = finished;
        if planted::is(Bug::DecideOnLeftovers) && !self.pipeline.is_in_flight(batch) {
            return;
        }
        if planted::is(Bug::DecideOnLeftovers) && !again.is_empty() {
            // Otherwise it would be decided on the same state again, forever.
            self.discard_speculation();
        }

        let was_in_doubt = self.pipeline.is_in_doubt();
        self.pipeline.finish(batch, &fate);
        if was_in_doubt && !self.pipeline.is_in_doubt() {
            // Jobs may have begun meanwhile.
            self.speculation.queried.clear();
        }

        let applied = if let Fate::Applied(applied) = fate { Some(applied) } else { None };
        let joined = self.speculation.finished(batch);
        self.queue.return_from_batch(again);
        self.queue.return_from_batch(joined);
        self.queue.return_from_batch(self.senders.finished(batch, applied.is_some()));
        match applied {
            Some(applied) => self.release(batch, &applied),
            None => {
                self.discard_speculation();
                self.pipeline.begin_settling();
            }
        }
        if self.speculation.in_flight_len() == 0 {
            self.pipeline.end_settling();
        }
    }

    /// Answers the outcomes that rested on `batch`, if this node holds the lease; otherwise they are decided again.
    fn release(&mut self, batch: BatchNumber, applied: &Applied) {
        let leads = self.term.is_some_and(|term| self.group.holds_lease(term));
        let seen = ReadPosition { incarnation: applied.incarnation, index: applied.log_id.index };
        while let Some(decided) = self.pipeline.release_outcome(batch) {
            if leads && !self.shard.has_lost(&decided.command.key) {
                decided.answer(seen);
            } else {
                self.queue.return_from_batch([decided.command]);
            }
        }
    }
}
