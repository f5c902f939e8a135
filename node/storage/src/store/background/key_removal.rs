//! Removes the keys of expired segments from the file's table `keys`. Blocking; callers decide when.

use std::ops::Range;

use redb::{Database, Durability, ReadTransaction, ReadableTable};

use super::touched;
use crate::store::Error;
use crate::store::file::{self, Bytes};
use crate::store::keys::{Segment, SegmentId};
use crate::store::layout::{self, GENERATION_BYTES, RowError};
use crate::store::model::{Lane, Prefix};
use crate::store::place::Place;
use crate::store::tables::Table;

/// Rows that are removed in one transaction.
const ROWS_MAX: usize = 4096;
/// Rows of other shards that one transaction passes over.
const FOREIGN_ROWS_MAX: usize = 16_384;

/// The keys in one lane of a shard whose segment was removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct ExpiredKeys {
    pub(in crate::store) place: Place,
    pub(in crate::store) lane: Lane,
    /// None is before this key, which is without its prefix.
    pub(in crate::store) from: Vec<u8>,
}

/// Progress of one step of clearing keys.
#[derive(Debug, Default)]
pub(in crate::store) struct ClearedKeys {
    pub(in crate::store) bytes: u64,
    /// The next step's [`ExpiredKeys::from`]; `None` if no key is left.
    pub(in crate::store) next: Option<Vec<u8>>,
}

impl ExpiredKeys {
    pub(in crate::store) fn all(place: Place, lane: Lane) -> Self {
        Self { place, lane, from: Vec::new() }
    }

    /// The range of keys before the lane's first segment. Segments are removed oldest first, and a segment's header is in the file
    /// no later than its keys, so every key of this shard in the range has expired.
    fn range(&self, table: &impl ReadableTable<Bytes, Bytes>) -> Result<Range<Vec<u8>>, Error> {
        let Self { place, lane, .. } = *self;
        let segments = segments(table, place.own)?;
        let first = segments.iter().find(|segment| segment.lane == lane).map_or(u64::MAX, |segment| segment.number);
        let [start, end] = [0, first].map(|number| SegmentId { lane, number }.prefix());
        let start = self.from.as_slice().clamp(&start, &end);
        Ok(place.entities().key(start)..place.entities().key(&end))
    }
}

/// False if the file has no such keys.
pub(in crate::store) fn may_have_expired(transaction: &ReadTransaction, keys: &ExpiredKeys) -> Result<bool, Error> {
    let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
    let Range { start, end } = keys.range(&open(Table::Segment)?)?;
    Ok(open(Table::Key)?.range(start.as_slice()..end.as_slice())?.next().transpose()?.is_some())
}

/// Deletes some of these keys, in one transaction without an fsync that reads about `bytes_max`. Those of other shards expire
/// by the segments of those shards.
pub(in crate::store) fn clear_expired(
    database: &Database,
    keys: &ExpiredKeys,
    bytes_max: usize,
) -> Result<ClearedKeys, Error> {
    let transaction = file::begin_write(database, Durability::None)?;
    let (mut removed, mut next) = (0, None);
    {
        let open = |table: Table| transaction.open_table(table.definition()).map_err(redb::Error::from);
        let (Range { start, end }, mut table) = (keys.range(&open(Table::Segment)?)?, open(Table::Key)?);
        let (mut expired, mut foreign, mut bytes) = (0, 0, 0);
        for row in table.range(start.as_slice()..end.as_slice())? {
            let (key, row) = row?;
            let own = &key.value()[GENERATION_BYTES..];
            if expired == ROWS_MAX || foreign == FOREIGN_ROWS_MAX || bytes >= bytes_max {
                next = Some(own.to_vec());
                break;
            }
            bytes += own.len() + row.value().len();
            if keys.place.is_foreign(Table::Key, own) {
                foreign += 1;
            } else {
                expired += 1;
            }
        }
        // One pass over a range rewrites each page once, which costs a fraction of removing its rows one by one.
        let end = next.as_deref().map_or(end, |next| keys.place.entities().key(next));
        table.retain_in(start.as_slice()..end.as_slice(), |key, row| {
            let stays = foreign > 0 && keys.place.is_foreign(Table::Key, &key[GENERATION_BYTES..]);
            if !stays {
                touched::note(Table::Key.name(), key, None);
                removed += (key.len() + row.len()) as u64;
            }
            stays
        })?;
    }
    transaction.commit().map_err(redb::Error::from)?;
    Ok(ClearedKeys { bytes: removed, next })
}

/// The segments in the file, by lane and number.
fn segments(table: &impl ReadableTable<Bytes, Bytes>, prefix: Prefix) -> Result<Vec<SegmentId>, Error> {
    let start = prefix.key(&Segment::PREFIX);
    let end = [&start[..], &[u8::MAX]].concat();
    let decode = |key: &[u8], row: &[u8]| -> Result<Segment, RowError> {
        Segment::decode(&key[GENERATION_BYTES..], layout::decode_plain(Table::Segment, key, row)?)
    };
    let mut segments = Vec::new();
    for row in table.range(start.as_slice()..end.as_slice())? {
        let (key, row) = row?;
        let segment = decode(key.value(), row.value());
        segments.push(segment.map_err(|error| Error::damaged(Table::Segment.name(), key.value(), error))?.id);
    }
    Ok(segments)
}
