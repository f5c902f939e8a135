//! The batches between their proposal and their result. It knows neither the Raft group nor the entities;
//! [`super::speculation`] has what the batches change.

use std::collections::VecDeque;

use tokio::sync::mpsc;

use berth_shared::planted::{self, Bug};

use super::in_flight::{Abandon, Fate, Finished, InFlight, Recorded};
use super::speculation::BatchNumber;
use crate::state::residency::Reservation;

pub(super) struct Pipeline {
    last_batch: BatchNumber,
    /// The unsent answers of each batch in flight of this term, and the memory of its states if they are large.
    in_flight: VecDeque<(BatchNumber, Abandon, Option<Reservation>)>,
    /// Set while decisions wait for all batches in flight: after a deployment, or a batch that was not applied in full.
    is_settling: bool,
    /// The last batch of this term whose result is unknown. Nothing is decided until a later one is in the log.
    unknown: Option<BatchNumber>,
    /// Bounded by the batches in flight.
    finished: mpsc::UnboundedReceiver<Finished>,
    finished_sender: mpsc::UnboundedSender<Finished>,
}

impl Pipeline {
    pub(super) fn new() -> Self {
        let (finished_sender, finished) = mpsc::unbounded_channel();

        Self {
            last_batch: BatchNumber::default(),
            in_flight: VecDeque::new(),
            is_settling: false,
            unknown: None,
            finished,
            finished_sender,
        }
    }

    pub(super) fn last_batch(&self) -> BatchNumber {
        self.last_batch
    }

    pub(super) fn next_batch(&self) -> BatchNumber {
        BatchNumber(self.last_batch.0 + 1)
    }

    pub(super) fn accepts_decisions(&self) -> bool {
        let mut reservations = self.in_flight.iter().filter_map(|(_, _, reservation)| reservation.as_ref());
        !self.is_settling && !reservations.any(Reservation::is_overdrawn)
    }

    /// Notes a batch that is being proposed. The returned value takes its result.
    pub(super) fn begin(
        &mut self,
        batch: BatchNumber,
        decided: Vec<Recorded>,
        reservation: Option<Reservation>,
    ) -> InFlight {
        let in_flight = InFlight::new(batch, decided, self.finished_sender.clone());
        self.last_batch = batch;
        self.in_flight.push_back((batch, in_flight.abandon(), reservation));
        in_flight
    }

    /// Waits for the next result, which may be that of an earlier term's batch. It is safe to cancel.
    pub(super) fn next_finished(&mut self) -> impl Future<Output = Option<Finished>> {
        self.finished.recv()
    }

    pub(super) fn is_in_flight(&self, batch: BatchNumber) -> bool {
        self.in_flight.iter().any(|(number, ..)| *number == batch)
    }

    /// Notes the result of a batch. One with an unknown result may still change entities that speculation has
    /// forgotten. A later batch in the log ends that doubt.
    pub(super) fn finish(&mut self, batch: BatchNumber, fate: &Fate) {
        match fate {
            Fate::Unknown if planted::is(Bug::QueryAfterUnknownBatch) => {}
            Fate::Unknown if self.is_in_flight(batch) => self.unknown = self.unknown.max(Some(batch)),
            Fate::Applied(_) | Fate::Dropped => self.unknown = self.unknown.filter(|unknown| *unknown >= batch),
            Fate::Unknown | Fate::Refused => {}
        }

        self.in_flight.retain(|(number, ..)| *number != batch);
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        self.unknown.is_some()
    }

    /// Stops decisions until [`Self::end_settling`].
    pub(super) fn begin_settling(&mut self) {
        self.is_settling = true;
    }

    pub(super) fn end_settling(&mut self) {
        self.is_settling = false;
    }

    pub(super) fn is_settling(&self) -> bool {
        self.is_settling
    }

    /// Tells the callers of all batches in flight that their outcome is unknown.
    pub(super) fn abandon(&mut self) {
        self.in_flight.drain(..).for_each(|(_, answers, _)| answers.abandon());
    }

    /// Forgets the doubts of earlier terms, all of whose batches are settled when a new one begins.
    pub(super) fn begin_term(&mut self) {
        self.is_settling = false;
        self.unknown = None;
    }
}
