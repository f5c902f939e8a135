//! Tells how far a replica's derived rows are, and writes those that background work adds. That work is not part of this layer.

use bytes::Bytes;

use berth_node_storage::store::{self, Store};

use super::differences::StoredRows;
use super::maintained::{Generation, Maintained};
use crate::Shard;
use crate::state::entities::Entities;

impl Shard {
    /// True if this replica lacks rows of a declared feed or index.
    pub fn is_building(&self) -> bool {
        !self.definitions().is_empty() && self.machine().derived.is_building()
    }

    /// Ends the background work for good, before the replica is deleted or opened again.
    pub fn close_derived(&self) {
        self.machine().derived.is_closed = true;
    }

    /// Reads the index rows that a write is about to replace, for the [differences](super::differences).
    pub(crate) async fn read_index_rows(&self, keys: Vec<Bytes>) -> Result<StoredRows, store::Error> {
        if keys.is_empty() {
            return Ok(StoredRows::new());
        }
        let read = move |store: &Store, id| {
            let view = store.shard_view(id)?;
            keys.into_iter().map(|key| view.derived_row(&key).map(|row| (key, row.unwrap_or_default()))).collect()
        };
        self.read_store(read).await
    }

    /// Writes the rows that `change` adds, unless the shard's content is no longer that of `generation`.
    pub(crate) async fn write_derived(
        &self,
        generation: Generation,
        change: impl FnOnce(&mut Maintained, &mut Entities),
    ) -> Result<(), store::Error> {
        self.store.room().await?;
        let _turn = self.state.deriving.lock().await;
        let machine = &mut *self.machine();
        if Generation::of(machine) != generation || machine.derived.is_closed {
            return Ok(());
        }
        change(&mut machine.derived, &mut machine.entities);
        self.report(machine);
        match machine.derived.unwritten.is_empty() {
            true => Ok(()),
            false => self.store.write_now(machine.derived_changes()),
        }
    }
}
