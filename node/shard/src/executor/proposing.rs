//! Proposes the batches that the executor has decided, and releases the outcomes that need no record (rule W4).

use std::sync::Arc;

use berth_node_storage::record::{Batch, KeyOrigin, Keys, Record};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Term;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::Response;
use berth_shared::seam::simulation::{self, Mishap};
use berth_shared::telemetry::TimedSpan;

use super::family::grouping::RecordGroup;
use super::in_flight::Decided;
use super::speculation::BatchNumber;
use super::{Draft, Executor};
use crate::group::Proposed;

/// A batch with smaller states reserves no memory, so the large states of other shards never hold it up.
const RESERVED_BYTES_MIN: usize = 256 * 1024;

impl Executor {
    pub(super) fn answer_without_record(&mut self, term: Term, decided: Decided, records: &RecordGroup) {
        let seen = records.keys().chain([&decided.command.key]);
        let rests_on = seen.filter_map(|key| self.speculation.rests_on(key)).max();
        match rests_on.filter(|_| !planted::is(Bug::ReleaseRefusalEarly)) {
            Some(rests_on) => {
                if let Some(report) = decided.command.answer.report() {
                    report.begin_commit(self.seams.clock.now());
                }
                self.pipeline.hold_outcome(rests_on, decided);
            }
            None if self.group.holds_lease(term) && !self.shard.has_lost(&decided.command.key) => {
                let seen = self.shard.seen();
                decided.answer(seen);
            }
            None => decided.command.answer.send(Response::WrongOwner { owner: None }),
        }
    }

    pub(super) async fn propose(&mut self, term: Term, number: BatchNumber, mut draft: Draft) {
        if planted::is(Bug::AcknowledgeBeforeCommit) {
            let seen = self.shard.seen();
            draft.decided.drain(..).for_each(|decided| decided.answer(seen));
        }
        let mishap = simulation::mishap();
        if let Some(Mishap::DropsRecord(place)) = mishap
            && let Some(place) = place.checked_rem(draft.records.len())
        {
            draft.records[place].base_version += u64::from(u32::MAX);
        }
        self.batches.records.record(draft.records.len() as f64);
        let span = self.note_proposal(&draft.decided, self.seams.clock.now());
        let batch = self.encode(term, draft.records).traced(span.as_ref().and_then(TimedSpan::traceparent));
        let batch = Arc::new(batch);
        self.shard.machine().expect(batch.clone(), draft.after);
        self.speculation.proposed(number);
        let is_large = draft.state_bytes >= RESERVED_BYTES_MIN;
        let reservation = is_large.then(|| self.shard.state.residency.reserve(draft.state_bytes));
        let in_flight = self.pipeline.begin(number, draft.decided, reservation);
        let (commit_seconds, clock) = (self.batches.commit_seconds.clone(), self.seams.clock.clone());
        let proposed_at = clock.now();
        self.proposed_at = proposed_at;
        let done = move |result| {
            drop(span);
            if matches!(result, Proposed::Applied(_)) {
                commit_seconds.record(clock.now().since(proposed_at).as_secs_f64());
            }
            in_flight.finish(result);
        };
        if mishap == Some(Mishap::LosesOutcome) {
            drop(done);
            return self.group.propose(term, batch, Box::new(drop)).await;
        }
        self.group.propose(term, batch, Box::new(done)).await;
    }

    /// Encodes records in the newest format that the cluster has committed.
    pub(super) fn encode(&self, term: Term, mut records: Vec<Record>) -> Batch {
        if self.config.version.allows(ClusterVersion::KEYLESS_RECORDS_AND_GAPS) {
            let has_keys = self.speculation.in_flight_len() > 0 || !self.shard.machine().window.is_empty();
            let keys =
                if self.config.version.allows(ClusterVersion::KEYS_ON_DISK) { Keys::OnDisk } else { Keys::InMemory };
            return Batch::with_keys(term, keys, self.time.gap().filter(|_| has_keys), records);
        }
        for record in records.iter_mut().filter(|record| record.request.origin == KeyOrigin::Internal) {
            // Such a key is kept for the shortest time.
            record.request.origin = KeyOrigin::Gateway { created_micros: 0 };
        }
        Batch::new(term, records)
    }
}
