//! The executor's reactions to the end of a batch and to a change of leadership: it releases the outcomes that have waited, or
//! voids what was decided ahead (rule W2).

use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::ReadPosition;

use super::Executor;
use super::in_flight::{Fate, Finished};
use super::queued::Queued;
use super::senders::Senders;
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
        self.in_flight.drain(..).for_each(|(_, answers)| answers.abandon());
        let held = self.turns.take_all();
        self.look_again(held);
        // Joined attempts wrote nothing themselves, and their gateway remembers that an earlier attempt is unsettled.
        let joined = if self.term.is_some() { self.speculation.settle_all() } else { self.speculation.part_joined() };
        self.again.extend(joined.into_iter().map(Queued::Entity));
        self.again.extend(self.senders.take_waiting(self.last_batch).into_iter().map(Queued::Entity));
        if self.term.is_some() {
            self.senders = Senders::default();
            (self.settling, self.unknown) = (false, None);
        }
    }

    /// Voids everything decided ahead (rule W2). Outcomes that rested on it are decided again.
    fn discard_speculation(&mut self) {
        self.speculation.discard_views();
        self.shard.machine().discard_expected();
        self.again.extend(self.waiting.drain(..).map(|waiting| waiting.decided.command.into()));
    }

    pub(super) fn batch_finished(&mut self, finished: Finished) {
        let Finished { batch, fate, again } = finished;
        if planted::is(Bug::DecideOnLeftovers) && !self.in_flight.iter().any(|(number, _)| *number == batch) {
            return;
        }
        if planted::is(Bug::DecideOnLeftovers) && !again.is_empty() {
            // Otherwise it would be decided on the same state again, forever.
            self.discard_speculation();
        }
        self.note_fate(batch, &fate);
        let applied = if let Fate::Applied(applied) = fate { Some(applied) } else { None };
        self.in_flight.retain(|(number, _)| *number != batch);
        let joined = self.speculation.finished(batch);
        self.again.extend(again);
        self.again.extend(joined.into_iter().map(Queued::Entity));
        self.again.extend(self.senders.finished(batch, applied.is_some()).into_iter().map(Queued::Entity));
        match applied {
            Some(applied) => self.release(batch, &applied),
            None => {
                self.discard_speculation();
                self.settling = true;
            }
        }
        if self.speculation.in_flight_len() == 0 {
            self.settling = false;
        }
    }

    /// A batch with an unknown result may still change entities that speculation has forgotten. A later one in the log ends that doubt.
    fn note_fate(&mut self, batch: BatchNumber, fate: &Fate) {
        match fate {
            Fate::Unknown if planted::is(Bug::QueryAfterUnknownBatch) => {}
            Fate::Unknown if self.in_flight.iter().any(|(of_this_term, _)| *of_this_term == batch) => {
                self.unknown = self.unknown.max(Some(batch));
            }
            Fate::Applied(_) | Fate::Dropped if self.unknown.is_some_and(|unknown| unknown < batch) => {
                self.unknown = None;
                // Jobs may have begun meanwhile.
                self.speculation.queried.clear();
            }
            _ => {}
        }
    }

    /// Answers the outcomes that rested on `batch`, if this node holds the lease; otherwise they are decided again.
    fn release(&mut self, batch: BatchNumber, applied: &Applied) {
        let leads = self.term.is_some_and(|term| self.group.holds_lease(term));
        let seen = ReadPosition { incarnation: applied.incarnation, index: applied.log_id.index };
        while let Some(waiting) = self.waiting.pop_front_if(|waiting| waiting.rests_on <= batch) {
            if leads && !self.shard.has_lost(&waiting.decided.command.key) {
                waiting.decided.answer(seen);
            } else {
                self.again.push_back(waiting.decided.command.into());
            }
        }
    }
}
