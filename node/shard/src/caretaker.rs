//! Says which reads a *caretaker* may answer: a leader that has a quorum's votes, but cannot commit its blank entry (rule R5). That
//! is so while the other voters that run are far behind, or have no room to catch up. Pure.
//!
//! Like every leader, it has all committed entries in its log. But of the last ones, it does not know whether they are committed:
//! the former owner may have acknowledged them, or a later one may remove them. Whatever those entries change is *in doubt*.
//! Everything else is the same either way, so the applied state is the newest.

use std::collections::BTreeSet;

use berth_node_storage::record::{Batch, Record, RowSort};
use berth_shared::ids::Term;
use berth_shared::key::EntityKey;

#[derive(Debug)]
pub struct Caretaker {
    pub term: Term,
    /// The hashes of the families in doubt. Bounded by the entries that are not applied.
    doubtful: BTreeSet<u64>,
}

impl Caretaker {
    pub fn new(term: Term) -> Self {
        Self { term, doubtful: BTreeSet::new() }
    }

    /// Takes in a batch that is in the log, and not applied. `None` if that puts the whole shard in doubt.
    pub fn doubting(mut self, batch: &Batch) -> Option<Self> {
        if batch.split().is_some() || batch.incarnation().is_some() || batch.records().iter().any(concerns_shard) {
            return None;
        }
        let of_entities = batch.records().iter().filter(|record| record.system().is_none());
        self.doubtful.extend(of_entities.map(|record| record.key.hash64()));
        Some(self)
    }

    pub fn is_sure_of(&self, key: &EntityKey) -> bool {
        !self.doubtful.contains(&key.hash64())
    }

    pub fn is_sure_of_all(&self) -> bool {
        self.doubtful.is_empty()
    }
}

/// True if a record may change the answer to a read outside its own family.
fn concerns_shard(record: &Record) -> bool {
    let mut sorts = record.agenda.iter().flat_map(|agenda| &agenda.rows).map(|change| RowSort::of(&change.key));
    sorts.any(|sort| match sort {
        // Reads see no messages, timers, calls or idempotency keys.
        RowSort::Extensions
        | RowSort::Received
        | RowSort::Parked
        | RowSort::Sent
        | RowSort::Timer
        | RowSort::Postponed
        | RowSort::Backlogged
        | RowSort::Sequence
        | RowSort::Call
        | RowSort::CallMark
        | RowSort::CallerDeleted
        | RowSort::CallerErased
        | RowSort::Question => false,
        // The record of an entity has these only for its own family.
        RowSort::Erasure | RowSort::Sweep | RowSort::Undeletion => record.system().is_some(),
        _ => true,
    })
}

#[cfg(test)]
mod tests {
    use berth_node_storage::record::{Agenda, AgendaChange, Fingerprint, KeyOrigin, RequestKey, Scope, SystemRecord};

    use super::*;

    fn of_shard(sort: RowSort) -> Record {
        let request =
            RequestKey { scope: Scope([0; 16]), fingerprint: Fingerprint([0; 16]), origin: KeyOrigin::Internal };
        let rows = vec![AgendaChange { key: sort.prefix().into(), row: None }];
        let agenda = Some(Box::new(Agenda { received: None, rows }));
        Record { agenda, ..Record::of_system(SystemRecord::Agenda, request, 1) }
    }

    fn after(record: Record) -> Option<Caretaker> {
        Caretaker::new(2).doubting(&Batch::new(1, vec![record]))
    }

    #[test]
    fn a_record_puts_its_family_in_doubt() {
        let [ann, bob] = ["ann", "bob"].map(|id| EntityKey::new("cart", id).unwrap());
        let caretaker = after(Record { key: ann.clone(), ..of_shard(RowSort::Sent) }).unwrap();
        assert!(!caretaker.is_sure_of(&ann) && !caretaker.is_sure_of_all());
        assert!(!caretaker.is_sure_of(&EntityKey::new("cart.line", "ann/1").unwrap()));
        assert!(caretaker.is_sure_of(&bob));
    }

    #[test]
    fn changes_of_the_whole_shard_allow_no_reads() {
        assert!(after(of_shard(RowSort::Sent)).unwrap().is_sure_of_all());
        for sort in [RowSort::Deployment, RowSort::Forgotten, RowSort::Sweep] {
            assert!(after(of_shard(sort)).is_none(), "{sort:?}");
        }
        assert!(Caretaker::new(2).doubting(&Batch::of_incarnation(1, 1)).is_none());
    }
}
