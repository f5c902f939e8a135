//! Makes a leader the shard's [`Caretaker`] when its blank entry stays uncommitted (rule R5). It reads the entries that are not
//! applied, once in a term. Whether the leader has a lease is not its concern.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_shard::Shard;
use berth_node_shard::caretaker::Caretaker;
use berth_node_storage::journal::{Journal, Payload};
use berth_shared::ids::Term;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{BootInstant, Seams};

/// A blank entry is normally committed long before this time.
const OVERDUE_AFTER: TimeLimit = TimeLimit::from_secs(1).plus_trips(4);
/// Pause after the entries could not be read.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Bytes of entries that are read at once.
const READ_BYTES_MAX: u64 = 256 << 10;

/// The time of one replica between its election and the commit of its blank entry.
pub(super) struct Interregnum {
    shard: Arc<Shard>,
    journal: Journal,
    seams: Seams,
    current: Mutex<Option<Current>>,
}

struct Current {
    term: Term,
    /// When the entries are to be read; `None` once that has begun.
    due: Option<BootInstant>,
    caretaker: Option<Arc<Caretaker>>,
}

impl Interregnum {
    pub(super) fn new(shard: Arc<Shard>, journal: Journal, seams: Seams) -> Arc<Self> {
        Arc::new(Self { shard, journal, seams, current: Mutex::new(None) })
    }

    /// To be called regularly, with the term in which this replica leads and is not the owner yet.
    pub(super) fn look(self: &Arc<Self>, term: Option<Term>, now: BootInstant) {
        let mut current = self.current.lock();
        current.take_if(|current| Some(current.term) != term);
        let Some(term) = term else { return };

        let due = Some(now + self.seams.time(OVERDUE_AFTER));
        let current = current.get_or_insert(Current { term, due, caretaker: None });
        if current.due.take_if(|due| now >= *due && self.has_applied_committed()).is_some() {
            self.seams.spawner.spawn(self.clone().appoint(term));
        }
    }

    pub(super) fn caretaker(&self) -> Option<Arc<Caretaker>> {
        self.current.lock().as_ref()?.caretaker.clone()
    }

    /// Until then, entries would be in doubt for no reason.
    fn has_applied_committed(&self) -> bool {
        let applied = self.shard.machine().head().applied;
        applied.is_some() && applied >= self.journal.committed(self.shard.id())
    }

    async fn appoint(self: Arc<Self>, term: Term) {
        let shard = self.shard.id();
        let found = self.read_doubts(term).await;
        let mut current = self.current.lock();
        let Some(current) = current.as_mut().filter(|current| current.term == term) else { return };
        match found {
            Ok(caretaker) => {
                let serves_reads = caretaker.is_some();
                tracing::warn!(%shard, serves_reads, "no commands can run until another replica has caught up");
                current.caretaker = caretaker.map(Arc::new);
            }
            Err(error) => {
                tracing::warn!(%shard, %error, "cannot read the entries that are not applied");
                current.due = Some(self.seams.clock.now() + RETRY_PAUSE);
            }
        }
    }

    /// Reads up to the blank entry of `term`. `None` if the whole shard is in doubt.
    async fn read_doubts(&self, term: Term) -> io::Result<Option<Caretaker>> {
        let shard = self.shard.id();
        let mut caretaker = Caretaker::new(term);
        let mut next = self.shard.seen().index + 1;
        loop {
            let end = self.journal.log_state(shard).last.map_or(0, |last| last.index + 1).max(next);
            let entries = self.journal.entries_within(shard, next..end, READ_BYTES_MAX).await?;
            if entries.first().is_none_or(|first| first.log_id.index != next) {
                return Err(io::Error::other(format!("the log lacks entry {next}")));
            }

            for entry in entries {
                if entry.log_id.term >= term {
                    return Ok(Some(caretaker));
                }
                if let Payload::Batch(batch) = &entry.payload {
                    let Some(rest) = caretaker.doubting(batch) else { return Ok(None) };
                    caretaker = rest;
                }
                next += 1;
            }
        }
    }
}
