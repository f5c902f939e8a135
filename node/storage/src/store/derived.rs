//! Finds the entity to which a derived row belongs. This is all that the store knows of the layout of these rows, which
//! `berth_node_shard::derived` defines.
//!
//! | lane | key after the lane's byte |
//! | --- | --- |
//! | 1 feed, 4 purge | kind, 0, time (8), id |
//! | 2 index | hash of the index (8), values, id |
//! | 3 keys | kind, 0, id; the row lists the keys of the entity's index rows, each as 2 + n |
//!
//! An index row names neither its kind nor the number of its values. [`IndexOwners`] learns both from lane 3.

use std::ops::RangeInclusive;

use redb::ReadableTable;

use berth_shared::key::hash_of;
use berth_types::index::row::UNREADABLE;
use berth_types::index::{FIELDS_MAX, Value};

use super::Error;
use super::file::Bytes;
use super::lanes::{FEED, INDEX, INDEX_PREFIX_BYTES, KEYS, PURGE};
use super::layout::{self, GENERATION_BYTES};
use super::model::Prefix;
use super::place::split_name;
use super::tables::Table;

/// The lanes whose rows belong to entities.
pub(super) const ENTITY_LANES: RangeInclusive<u8> = FEED..=PURGE;

/// The kind and the id that a key names.
pub(super) fn entity_of(key: &[u8]) -> Option<(&[u8], &[u8])> {
    match key.split_first()? {
        (&(FEED | PURGE), rest) => split_name(rest).and_then(|(kind, rest)| Some((kind, rest.get(8..)?))),
        (&KEYS, name) => split_name(name),
        _ => None,
    }
}

pub(super) fn is_index_row(table: Table, key: &[u8]) -> bool {
    table == Table::Derived && key.first() == Some(&INDEX)
}

/// Finds the entities of the index rows under one prefix. It reads the table once per index if rows come in order.
pub(super) struct IndexOwners {
    prefix: Prefix,
    /// The kinds that have rows in lane 3, once they were needed.
    kinds: Option<Vec<Vec<u8>>>,
    last: Option<Index>,
}

struct Index {
    start: Vec<u8>,
    kind: Vec<u8>,
    /// The number of values before the id in each key.
    values: usize,
}

impl IndexOwners {
    pub(super) fn new(prefix: Prefix) -> Self {
        Self { prefix, kinds: None, last: None }
    }

    /// The hash of the entity that has the index row with this key, which is without its prefix. `None` is returned only for
    /// rows that no entity lists, which are left over from an index that is no longer maintained.
    pub(super) fn hash(&mut self, table: &impl ReadableTable<Bytes, Bytes>, key: &[u8]) -> Result<Option<u64>, Error> {
        let Some((start, rest)) = key.split_at_checked(INDEX_PREFIX_BYTES) else { return Ok(None) };
        if let Some(index) = self.last.as_ref().filter(|index| index.start == start) {
            let id = rest.strip_prefix(&[UNREADABLE]).or_else(|| after_values(rest).nth(index.values));
            return Ok(id.map(|id| hash_of(&index.kind, id)));
        }
        if self.kinds.is_none() {
            self.kinds = Some(kinds(table, self.prefix)?);
        }
        let unreadable = rest.strip_prefix(&[UNREADABLE]).map(|id| (None, id));
        let readable = after_values(rest).enumerate().map(|(values, id)| (Some(values), id));
        for (values, id) in unreadable.into_iter().chain(readable) {
            for kind in self.kinds.iter().flatten() {
                if lists(table, &self.prefix.key(&[&[KEYS], &kind[..], &[0], id].concat()), key)? {
                    self.last = values.map(|values| Index { start: start.to_vec(), kind: kind.clone(), values });
                    return Ok(Some(hash_of(kind, id)));
                }
            }
        }
        Ok(None)
    }
}

/// What is left of an index's key after no value, one value, and so on.
fn after_values(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::successors(Some(key), |rest| Value::split(rest).map(|(_, rest)| rest)).take(FIELDS_MAX + 1)
}

/// True if the row of lane 3 under the whole key `key` lists the key of this index row.
fn lists(table: &impl ReadableTable<Bytes, Bytes>, key: &[u8], wanted: &[u8]) -> Result<bool, Error> {
    let Some(row) = table.get(key)? else { return Ok(false) };
    let fields = layout::decode_plain(Table::Derived, key, row.value());
    let mut rest = fields.map_err(|error| Error::damaged(Table::Derived.name(), key, error))?;
    while let Some((length, after)) = rest.split_first_chunk()
        && let Some((listed, after)) = after.split_at_checked(u16::from_le_bytes(*length).into())
    {
        if listed == wanted {
            return Ok(true);
        }
        rest = after;
    }
    Ok(false)
}

/// Costs one lookup per kind.
fn kinds(table: &impl ReadableTable<Bytes, Bytes>, prefix: Prefix) -> Result<Vec<Vec<u8>>, Error> {
    let (mut kinds, mut from, end) = (Vec::new(), prefix.key(&[KEYS]), prefix.key(&[KEYS + 1]));
    while let Some((key, _)) = table.range(from.as_slice()..end.as_slice())?.next().transpose()? {
        let name = &key.value()[GENERATION_BYTES + 1..];
        let kind = split_name(name).map_or(name, |(kind, _)| kind);
        from = prefix.key(&[&[KEYS], kind, &[1]].concat());
        kinds.push(kind.to_vec());
    }
    Ok(kinds)
}
