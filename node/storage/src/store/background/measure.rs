//! Measures one shard by reading all its rows, in steps that each hold a transaction only briefly. So the result is not that of one
//! moment, and lacks the changes that are not in the file yet. Blocking; changes nothing.

use redb::ReadableTable;
use std::collections::BTreeMap;
use std::ops::Range;

use berth_shared::entity_permits::root_of;
use berth_shared::ids::ShardId;
use berth_shared::key::{EntityKey, hash_of};

use crate::store::layout::{self, GENERATION_BYTES};
use crate::store::place::{Place, next_key, split_name};
use crate::store::tables::Table;
use crate::store::{Error, Store};

/// Limit on the families that a measurement counts. At the limit it forgets the smaller half.
const FAMILIES_MAX: usize = 4096;

/// A measurement in progress.
#[derive(Debug)]
pub struct Measuring {
    /// Entities that are not deleted.
    pub entities: u64,
    /// Bytes of keys and rows. Index rows that the halves of a split still share count for both.
    pub bytes: u64,
    /// The bytes of states and events, by the hash of their family, with its root.
    families: BTreeMap<u64, (u64, EntityKey)>,
    shard: ShardId,
    place: Place,
    /// The keys that are not read yet, the next ones last.
    rest: Vec<(Table, Range<Vec<u8>>)>,
}

/// The result of one step of a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measured {
    Partly,
    Wholly,
    /// A snapshot or a split has replaced the shard's content, or the shard has left. The numbers mean nothing.
    Replaced,
}

impl Store {
    /// Begins to measure a shard; `None` if nothing of it was ever written.
    pub fn begin_measuring(&self, shard: ShardId) -> Option<Measuring> {
        let place = self.shared.queue.lock().place(shard)?;
        let ranges = |table| place.ranges(table, &[], None).into_iter().map(move |range| (table, range));
        let rest = Table::of_generations().flat_map(ranges).collect();
        Some(Measuring { entities: 0, bytes: 0, families: BTreeMap::new(), shard, place, rest })
    }

    /// Reads about `bytes_max` more, and at least one row. Blocks.
    pub fn measure(&self, measuring: &mut Measuring, bytes_max: u64) -> Result<Measured, Error> {
        let view = self.view(measuring.shard, |_| ())?.filter(|view| view.place == measuring.place);
        let Some(view) = view else { return Ok(Measured::Replaced) };
        let mut read = 0;
        while let Some((table, keys)) = measuring.rest.pop() {
            let rows = view.transaction.open_table(table.definition()).map_err(redb::Error::from)?;
            for row in rows.range(keys.start.as_slice()..keys.end.as_slice())? {
                let (key, row) = row?;
                let (key, row) = (key.value(), row.value());
                measuring.count(table, key, row)?;
                read += (key.len() + row.len()) as u64;
                if read >= bytes_max {
                    measuring.rest.push((table, next_key(key)..keys.end.clone()));
                    return Ok(Measured::Partly);
                }
            }
        }
        Ok(Measured::Wholly)
    }
}

impl Measuring {
    /// The root of the family with the most bytes of states and events, and those bytes. It may be an entity without relatives.
    pub fn largest_family(&self) -> Option<(u64, EntityKey)> {
        self.families.values().max().cloned()
    }

    /// Rows are sorted by kind and id. So those of a large family follow each other, and it has grown before it could be forgotten.
    fn count_for_family(&mut self, table: Table, key: &[u8], bytes: u64) -> Option<()> {
        let (kind, id) = match table {
            Table::Entity | Table::Deleted | Table::Snapshot => split_name(key)?,
            Table::Events => split_name(layout::entity_of_events_key(key).ok()?)?,
            _ => return None,
        };
        let hash = hash_of(kind, id);
        if let Some((sum, _)) = self.families.get_mut(&hash) {
            *sum += bytes;
            return Some(());
        }
        if self.families.len() >= FAMILIES_MAX {
            let mut ranked: Vec<_> = std::mem::take(&mut self.families).into_iter().collect();
            ranked.select_nth_unstable_by_key(FAMILIES_MAX / 2, |(_, (sum, _))| *sum);
            self.families.extend(ranked.split_off(FAMILIES_MAX / 2));
        }
        let entity = EntityKey::new(std::str::from_utf8(kind).ok()?, std::str::from_utf8(id).ok()?).ok()?;
        self.families.insert(hash, (bytes, root_of(&entity)));
        Some(())
    }

    fn count(&mut self, table: Table, key: &[u8], row: &[u8]) -> Result<(), Error> {
        let (name, bytes) = (key.get(GENERATION_BYTES..).unwrap_or_default(), (key.len() + row.len()) as u64);
        if self.place.is_foreign(table, name) {
            return Ok(());
        }
        self.bytes += bytes;
        self.count_for_family(table, name, bytes);
        if table == Table::Entity {
            let head = layout::decode_entity(key, row).map_err(|error| Error::damaged(table.name(), key, error))?;
            self.entities += u64::from(!head.deleted);
        }
        Ok(())
    }
}
