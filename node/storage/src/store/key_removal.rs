//! Removes data from the file's table `keys`: the replies of erased entities, and the keys of expired segments. Blocking; callers
//! decide when.

use std::ops::{Bound, Range};

use redb::{Database, Durability, ReadTransaction, ReadableTable, WriteTransaction};

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;

use super::Error;
use super::file::{self, Bytes, Written};
use super::keys::{self, Segment, SegmentId};
use super::layout::{self, GENERATION_BYTES, RowError};
use super::model::Lane;
use super::tables::Table;

/// Rows that are read before they are changed, and removed in one transaction.
const ROWS_MAX: usize = 1024;
/// The same in bytes; a single row may be larger.
const BYTES_MAX: usize = 1 << 20;

/// Blanks the replies of these entities in all segments.
pub(super) fn erase_replies<'e>(
    transaction: &WriteTransaction,
    written: &mut Written,
    (shard, generation): (ShardId, u32),
    entities: impl Iterator<Item = &'e EntityKey>,
) -> Result<(), Error> {
    let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
    let (segments, mut table) = (segments(&open(Table::Segment)?, shard, generation)?, open(Table::Key)?);
    for (entity, segment) in entities.flat_map(|entity| segments.iter().map(move |segment| (entity, segment))) {
        let prefix = layout::plain_key(shard, generation, &segment.entity_prefix(entity));
        // The prefix ends with a zero byte.
        let end = [&prefix[..prefix.len() - 1], &[1]].concat();
        let mut after = prefix;
        loop {
            let rows = page(&table, &after, &end)?;
            let Some((last, _)) = rows.last() else { break };
            after.clone_from(last);
            for (key, row) in rows {
                let erased = layout::decode_plain(Table::Key, &key, &row).and_then(keys::erased);
                let erased = erased.map_err(|error| Error::damaged(Table::Key.name(), &key, error))?;
                let erased = layout::encode_plain(Table::Key, &key, &erased);
                if erased != row {
                    file::insert(&mut table, written, &key, &erased)?;
                }
            }
        }
    }
    Ok(())
}

/// True if the file has keys whose segment was removed.
pub(super) fn has_expired(transaction: &ReadTransaction, shard: ShardId, generation: u32) -> Result<bool, Error> {
    let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
    let table = open(Table::Key)?;
    for Range { start, end } in expired_ranges(&open(Table::Segment)?, shard, generation)? {
        if table.range::<&[u8]>(start.as_slice()..end.as_slice())?.next().transpose()?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Deletes some keys whose segment was removed, in one transaction without an fsync. Returns their bytes.
pub(super) fn clear_expired(database: &Database, shard: ShardId, generation: u32) -> Result<u64, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let mut written = Written::default();
    {
        let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
        let mut table = open(Table::Key)?;
        for Range { start, end } in expired_ranges(&open(Table::Segment)?, shard, generation)? {
            for (key, _) in page(&table, &start, &end)? {
                file::remove(&mut table, &mut written, &key)?;
            }
        }
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(written.removed)
}

/// For each lane, the range of keys before its first segment. Segments are removed oldest first, and a segment's header is in the
/// file no later than its keys, so every key in these ranges has expired.
fn expired_ranges(
    table: &impl ReadableTable<Bytes, Bytes>,
    shard: ShardId,
    generation: u32,
) -> Result<[Range<Vec<u8>>; 2], Error> {
    let segments = segments(table, shard, generation)?;
    Ok(Lane::ALL.map(|lane| {
        let first = segments.iter().find(|segment| segment.lane == lane).map_or(u64::MAX, |segment| segment.number);
        let key = |number| layout::plain_key(shard, generation, &SegmentId { lane, number }.prefix());
        key(0)..key(first)
    }))
}

/// The segments in the file, by lane and number.
fn segments(
    table: &impl ReadableTable<Bytes, Bytes>,
    shard: ShardId,
    generation: u32,
) -> Result<Vec<SegmentId>, Error> {
    let start = layout::plain_key(shard, generation, &Segment::PREFIX);
    let end = [&start[..], &[u8::MAX]].concat();
    let decode = |key: &[u8], row: &[u8]| -> Result<Segment, RowError> {
        Segment::decode(&key[GENERATION_BYTES..], layout::decode_plain(Table::Segment, key, row)?)
    };
    let mut segments = Vec::new();
    for row in table.range::<&[u8]>(start.as_slice()..end.as_slice())? {
        let (key, row) = row?;
        let segment = decode(key.value(), row.value());
        segments.push(segment.map_err(|error| Error::damaged(Table::Segment.name(), key.value(), error))?.id);
    }
    Ok(segments)
}

type Page = Vec<(Vec<u8>, Vec<u8>)>;

/// The first rows between two keys, both excluded.
fn page(table: &impl ReadableTable<Bytes, Bytes>, after: &[u8], end: &[u8]) -> Result<Page, Error> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for row in table.range::<&[u8]>((Bound::Excluded(after), Bound::Excluded(end)))?.take(ROWS_MAX) {
        let (key, row) = row?;
        rows.push((key.value().to_vec(), row.value().to_vec()));
        bytes += row.value().len();
        if bytes >= BYTES_MAX {
            break;
        }
    }
    Ok(rows)
}
