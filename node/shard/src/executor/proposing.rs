//! Gives the batches that the executor has decided to the Raft group. It answers nothing; the [`Pipeline`] takes the results.

use std::sync::Arc;

use berth_node_storage::record::{Batch, Fingerprint, KeyOrigin, Keys, Record, RequestKey, Scope, SystemRecord};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Term;
use berth_shared::planted::{self, Bug};
use berth_shared::seam::simulation::{self, Mishap};
use berth_shared::telemetry::TimedSpan;

use super::Config;
use super::basis::Basis;
use super::batching::Draft;
use super::in_flight::Recorded;
use super::pacing::{Pacer, Proposal};
use super::pipeline::Pipeline;
use super::reporting::note_proposal;
use crate::group::{Done, Group, Proposed};
use crate::metrics::Batches;

/// A batch with smaller states reserves no memory, so the large states of other shards never hold it up.
const RESERVED_BYTES_MIN: usize = 256 * 1024;

pub(super) struct Proposer {
    group: Arc<dyn Group>,
    batches: Batches,
    pacer: Option<Arc<Pacer>>,
    keys: Keys,
}

impl Proposer {
    pub(super) fn new(group: Arc<dyn Group>, batches: Batches, config: &Config) -> Self {
        let keys = if config.forced_keys_in_memory { Keys::InMemory } else { Keys::OnDisk };
        Self { group, batches, pacer: config.pacing.clone(), keys }
    }

    /// True if batches may be [ordered](Batch::ordered). Until then, each command of a chain waits for the previous one's commit.
    pub(super) fn may_order(&self, basis: &Basis) -> bool {
        self.keys == Keys::OnDisk && basis.shard.state.program.version().allows(ClusterVersion::LINKED_COMMANDS)
    }

    /// Proposes a record that changes nothing but the shard's time.
    pub(super) async fn propose_time(
        &mut self,
        term: Term,
        time_micros: u64,
        basis: &mut Basis,
        pipeline: &mut Pipeline,
    ) {
        let number = basis.seams.random.next_u128().to_le_bytes();
        let request =
            RequestKey { scope: Scope(number), fingerprint: Fingerprint(number), origin: KeyOrigin::Internal };
        let records = vec![Record::of_system(SystemRecord::Time, request, time_micros)];

        let draft = Draft { number: pipeline.next_batch(), records, after: vec![None], ..Draft::default() };
        self.propose(term, draft, basis, pipeline).await;
    }

    pub(super) async fn propose(&mut self, term: Term, mut draft: Draft, basis: &mut Basis, pipeline: &mut Pipeline) {
        if planted::is(Bug::AcknowledgeBeforeCommit) {
            let seen = basis.shard.seen();
            draft.decided.drain(..).for_each(|decided| decided.answer(seen));
        }

        let mishap = simulation::mishap();
        if let Some(Mishap::DropsRecord(place)) = mishap
            && let Some(place) = place.checked_rem(draft.records.len())
        {
            draft.records[place].base_version += u64::from(u32::MAX);
        }

        self.batches.records.record(draft.records.len() as f64);
        let span = note_proposal(&basis.shard, &draft.decided, basis.seams.clock.now());
        let batch = encode(basis, term, self.keys, draft.is_ordered, draft.records);
        let batch = Arc::new(batch.traced(span.as_ref().and_then(TimedSpan::traceparent)));

        // The machine gets the states after the records, so that this replica need not compute them again.
        basis.shard.machine().expect(batch.clone(), draft.after);
        basis.speculation.proposed(draft.number);
        let is_large = draft.state_bytes >= RESERVED_BYTES_MIN;
        let reservation = is_large.then(|| basis.shard.state.residency.reserve(draft.state_bytes));
        let commands = draft.decided.iter().filter(|decided| !matches!(decided, Recorded::Relative)).count();
        let in_flight = pipeline.begin(draft.number, draft.decided, reservation);

        // The group calls this once the batch is committed and applied. Only then are its commands answered.
        let (commit_seconds, clock) = (self.batches.commit_seconds.clone(), basis.seams.clock.clone());
        let proposed_at = clock.now();
        let done = move |result| {
            drop(span);
            if matches!(result, Proposed::Applied(_)) {
                commit_seconds.record(clock.now().since(proposed_at).as_secs_f64());
            }
            in_flight.finish(result);
        };

        let done: Done = if mishap == Some(Mishap::LosesOutcome) {
            drop(done);
            Box::new(drop)
        } else {
            Box::new(done)
        };
        match &self.pacer {
            Some(pacer) => {
                pacer.propose(Proposal { group: self.group.clone(), term, batch, done, commands }, &basis.seams).await;
            }
            None => self.group.propose(term, batch, done).await,
        }
    }
}

fn encode(basis: &Basis, term: Term, keys: Keys, is_ordered: bool, records: Vec<Record>) -> Batch {
    let has_keys = basis.speculation.in_flight_len() > 0 || !basis.shard.machine().window.is_empty();
    let gap = basis.time.gap().filter(|_| has_keys);
    if is_ordered { Batch::ordered(term, gap, records) } else { Batch::with_keys(term, keys, gap, records) }
}
