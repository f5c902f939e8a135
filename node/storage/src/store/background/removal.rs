//! Removes what an erasure or a trim makes unreadable, in steps of bounded size: the replies under an entity's idempotency keys, and
//! the events and snapshots before the beginning of its history. Blocking; callers decide when.
//!
//! The transaction of the erasure or trim only writes a *mark* for the entity. Reads and snapshots obey it at once, and the steps
//! work it off, also after a restart. Marks never leave their node. They are the rows of the table `removals`:
//!
//! | bytes | field |
//! | --- | --- |
//! | 8 | keys with a lower version of the entity have no reply; 0 if all are rewritten |
//! | 8 | events with a lower version do not exist; 0 if all are removed |
//! | … | the key in the table `keys` at which the rewriting continues, without the prefix |

use std::ops::Range;

use redb::{Database, Durability, ReadTransaction, ReadableTable, WriteTransaction};

use berth_shared::ids::Version;

use crate::store::file::{self, Bytes, Written};
use crate::store::keys::{self, KeyRow, SegmentId};
use crate::store::layout::{self, GENERATION_BYTES, RowError};
use crate::store::model::Prefix;
use crate::store::tables::Table;
use crate::store::{Error, earlier};

/// The cost of changing rows at a new place, besides their own bytes: a leaf and the branch above it.
const PLACE_BYTES: usize = 8192;
/// The cost of a lookup that changes nothing, so that the time of a step is bounded too.
const LOOKUP_BYTES: usize = 128;

type Opened<'t> = redb::Table<'t, Bytes, Bytes>;

/// The rows of one entity that are still to be removed. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct RemovalMark {
    pub(in crate::store) replies_before: Version,
    pub(in crate::store) events_before: Version,
    pub(in crate::store) from: Vec<u8>,
}

/// Marks in memory, each with the whole key of its entity.
pub(in crate::store) type Marks = Vec<(Vec<u8>, RemovalMark)>;

impl RemovalMark {
    /// The mark of the entity with this whole key.
    pub(in crate::store) fn read(marks: &impl ReadableTable<Bytes, Bytes>, entity_key: &[u8]) -> Result<Self, Error> {
        let Some(row) = marks.get(entity_key)? else { return Ok(Self::default()) };
        let mark = layout::decode_plain(Table::Removal, entity_key, row.value()).and_then(Self::decode);
        mark.map_err(|error| Error::damaged(Table::Removal.name(), entity_key, error))
    }

    /// The mark of the entity that a whole key of the table `keys` names.
    pub(in crate::store) fn of_key(marks: &impl ReadableTable<Bytes, Bytes>, key: &[u8]) -> Result<Self, Error> {
        let (prefix, own) = key.split_at(GENERATION_BYTES);
        keys::name_of(own).map_or(Ok(Self::default()), |name| Self::read(marks, &[prefix, name].concat()))
    }

    /// Stores the mark, or removes it if nothing is left to do.
    pub(in crate::store) fn write(
        &self,
        marks: &mut Opened<'_>,
        written: &mut Written,
        entity_key: &[u8],
    ) -> Result<(), Error> {
        if (self.replies_before, self.events_before) == (0, 0) {
            return file::remove(marks, written, entity_key);
        }
        file::insert(marks, written, entity_key, &layout::encode_plain(Table::Removal, entity_key, &self.encode()))
    }

    /// Returns a stored row of the table `keys` without its reply; `None` if it stays as it is.
    pub(in crate::store) fn blanked(&self, key: &[u8], row: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if self.replies_before == 0 {
            return Ok(None);
        }
        let blank = || {
            let fields = layout::decode_plain(Table::Key, key, row)?;
            let is_erased = KeyRow::decode(fields)?.version < self.replies_before;
            let erased = keys::erased(fields)?;
            Ok((is_erased && erased != fields).then(|| layout::encode_plain(Table::Key, key, &erased)))
        };
        blank().map_err(|error| Error::damaged(Table::Key.name(), key, error))
    }

    pub(in crate::store) fn encode(&self) -> Vec<u8> {
        [&self.replies_before.to_le_bytes()[..], &self.events_before.to_le_bytes(), &self.from].concat()
    }

    pub(in crate::store) fn decode(row: &[u8]) -> Result<Self, RowError> {
        let invalid = RowError::Field("the mark of a removal");
        let (replies, rest) = row.split_first_chunk().ok_or(invalid)?;
        let (events, from) = rest.split_first_chunk().ok_or(invalid)?;
        let (replies_before, events_before) = (Version::from_le_bytes(*replies), Version::from_le_bytes(*events));
        Ok(Self { replies_before, events_before, from: from.to_vec() })
    }
}

/// The prefix of the first mark in the file.
pub(in crate::store) fn first_prefix(transaction: &ReadTransaction) -> Result<Option<Prefix>, Error> {
    let marks = transaction.open_table(Table::Removal.definition()).map_err(redb::Error::from)?;
    let Some((key, _)) = marks.first()? else { return Ok(None) };
    let prefix = layout::generation_of_key(key.value());
    let (shard, generation) = prefix.map_err(|error| Error::damaged(Table::Removal.name(), key.value(), error))?;
    Ok(Some(Prefix { shard, generation }))
}

/// Works off marks under `prefix`, in one transaction without an fsync that changes about `bytes_max`.
pub(in crate::store) fn step(database: &Database, prefix: Prefix, bytes_max: usize) -> Result<Written, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let mut step = Step { bytes_left: bytes_max, written: Written::default() };
    {
        let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
        let (mut marks, mut events, mut keys) = (open(Table::Removal)?, open(Table::Events)?, open(Table::Key)?);
        let mut earlier = open(Table::Earlier)?;
        while step.bytes_left > 0
            && let Some(entity_key) = first_key(&marks, &prefix.key(&[]), &prefix.end())?
        {
            let mut mark = RemovalMark::read(&marks, &entity_key)?;
            step.remove_events([&mut events, &mut earlier], &entity_key, &mut mark)?;
            step.blank_replies(&mut keys, &entity_key, &mut mark)?;
            mark.write(&mut marks, &mut step.written, &entity_key)?;
            step.spend(LOOKUP_BYTES);
        }
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(step.written)
}

/// Blanks replies in `transaction` until about `bytes_max` are changed. Returns the marks that are left.
pub(in crate::store) fn blank(
    transaction: &WriteTransaction,
    written: &mut Written,
    mut marks: Marks,
    bytes_max: usize,
) -> Result<Marks, Error> {
    let mut keys = transaction.open_table(Table::Key.definition()).map_err(redb::Error::from)?;
    let mut step = Step { bytes_left: bytes_max, written: *written };
    for (entity_key, mark) in &mut marks {
        step.blank_replies(&mut keys, entity_key, mark)?;
    }
    marks.retain(|(_, mark)| mark.replies_before > 0);
    *written = step.written;
    Ok(marks)
}

/// One transaction. While it has bytes left it takes another row, so a single row may exceed them.
struct Step {
    bytes_left: usize,
    written: Written,
}

impl Step {
    fn spend(&mut self, bytes: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
    }

    fn remove_events(
        &mut self,
        [events, earlier]: [&mut Opened<'_>; 2],
        entity_key: &[u8],
        mark: &mut RemovalMark,
    ) -> Result<(), Error> {
        if mark.events_before == 0 {
            return Ok(());
        }
        let [start, end] = [0, mark.events_before].map(|version| layout::events_key(entity_key, version));
        if self.remove(earlier, &earlier::before(entity_key, mark.events_before))?
            && self.remove(events, &(start..end))?
        {
            mark.events_before = 0;
        }
        self.spend(PLACE_BYTES);
        Ok(())
    }

    /// Returns true if no row of the range is left.
    fn remove(&mut self, table: &mut Opened<'_>, keys: &Range<Vec<u8>>) -> Result<bool, Error> {
        let (mut old, mut is_all) = (Vec::new(), true);
        for row in table.range(keys.start.as_slice()..keys.end.as_slice())? {
            if self.bytes_left == 0 {
                is_all = false;
                break;
            }
            let (key, row) = row?;
            self.spend(key.value().len() + row.value().len());
            old.push(key.value().to_vec());
        }
        old.iter().try_for_each(|key| file::remove(table, &mut self.written, key))?;
        Ok(is_all)
    }

    /// Visits the segments that the table has, so it needs no shard's list of them, and includes those that have expired.
    fn blank_replies(&mut self, keys: &mut Opened<'_>, entity_key: &[u8], mark: &mut RemovalMark) -> Result<(), Error> {
        let (prefix, name) = entity_key.split_at(GENERATION_BYTES);
        // No lane has this number, and no kind begins with this byte, which UTF-8 never uses.
        let last: &[u8] = &[u8::MAX];
        while mark.replies_before > 0 && self.bytes_left > 0 {
            let from = [prefix, &mark.from].concat();
            let Some(first) = first_key(keys, &from, &[prefix, last].concat())? else {
                (mark.replies_before, mark.from) = (0, Vec::new());
                break;
            };
            let damaged = || Error::damaged(Table::Key.name(), &first, RowError::Field("a segment's number"));
            let segment = SegmentId::of_key(&first[GENERATION_BYTES..]).ok_or_else(damaged)?.prefix();
            let [start, end] = [0, 1].map(|after_name| [prefix, &segment, name, &[after_name]].concat());
            let (start, mut blanked) = (start.max(from), Vec::new());
            mark.from = [&segment[..], last].concat();
            for row in keys.range(start.as_slice()..end.as_slice())? {
                let (key, row) = row?;
                if self.bytes_left == 0 {
                    mark.from = key.value()[GENERATION_BYTES..].to_vec();
                    break;
                }
                self.spend(key.value().len() + row.value().len());
                blanked.extend(mark.blanked(key.value(), row.value())?.map(|row| (key.value().to_vec(), row)));
            }
            self.spend(if blanked.is_empty() { LOOKUP_BYTES } else { PLACE_BYTES });
            blanked.iter().try_for_each(|(key, row)| file::insert(keys, &mut self.written, key, row))?;
        }
        Ok(())
    }
}

fn first_key(table: &Opened<'_>, start: &[u8], end: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    Ok(table.range(start..end)?.next().transpose()?.map(|(key, _)| key.value().to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored sample.
    #[test]
    fn a_mark_has_these_bytes() {
        let mark = RemovalMark { replies_before: 0x0102, events_before: 3, from: b"next".to_vec() };
        let row = b"\x02\x01\0\0\0\0\0\0\x03\0\0\0\0\0\0\0next";
        assert_eq!((mark.encode(), RemovalMark::decode(row)), (row.to_vec(), Ok(mark)));
        assert!(RemovalMark::decode(&row[..15]).is_err());
    }
}
