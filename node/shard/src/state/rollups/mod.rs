//! The sums of roll-ups: their rows in the agenda, and the owner's *tail* of sums that are not saved yet. `README.md` beside
//! this file has the rules.

mod counter;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub(crate) mod keys;
mod marks;
pub(crate) mod rows;
mod tail;
mod unsaved;
pub(crate) mod walk;

use std::collections::BTreeSet;

use bytes::Bytes;
use tokio::sync::{Notify, RwLock};

use berth_node_storage::record::{AgendaChange, RowSort};
use berth_node_storage::store::{self, Table};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

pub(crate) use counter::{Counter, Obstacle, Rest};
pub use marks::Marks;
pub(crate) use marks::Stored;
pub(crate) use tail::{Session, Tail};
pub(crate) use unsaved::Unsaved;

use crate::Shard;
use rows::{Cursor, EntitySums};

/// Coordinates the owner's job with reads and with the state machine.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    /// The job holds it while sums move from the tail to the store, or leave that. A read holds it while it adds up both.
    pub(crate) moving: RwLock<()>,
    /// Notified when the job has new work.
    pub(crate) work: Notify,
}

impl Shard {
    /// The time at which the oldest event was written that this owner has counted, and not saved.
    pub fn rollups_unsaved_since_micros(&self) -> Option<u64> {
        self.machine().rollups.counters.iter().filter_map(Counter::unsaved_since_micros).min()
    }

    /// The entities that are known to have uncounted events, once for each roll-up.
    pub fn entities_behind_rollups(&self) -> usize {
        self.machine().rollups.counters.iter().map(Counter::entities_behind).sum()
    }

    /// The version up to which all roll-ups have saved an entity's events. Later ones must not be removed.
    pub(crate) async fn rolled_up_until(&self, key: &EntityKey) -> Result<Version, store::Error> {
        let mut ids: BTreeSet<u64> = self.machine().agenda.rollups.of(key.kind()).map(|mark| mark.id).collect();
        if let Some(kind) = self.registry().get(key.kind()).filter(|_| self.allows(ClusterVersion::ROLLUPS)) {
            ids.extend(kind.rollups().iter().map(|declared| declared.id));
        }
        if ids.is_empty() {
            return Ok(Version::MAX);
        }

        let cursors = self.rollup_cursors(ids.into_iter().map(|id| keys::cursor(id, key)).collect()).await?;
        Ok(cursors.iter().map(|cursor| cursor.version).min().unwrap_or_default())
    }

    /// Reads the cursors with these keys. A missing one has the version 0.
    pub(crate) async fn rollup_cursors(&self, keys: Vec<Bytes>) -> Result<Vec<Cursor>, store::Error> {
        self.rollup_rows(keys, Cursor::read).await
    }

    /// Reads rows of roll-ups. A missing one has the default value.
    pub(crate) async fn rollup_rows<T: Default + Send + 'static>(
        &self,
        keys: Vec<Bytes>,
        read: fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, store::Error> {
        let read_all = self.read_store(move |store, id| {
            let found = store.rows_at(id, Table::Agenda, &keys)?;
            let decoded = keys.iter().zip(found).map(|(key, row)| match row {
                Some(row) => read(&row).ok_or_else(|| rows::damaged(key)),
                None => Ok(T::default()),
            });
            decoded.collect::<Result<Vec<T>, store::Error>>()
        });
        read_all.await
    }
}

/// If the change concerns the sums of an entity, the time of the newest event in them. It is 0 for a removal.
pub fn written_micros(change: &AgendaChange) -> Option<u64> {
    let written = || change.row.as_deref().and_then(EntitySums::read).map_or(0, |sums| sums.written_micros);
    RowSort::EntitySums.shares_lane_with(&change.key).then(written)
}
