//! Changes a closed store as a bug or faulty memory would: with valid checksums. For tests only.

use redb::Durability;
use redb::ReadableTable;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

use super::background::removal::RemovalMark;
use super::file::{self, File};
use super::gate::GateSwitch;
use super::layout::{self, GENERATION_BYTES};
use super::place::Place;
use super::tables::Table;
use super::{Config, Error, StoredEvent};
use crate::disk::Disk;

/// May change an event, and returns whether it has.
pub type Change<'a> = &'a mut dyn FnMut(&EntityKey, &mut StoredEvent) -> bool;

/// Offers the shard's events to `change` until it has changed one, and stores that. Returns false if it has changed none.
pub fn change_event(disk: &dyn Disk, shard: ShardId, change: Change<'_>) -> Result<bool, Error> {
    let config = Config::default();
    let (file, _) = File::open(disk, &config.file_name, &config, GateSwitch::default())?;
    let changed = changed_row(&file, shard, change)?;
    if let Some([key, row]) = &changed {
        let writing = file::begin_write(&file.database, Durability::Immediate)?;
        writing.open_table(Table::Events.definition()).map_err(redb::Error::from)?.insert(&key[..], &row[..])?;
        writing.commit().map_err(redb::Error::from)?;
    }
    file.database.close().map_err(redb::Error::from)?;
    Ok(changed.is_some())
}

/// Moves the heads of deleted entities in among the others, where releases before 0.3.0 have them.
#[cfg(test)]
pub(super) fn mix_deleted_heads(disk: &dyn Disk) -> Result<(), Error> {
    let config = Config::default();
    let (file, _) = File::open(disk, &config.file_name, &config, GateSwitch::default())?;
    let writing = file::begin_write(&file.database, Durability::Immediate)?;
    {
        let open = |table: Table| writing.open_table(table.definition()).map_err(redb::Error::from);
        let (mut deleted, mut entities) = (open(Table::Deleted)?, open(Table::Entity)?);
        while let Some((key, row)) = deleted.pop_first()? {
            entities.insert(key.value(), row.value())?;
        }
    }
    writing.commit().map_err(redb::Error::from)?;
    Ok(file.database.close().map_err(redb::Error::from)?)
}

fn changed_row(file: &File, shard: ShardId, change: Change<'_>) -> Result<Option<[Vec<u8>; 2]>, Error> {
    let reading = file.begin_read()?;
    let Some(place) = file::shard_heads(&reading)?.get(&shard).map(|head| Place::of(shard, head)) else {
        return Ok(None);
    };
    let open = |table: Table| reading.open_table(table.definition()).map_err(redb::Error::from);
    let (rows, marks) = (open(Table::Events)?, open(Table::Removal)?);
    let (first, end) = (place.entities().key(&[]), place.entities().end());
    for row in rows.range(first.as_slice()..end.as_slice())? {
        let (key, row) = row?;
        let key = key.value();
        let damaged = |error| Error::damaged(Table::Events.name(), key, error);
        let entity_key = layout::entity_of_events_key(key).map_err(damaged)?;
        let entity = layout::decode_name(&entity_key[GENERATION_BYTES..]).map_err(damaged)?;
        let begins = RemovalMark::read(&marks, entity_key)?.events_before;
        let mut events = layout::decode_events(key, row.value()).map_err(damaged)?;
        if place.holds(&entity) && events.iter_mut().any(|event| event.version >= begins && change(&entity, event)) {
            return Ok(Some([key.to_vec(), layout::encode_events(key, &events)]));
        }
    }
    Ok(None)
}
