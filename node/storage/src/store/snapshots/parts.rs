//! Takes a snapshot apart, so that its entities can be divided among other shards.

use bytes::Bytes;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

use super::chunk::{FileRow, Received, SnapshotError, own_part};
use crate::record::AgendaChange;
use crate::store::keys::{KeyName, KeyRow};
use crate::store::layout::{self, EntityHead, GENERATION_BYTES, RowError};
use crate::store::model::{EntityChange, OutcomeRow, ShardHead, Snapshot};
use crate::store::tables::Table;

/// A part of a shard's content.
#[derive(Clone, Debug)]
pub enum SnapshotItem {
    /// Some events of an entity, which follow those of the part before, with its snapshot at the last.
    Entity(EntityChange),
    Outcome(OutcomeRow),
    Agenda(AgendaChange),
    Key(KeyName, KeyRow),
}

/// Reads the chunks of one snapshot.
pub struct Parts {
    received: Received,
    entity: Option<(EntityKey, EntityHead, Option<Snapshot>)>,
}

impl Parts {
    pub fn new(shard: ShardId) -> Self {
        Self { received: Received::new(shard, 0), entity: None }
    }

    /// Head of the shard, once the first chunk was taken.
    pub fn head(&self) -> Option<&ShardHead> {
        self.received.head()
    }

    /// The entity whose rows came last.
    pub fn entity(&self) -> Option<&EntityKey> {
        self.entity.as_ref().map(|(key, ..)| key)
    }

    /// Verifies the next chunk, and returns what is in it.
    pub fn take(&mut self, chunk: &Bytes) -> Result<Vec<SnapshotItem>, SnapshotError> {
        let taken = self.received.take(chunk)?;
        self.received = taken.received;
        let mut parts = Vec::with_capacity(taken.rows.len());
        parts.extend(taken.agenda.into_iter().map(SnapshotItem::Agenda));
        for row in taken.rows {
            let table = row.kind.name();
            parts.extend(self.read(row).map_err(|error| SnapshotError::Row { table, error })?);
        }
        Ok(parts)
    }

    fn read(&mut self, FileRow { kind, key, row }: FileRow) -> Result<Option<SnapshotItem>, RowError> {
        match kind {
            Table::Entity => {
                self.entity = Some((entity_key(&key)?, layout::decode_entity(&key, &row)?, None));
            }
            Table::Snapshot => {
                let snapshot = layout::decode_snapshot(&key, &row)?;
                self.entity.as_mut().ok_or(RowError::Field("an entity"))?.2 = Some(snapshot);
            }
            Table::Events => {
                let events = layout::decode_events(&key, &row)?;
                let (key, head, snapshot) = self.entity.as_mut().ok_or(RowError::Field("an entity"))?;
                let version = events.last().map_or(0, |event| event.version);
                let is_last = version == head.version;
                return Ok(Some(SnapshotItem::Entity(EntityChange {
                    key: key.clone(),
                    version,
                    deleted: is_last && head.deleted,
                    events,
                    snapshot: snapshot.take_if(|snapshot| snapshot.version <= version),
                    beginning: None,
                })));
            }
            Table::Outcome => return layout::decode_outcome(&key, &row).map(|row| Some(SnapshotItem::Outcome(row))),
            Table::Key => {
                let outcome = KeyRow::decode(layout::decode_plain(kind, &key, &row)?)?;
                return Ok(Some(SnapshotItem::Key(KeyName::decode(own_part(kind, &key))?, outcome)));
            }
            // The caller adds the agenda. The other tables describe the shard, and are made anew for each new one.
            _ => {}
        }
        Ok(None)
    }
}

pub(in crate::store) fn entity_key(key: &[u8]) -> Result<EntityKey, RowError> {
    layout::decode_name(key.get(GENERATION_BYTES..).unwrap_or_default())
}

impl std::fmt::Debug for Parts {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Parts").field("head", &self.head()).finish_non_exhaustive()
    }
}
