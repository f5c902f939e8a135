//! Tells how far a replica's derived rows are, and writes those that background work adds. That work is not part of this layer.

use berth_node_storage::store;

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
