//! The executor's reactions to the end of a batch and to a change of leadership: it releases the outcomes that have waited, or
//! voids what was decided ahead (rule W2).

use berth_shared::planted::{self, Bug};

use super::Executor;
use super::in_flight::{Fate, Finished};
use super::sequences::Senders;
use crate::state::time::ShardTime;

impl Executor {
    /// Reacts to both the loss and the gain of leadership. A new term starts without speculation. Everything of earlier
    /// terms is settled by then, because this node leads only once it has applied its own blank entry.
    ///
    /// The answers in flight are abandoned at once: the group may keep its callbacks for as long as a partition lasts, while
    /// the gateways could already learn the outcome from the next owner.
    pub(super) fn leadership_changed(&mut self) {
        self.term = *self.leading.borrow_and_update();
        self.loader.end_term();
        self.basis.time = ShardTime::new(self.basis.seams.clock.now(), self.basis.shard.time_micros());

        if !planted::is(Bug::DecideOnLeftovers) {
            self.discard_speculation();
        }
        self.pipeline.abandon();

        // All that has waited is queued again. Without a term, the next round answers it with `WrongOwner`.
        let held = self.scheduler.take_all();
        self.queue.return_from_turns(held);
        // Joined attempts wrote nothing themselves, and their gateway remembers that an earlier attempt is unsettled.
        let speculation = &mut self.basis.speculation;
        let joined = if self.term.is_some() { speculation.settle_all() } else { speculation.part_joined() };
        self.queue.return_from_batch(joined);
        self.queue.return_from_batch(self.senders.take_waiting(self.pipeline.last_batch()));

        if self.term.is_some() {
            self.senders = Senders::default();
            self.pipeline.begin_term();
        }
    }

    /// Voids everything decided ahead (rule W2). Outcomes that rested on it are decided again.
    fn discard_speculation(&mut self) {
        self.basis.speculation.discard_views();
        self.basis.shard.machine().discard_expected();
        self.queue.return_from_batch(self.answering.void());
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
            self.basis.speculation.queried.clear();
        }

        let applied = if let Fate::Applied(applied) = fate { Some(applied) } else { None };
        let joined = self.basis.speculation.finished(batch);
        self.queue.return_from_batch(again);
        self.queue.return_from_batch(joined);
        self.queue.return_from_batch(self.senders.finished(batch, applied.is_some()));

        // Later batches were decided on this one. If it has failed, nothing is decided until they have ended too.
        match applied {
            Some(applied) => self.answering.release(self.term, batch, &applied, &mut self.queue),
            None => {
                self.discard_speculation();
                self.pipeline.begin_settling();
            }
        }
        if self.basis.speculation.in_flight_len() == 0 {
            self.pipeline.end_settling();
        }
    }
}
