//! Moves unsaved sums to the store. One record has the sums and cursors of some entities, together with the groups and totals that
//! they change, so each event is saved once whichever owner does it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use berth_node_storage::record::AgendaChange;
use berth_node_storage::store;
use berth_shared::key::EntityKey;
use berth_shared::rollup::{Period, Slot, Sums};

use super::Writer;
use crate::Shard;
use crate::maintenance::driver::Wait;
use crate::state::rollups::rows::{EntitySums, read_sums, write_sums};
use crate::state::rollups::{Unsaved, keys};

/// The memory of the sums that one record saves.
const RECORD_BYTES: usize = 256 * 1024;

/// Passes over all entities with unsaved sums, whenever the counter wants that.
#[derive(Default)]
pub(super) struct Saving {
    /// The last entity that was saved, during a pass.
    after: Option<EntityKey>,
}

/// The sums of one record.
struct Taken {
    entities: Vec<(EntityKey, Unsaved)>,
    /// Those of their slots whose groups are missing, and will be built from the entities' rows.
    ungrouped: BTreeSet<Slot>,
    /// The kind's marks, if they have to change.
    marks: Option<AgendaChange>,
}

impl Saving {
    /// Returns true if there may be more to do.
    pub(super) async fn step(&mut self, writer: &mut Writer, id: u64, now_millis: i64) -> Result<bool, Wait> {
        let shard = writer.shard();
        if shard.lacks_room() {
            return Ok(false);
        }
        if self.after.is_none() && !writer.counter(id, |counter| std::mem::take(&mut counter.wants_save))? {
            return Ok(false);
        }

        let kept_from = writer.kept_from(id, now_millis)?;
        let _moving = shard.state.rollups.moving.write().await;
        let after = self.after.take();
        let taken = take(&shard, id, after.as_ref()).ok_or(Wait::Commit)?;
        self.after = taken.entities.last().map(|(key, _)| key.clone());
        if self.after.is_none() {
            // Entities that had to wait for room can go on.
            return Ok(after.is_some());
        }

        let rows = rows(&shard, id, taken, &kept_from).await.map_err(|error| writer.give_up(error.into()))?;
        writer.commit(rows).await?;
        writer.counter(id, |counter| counter.is_saving = false)?;
        Ok(true)
    }
}

/// `None` if the session has ended.
fn take(shard: &Shard, id: u64, after: Option<&EntityKey>) -> Option<Taken> {
    let machine = &mut *shard.machine();
    let stored = &machine.agenda.rollups;
    let counter = machine.rollups.counter(id)?;

    // The removal of an erased entity's rows would take the sums of its successor too.
    let entities = counter.take_after(after, RECORD_BYTES, |key| stored.is_erasing(key));
    counter.is_saving = !entities.is_empty();
    let slots = entities.iter().flat_map(|(_, unsaved)| &unsaved.cells).map(|cell| cell.slot);
    let ungrouped = slots.filter(|slot| counter.ungrouped.contains(slot)).collect();

    let saved = stored.marks.get(counter.kind)?;
    let mut marks = saved.clone();
    let mark = marks.entry(id);
    mark.complete_from_micros = mark.complete_from_micros.max(counter.complete_from_micros);
    mark.state_versions.merge(&counter.state_versions);
    Some(Taken { entities, ungrouped, marks: (marks != *saved).then(|| marks.row(counter.kind)) })
}

/// Adds the taken sums to the stored ones.
async fn rows(
    shard: &Shard,
    id: u64,
    taken: Taken,
    kept_from: &[(Period, i64)],
) -> Result<Vec<AgendaChange>, store::Error> {
    let has_expired =
        |slot: Slot| kept_from.iter().any(|(period, from)| slot.period == Some(*period) && slot.start < *from);
    let mut own: BTreeMap<Bytes, &EntitySums> = BTreeMap::new();
    let mut groups: BTreeMap<Bytes, Sums> = BTreeMap::new();
    for (entity, unsaved) in &taken.entities {
        for cell in unsaved.cells.iter().filter(|cell| !has_expired(cell.slot)) {
            own.insert(keys::entity_sums(id, cell.slot, entity, &cell.group), &cell.own);
            if !taken.ungrouped.contains(&cell.slot) {
                for key in keys::derived_from(id, cell.slot, &cell.group) {
                    groups.entry(key).or_default().merge(&cell.own.sums);
                }
            }
        }
    }

    let mut rows = Vec::from_iter(taken.marks.clone());
    let stored = shard.rollup_rows(own.keys().cloned().collect(), EntitySums::read).await?;
    for ((key, added), mut sums) in own.into_iter().zip(stored) {
        sums.merge(added);
        rows.push(AgendaChange { key, row: Some(sums.write()) });
    }

    let stored = shard.rollup_rows(groups.keys().cloned().collect(), read_sums).await?;
    for ((key, added), mut sums) in groups.into_iter().zip(stored) {
        sums.merge(&added);
        rows.push(AgendaChange { key, row: Some(write_sums(&sums)) });
    }

    let cursors: Vec<Bytes> = taken.entities.iter().map(|(entity, _)| keys::cursor(id, entity)).collect();
    let stored = shard.rollup_cursors(cursors.clone()).await?;
    for ((key, cursor), (_, unsaved)) in cursors.into_iter().zip(stored).zip(&taken.entities) {
        rows.push(AgendaChange { key, row: Some(cursor.after(&unsaved.turns).at(unsaved.version).write()) });
    }
    Ok(rows)
}
