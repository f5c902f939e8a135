//! Reads of plain tables, merged with the layers as [`super::read`] describes. All calls block.

use redb::ReadableTable;
use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use redb::ReadTransaction;

use berth_shared::ids::ShardId;

use super::background::removal::RemovalMark;
use super::background::sweep;
use super::keys::{self, KeyRow};
use super::layout::{self, GENERATION_BYTES};
use super::place::{self, Place};
use super::read::View;
use super::stack::Stack;
use super::tables::Table;
use super::{Error, Store};

/// Selects rows of a plain table, in the order of their keys.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    pub table: Table,
    /// The start of all wanted keys.
    pub prefix: &'a [u8],
    /// Only later keys are wanted.
    pub after: &'a [u8],
    pub limit: usize,
    /// Limit on the bytes of all rows together. A single row may be larger.
    pub bytes_max: usize,
}

/// Keys without shard and generation, each with the fields of its row.
pub type Rows = Vec<(Bytes, Bytes)>;

/// Rows in the layers, and removed ones as `None`.
type Pending = BTreeMap<Bytes, Option<Bytes>>;

impl Store {
    /// Reads rows of a plain table. Replies in the table `keys` may predate an erasure; [`Self::keys`] has the current ones.
    ///
    /// Rows of other shards are passed over and do not count towards the limits, so a short page is the last one. Index rows name
    /// no entity, so those of other shards under a shared prefix are returned too.
    pub fn rows(&self, shard: ShardId, scan: Scan<'_>) -> Result<Rows, Error> {
        let look = |stack: &Stack| {
            let mut pending = Pending::new();
            // The newest first: a row that it removes must not count towards the limits.
            for rows in stack.layers().rev().filter_map(|layer| layer.plain.get(&scan.table)) {
                let (mut written, mut bytes) = (0, 0);
                for (key, row) in rows.range::<[u8], _>((scan.start(), Bound::Unbounded)) {
                    // Later rows cannot be among the first ones.
                    if !key.starts_with(scan.prefix) || written == scan.limit || bytes > scan.bytes_max {
                        break;
                    }
                    if let Some(row) = pending.entry(key.clone()).or_insert_with(|| row.clone()) {
                        written += 1;
                        bytes += row.len();
                    }
                }
            }
            pending
        };
        match self.view(shard, look)? {
            Some(View { place, pending, transaction }) => transaction.checked(scan.read(&transaction, place, pending)),
            None => Ok(Vec::new()),
        }
    }

    /// Reads at most `limit` rows of a shard's agenda whose keys begin with `prefix`, after the key `after`.
    pub fn agenda(&self, shard: ShardId, prefix: &[u8], after: &[u8], limit: usize) -> Result<Rows, Error> {
        self.agenda_within(shard, prefix, after, limit, usize::MAX)
    }

    /// Like [`Self::agenda`], with rows of `bytes_max` together at most. A single row may be larger.
    pub fn agenda_within(
        &self,
        shard: ShardId,
        prefix: &[u8],
        after: &[u8],
        limit: usize,
        bytes_max: usize,
    ) -> Result<Rows, Error> {
        self.rows(shard, Scan { table: Table::Agenda, prefix, after, limit, bytes_max })
    }

    /// Reads the derived rows with these keys. Use a [`ShardView`](super::ShardView) if they must agree with each other.
    pub fn derived_rows(&self, shard: ShardId, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        self.rows_at(shard, Table::Derived, keys)
    }

    /// Reads the rows of a plain table that have these keys.
    pub fn rows_at(&self, shard: ShardId, table: Table, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, Error> {
        let look_up = |stack: &Stack, key: &Bytes| {
            stack.layers().rev().find_map(|layer| layer.plain.get(&table)?.get(key).cloned())
        };
        let look = |stack: &Stack| keys.iter().map(|key| look_up(stack, key)).collect::<Vec<_>>();
        let Some(View { place, pending, transaction }) = self.view(shard, look)? else {
            return Ok(vec![None; keys.len()]);
        };
        let opened = transaction.open_table(table.definition()).map_err(redb::Error::from)?;
        let read = |(key, pending): (&Bytes, Option<Option<Bytes>>)| {
            if let Some(row) = pending {
                return Ok(row);
            }
            if place.is_foreign(table, key) {
                return Ok(None);
            }
            let key = place.key(table, key);
            let Some(row) = opened.get(key.as_slice())? else { return Ok(None) };
            let fields = layout::decode_plain(table, &key, row.value());
            Ok(Some(Bytes::copy_from_slice(fields.map_err(|error| Error::damaged(table.name(), &key, error))?)))
        };
        transaction.checked(keys.iter().zip(pending).map(read).collect())
    }

    /// Reads the rows with these names from the table `keys`, whether they have expired or not.
    pub fn keys(&self, shard: ShardId, names: &[Bytes]) -> Result<Vec<Option<KeyRow>>, Error> {
        // Returns the newest row in the layers, and whether an erasure follows that row, or else the one in the file.
        let look_up = |stack: &Stack, name: &Bytes| {
            let mut is_erased = false;
            for layer in stack.layers().rev() {
                if let Some(row) = layer.plain.get(&Table::Key).and_then(|rows| rows.get(name)) {
                    return (Some(row.clone()), is_erased);
                }
                is_erased |= layer.erased.keys().any(|entity| keys::is_of(name, entity));
            }
            (None, is_erased)
        };
        let look = |stack: &Stack| names.iter().map(|name| look_up(stack, name)).collect::<Vec<_>>();
        let Some(View { place, pending, transaction }) = self.view(shard, look)? else {
            return Ok(vec![None; names.len()]);
        };
        let table = transaction.open_table(Table::Key.definition()).map_err(redb::Error::from)?;
        let marks = transaction.open_table(Table::Removal.definition()).map_err(redb::Error::from)?;
        let read = |(name, (pending, is_erased)): (&Bytes, (Option<Option<Bytes>>, bool))| {
            if place.is_foreign(Table::Key, name) {
                return Ok(None);
            }
            let key = place.key(Table::Key, name);
            let row = match pending {
                Some(row) => row.map(|row| KeyRow::decode(&row)),
                None => table
                    .get(key.as_slice())?
                    .map(|row| layout::decode_plain(Table::Key, &key, row.value()).and_then(KeyRow::decode)),
            };
            let mut row = row.transpose().map_err(|error| Error::damaged(Table::Key.name(), &key, error))?;
            if let Some(row) = &mut row
                && (is_erased || row.version < RemovalMark::of_key(&marks, &key)?.replies_before)
            {
                row.outcome = super::without_reply(&row.outcome);
            }
            Ok(row)
        };
        transaction.checked(names.iter().zip(pending).map(read).collect())
    }
}

impl<'a> Scan<'a> {
    fn start(self) -> Bound<&'a [u8]> {
        if self.after < self.prefix { Bound::Included(self.prefix) } else { Bound::Excluded(self.after) }
    }

    /// Reads the rows in the file, with `pending` on top of them.
    pub(super) fn read(self, transaction: &ReadTransaction, place: Place, mut pending: Pending) -> Result<Rows, Error> {
        let table = transaction.open_table(self.table.definition()).map_err(redb::Error::from)?;
        let from = if self.after < self.prefix { self.prefix.to_vec() } else { place::next_key(self.after) };
        let (mut count, mut bytes) = (0, 0);
        'ranges: for range in place.ranges(self.table, &from, place::successor(self.prefix).as_deref()) {
            for row in table.range(range.start.as_slice()..range.end.as_slice())? {
                if count == self.limit || bytes > self.bytes_max {
                    break 'ranges;
                }
                let (key, row) = row?;
                let own = &key.value()[GENERATION_BYTES..];
                // A shard's own prefix has the mark of a sweep between its first split and the publication of that.
                if place.is_foreign(self.table, own) || sweep::is_mark(self.table, own) {
                    continue;
                }
                let content = layout::decode_plain(self.table, key.value(), row.value());
                let content = content.map_err(|error| Error::damaged(self.table.name(), key.value(), error))?;
                let row = pending.entry(Bytes::copy_from_slice(own));
                if let Some(row) = row.or_insert_with(|| Some(Bytes::copy_from_slice(content))) {
                    count += 1;
                    bytes += row.len();
                }
            }
        }
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for (key, row) in pending.into_iter().filter_map(|(key, row)| Some((key, row?))).take(self.limit) {
            bytes += row.len();
            if bytes > self.bytes_max && !rows.is_empty() {
                break;
            }
            rows.push((key, row));
        }
        Ok(rows)
    }
}
