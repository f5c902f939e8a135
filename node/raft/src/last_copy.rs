//! Keeps a replica that has the last copy of acknowledged writes. That happens only if the others have elected a leader while one of
//! them ran on an older copy of its disk.
//!
//! Lost writes are the end of this replica's history. So before it is deleted, replaced by a snapshot or made a member again, and
//! when it returns to a working group, it asks the leader for its own newest events. If one is missing there, it follows nobody any
//! more, and operators are told.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use berth_node_shard::group::Group;
use berth_node_shard::reads::event_check::{lacks_any, last_events};
use berth_node_shard::state::incarnation::is_of_earlier_incarnation;
use berth_node_shard::{SYSTEM_SHARD, Shard};
use berth_node_storage::journal::{Journal, Payload};
use berth_node_transport::peers::Peers;
use berth_node_transport::wire::{EventCheck, NodeRequest};
use berth_shared::ids::{LogId, NodeId};
use berth_shared::key::EntityKey;
use berth_shared::protocol::peer::{self, Class};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;

/// Entities whose events are compared. One would do, but it may have left with a split, or been erased.
const ENTITIES_MAX: usize = 16;
/// Entries that are searched for these entities, from the end of the log, and how many are read at once.
const ENTRIES_MAX: u64 = 4096;
const ENTRIES_AT_ONCE: u64 = 16;
const ANSWER_MAX: TimeLimit = TimeLimit::from_secs(3).plus_trips(4);

/// The check for one replica.
pub(super) struct LastCopy {
    shard: Arc<Shard>,
    journal: Journal,
    peers: Peers,
    seams: Seams,
    is_found: AtomicBool,
}

impl LastCopy {
    pub(super) fn new(shard: Arc<Shard>, journal: Journal, peers: Peers, seams: Seams) -> Self {
        Self { shard, journal, peers, seams, is_found: AtomicBool::new(false) }
    }

    pub(super) fn is_found(&self) -> bool {
        self.is_found.load(Ordering::Relaxed)
    }

    /// True if `leader` has all events of this replica. False also if it cannot tell at the moment.
    pub(super) async fn is_covered_by(&self, leader: NodeId) -> bool {
        if self.is_found() {
            return false;
        }
        let (shard, applied) = (self.shard.id(), self.shard.machine().head().applied);
        let Some(applied) = applied.filter(|_| shard != SYSTEM_SHARD) else { return true };
        let events = match self.last_events(applied).await {
            Ok(events) if events.is_empty() => return true,
            Ok(events) => events,
            Err(error) => {
                tracing::warn!(%shard, %error, "cannot read the newest events of a replica");
                return false;
            }
        };
        // The events may be of entries that were applied meanwhile.
        let applied = self.shard.machine().head().applied.unwrap_or(applied);
        let is_lacking = self.ask(leader, EventCheck { shard, applied, events }).await;
        if is_lacking == Some(true) && !self.is_found.swap(true, Ordering::Relaxed) {
            tracing::error!(%shard, %leader, "this replica has acknowledged writes that the owner lacks, and is kept");
        }
        is_lacking == Some(false)
    }

    async fn last_events(&self, applied: LogId) -> std::io::Result<Vec<(String, String, u64, u64)>> {
        let shard = self.shard.id();
        let kept = self.journal.log_state(shard).last_purged.map_or(0, |purged| purged.index + 1);
        let (first, mut end) = (kept.max(applied.index.saturating_sub(ENTRIES_MAX)), applied.index + 1);
        let mut keys: BTreeSet<EntityKey> = BTreeSet::new();
        while end > first && keys.len() < ENTITIES_MAX {
            let start = end.saturating_sub(ENTRIES_AT_ONCE).max(first);
            for entry in self.journal.entries(shard, start..end).await?.into_iter().rev() {
                let Payload::Batch(batch) = entry.payload else { continue };
                for record in batch.records().iter().rev().filter(|record| !record.events.is_empty()) {
                    if keys.len() < ENTITIES_MAX {
                        keys.insert(record.key.clone());
                    }
                }
            }
            end = start;
        }
        Ok(last_events(&self.shard, keys.into_iter().collect()).await?)
    }

    async fn ask(&self, leader: NodeId, check: EventCheck) -> Option<bool> {
        let payload = peer::encode(&NodeRequest::LacksEvents(check)).ok()?;
        let deadline = self.seams.clock.now() + self.seams.time(ANSWER_MAX);
        peer::decode(&self.peers.call(leader, Class::Control, payload, deadline).await.ok()?).ok()?
    }
}

/// Says whether `shard` lacks any of another replica's events; `None` if it may merely be behind.
pub(super) async fn lacks_events(shard: &Shard, group: &dyn Group, check: EventCheck) -> Option<bool> {
    let applied = shard.machine().head().applied?;
    if is_of_earlier_incarnation(check.applied.term, applied.term) {
        // An operator has recovered the shard without that replica.
        return Some(false);
    }
    if is_of_earlier_incarnation(applied.term, check.applied.term) {
        return None;
    }
    // A leader that is ahead needs no quorum to tell, and may have none until the other replica has taken its snapshot.
    if applied < check.applied && !group.confirm(group.term()?).await {
        return None;
    }
    lacks_any(shard, check.events).await.ok()
}
