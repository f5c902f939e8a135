//! The machine's rules for forgetting deleted entities, and for the entities that begin afterwards. Replicas compare versions, so all
//! of them must forget an entity at the same entry. Pure.

use berth_node_storage::record::{Batch, Record};
use berth_node_storage::store::EntityChange;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::is_beginning;

use super::Machine;
use crate::state::agenda::forgotten_by;
use crate::state::entities::Head;

impl Machine {
    /// Forgets the entities that the batch's last record names, unless they have changed since the owner has listed them.
    pub(super) fn forget(&mut self, batch: &Batch, changes: &mut Vec<EntityChange>) {
        for (key, version) in forgotten_by(batch) {
            let is_as_listed =
                |head: Head| head.version == version && (head.deleted || planted::is(Bug::ForgetLiveEntity));
            if !self.has_lost(&key) && self.entities.head(&key).is_some_and(is_as_listed) {
                self.entities.remove(&key);
                self.derived.forget(&key, self.head.shard_time_micros);
                changes.push(EntityChange::forgetting(key));
            }
        }
    }

    /// True if the record may be the first of an entity whose kind has a floor. That needs no flag, and it stays true if the archive
    /// replaces the record's events by erasures.
    pub(super) fn begins_at_floor(&self, record: &Record) -> bool {
        self.agenda.floors.get(record.key.kind()).is_some_and(|floor| floor.version == record.base_version)
            && record.events.first().is_some_and(|first| is_beginning(&first.event_type, &first.data))
    }
}
