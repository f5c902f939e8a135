//! Keys and rows of the store's table `derived`. Pure.
//!
//! Keys are given without shard and generation. Numbers in keys are big-endian, so that they sort; numbers in rows are
//! little-endian. Neither a kind nor an id contains a zero byte.
//!
//! | lane | key after the lane's byte | row |
//! | --- | --- | --- |
//! | 1, feed | kind, 0, time (8), id | first version (8), number of events (4), 1 for an erasure and else 0 (1) |
//! | 2, index | hash of the index, or of [a part's range](super::separation) in it (8), the index's own key | the index's own row; see [`berth_shared::protocol::query::row`] |
//! | 3, keys | kind, 0, id | the keys of the entity's index rows, each as 2 + n |
//! | 4, purge | kind, 0, time of an erasure (8), id | the time from which the entity may still have earlier feed rows (8) |
//! | 5, status | the prefix of a definition's rows | 1 if complete (1), horizon (8), entities done (8), the last id done |
//! | | `shape/`, a shape (4), kind | a complete status: that shape has computed all index rows of the kind |
//! | 6, mark | nothing | term (8) and index (8) of the applied entry that all rows reflect |
//!
//! Statuses and the mark sort last, so a partly received snapshot never has a status without its rows.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes};

use berth_node_entity::shape::Shape;
use berth_node_storage::store::lanes::FEED;
use berth_node_storage::store::{RowChange, RowError, Table};
use berth_shared::ids::{LogId, Version};
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::row::UNREADABLE;

pub(crate) use berth_node_storage::store::lanes::{INDEX, INDEX_PREFIX_BYTES, KEYS, PURGE};

/// The length of an [`all_ranges_prefix`].
pub(crate) const ALL_RANGES_PREFIX_BYTES: usize = INDEX_PREFIX_BYTES - size_of::<u16>();

pub(crate) const STATUS: u8 = 5;
pub(crate) const MARK_KEY: &[u8] = &[6];

/// The events that one command gave an entity. They all have the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedRow<'a> {
    pub time_micros: u64,
    pub id: &'a str,
    /// The version of the first event.
    pub first: Version,
    /// The number of events, at least 1.
    pub count: u32,
    /// True if the event is a tombstone that erases. Trimming keeps such a row, so its event may be gone from the history.
    pub is_erasure: bool,
}

/// The progress of one definition on one replica. A definition has a status exactly while its rows are maintained.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) is_complete: bool,
    /// For a feed, the time of the newest summary or trimmed tombstone; 0 if there is none.
    pub(crate) horizon_micros: u64,
    /// The number of entities that the backfill has visited.
    pub(crate) entities_done: u64,
    /// The backfill continues after this id.
    pub(crate) after: String,
    /// The id of a long history that has its feed rows up to `after_version`. Neither is stored.
    pub(crate) partly_done: String,
    pub(crate) after_version: Version,
    /// The roots of the families that have their rows in an incomplete index. They are not stored either.
    pub(crate) families: BTreeSet<EntityKey>,
}

/// The erasure of a history that was too long to lose all its feed rows at once. Readers skip those that are left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Purge<'a> {
    pub(crate) kind: &'a str,
    pub(crate) id: &'a str,
    pub(crate) erased_micros: u64,
    pub(crate) from_micros: u64,
}

pub(crate) fn put(key: Bytes, row: Bytes) -> RowChange {
    RowChange::Put { table: Table::Derived, key, row }
}

pub(crate) fn remove(key: Bytes) -> RowChange {
    RowChange::Remove { table: Table::Derived, key }
}

/// The start of all keys of a kind's feed.
pub(crate) fn feed_prefix(kind: &str) -> Bytes {
    [&[FEED], kind.as_bytes(), &[0]].concat().into()
}

/// The inverse of [`feed_prefix`].
pub(crate) fn kind_of_feed_prefix(prefix: &[u8]) -> Option<&str> {
    std::str::from_utf8(prefix.strip_prefix(&[FEED])?.strip_suffix(&[0])?).ok()
}

/// The key of a feed row. With an empty id, it precedes all rows of that time.
pub(crate) fn feed_key(kind: &str, time_micros: u64, id: &str) -> Bytes {
    [&[FEED], kind.as_bytes(), &[0], &time_micros.to_be_bytes(), id.as_bytes()].concat().into()
}

/// The start of all keys of an index.
pub(crate) fn index_prefix(hash: u64) -> [u8; INDEX_PREFIX_BYTES] {
    let mut prefix = [INDEX; INDEX_PREFIX_BYTES];
    prefix[1..].copy_from_slice(&hash.to_be_bytes());
    prefix
}

/// The start of the keys of an index, in the ranges of all parts.
pub(crate) fn all_ranges_prefix(hash: u64) -> Bytes {
    Bytes::copy_from_slice(&index_prefix(hash)[..ALL_RANGES_PREFIX_BYTES])
}

/// The values of `with` in an index row. `None` for the empty bytes that stand for no row.
pub(crate) fn carried(row: &[u8]) -> Option<&[u8]> {
    row.get(size_of::<Version>()..)
}

/// The start of the keys under which the entities of a kind have their index keys.
pub(crate) fn keys_prefix(kind: &str) -> Bytes {
    [&[KEYS], kind.as_bytes(), &[0]].concat().into()
}

pub(crate) fn keys_key(entity: &EntityKey) -> Bytes {
    [&[KEYS], entity.kind().as_bytes(), &[0], entity.id().as_bytes()].concat().into()
}

pub(crate) fn purge_prefix(kind: &str) -> Bytes {
    [&[PURGE], kind.as_bytes(), &[0]].concat().into()
}

pub(crate) fn purge_key(kind: &str, erased_micros: u64, id: &str) -> Bytes {
    [&purge_prefix(kind)[..], &erased_micros.to_be_bytes(), id.as_bytes()].concat().into()
}

pub(crate) fn encode_purge(from_micros: u64) -> Bytes {
    Bytes::copy_from_slice(&from_micros.to_le_bytes())
}

pub(crate) fn status_key(prefix: &[u8]) -> Bytes {
    [&[STATUS], prefix].concat().into()
}

/// Takes the place of a prefix in the status that names the shape of a kind's index rows.
pub(crate) fn shape_prefix(kind: &str, shape: Shape) -> Vec<u8> {
    [&b"shape/"[..], &shape.0.to_be_bytes(), kind.as_bytes()].concat()
}

/// The lowest key that follows all keys with this prefix. Every prefix begins with a lane, which is below 255.
pub(crate) fn end_of(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

pub(crate) fn encode_mark(applied: LogId) -> Bytes {
    [applied.term.to_le_bytes(), applied.index.to_le_bytes()].concat().into()
}

impl<'a> FeedRow<'a> {
    /// The version of the last event.
    pub fn last(&self) -> Version {
        self.first + u64::from(self.count - 1)
    }

    pub(crate) fn encode(&self) -> Bytes {
        [&self.first.to_le_bytes()[..], &self.count.to_le_bytes(), &[u8::from(self.is_erasure)]].concat().into()
    }

    /// `key` is what follows the [`feed_prefix`].
    pub(crate) fn decode(mut key: &'a [u8], mut row: &[u8]) -> Result<Self, RowError> {
        let time_micros = u64::from_be_bytes(take(&mut key, "a time")?);
        let id = std::str::from_utf8(key).map_err(|_| RowError::Field("an id"))?;
        let first = u64::from_le_bytes(take(&mut row, "a version")?);
        let count = u32::from_le_bytes(take(&mut row, "an event count")?);
        let is_erasure = take_flag(&mut row, "an erasure mark")?;
        if first == 0 || count == 0 || first.checked_add(count.into()).is_none() || !row.is_empty() {
            return Err(RowError::Field("a range of versions"));
        }
        Ok(Self { time_micros, id, first, count, is_erasure })
    }
}

impl<'a> Purge<'a> {
    pub(crate) fn decode(key: &'a [u8], row: &[u8]) -> Result<Self, RowError> {
        let invalid = RowError::Field("a purge");
        let mut parts = key.strip_prefix(&[PURGE]).ok_or(invalid)?.splitn(2, |byte| *byte == 0);
        let (kind, mut rest) = parts.next().zip(parts.next()).ok_or(invalid)?;
        let erased_micros = u64::from_be_bytes(take(&mut rest, "a time")?);
        let text = |bytes| std::str::from_utf8(bytes).map_err(|_| invalid);
        let from_micros = u64::from_le_bytes(row.try_into().map_err(|_| invalid)?);
        Ok(Self { kind: text(kind)?, id: text(rest)?, erased_micros, from_micros })
    }
}

impl Status {
    /// The change that stores this status for the definition with this prefix.
    pub(crate) fn row(&self, prefix: &[u8]) -> RowChange {
        put(status_key(prefix), self.encode())
    }

    pub(crate) fn encode(&self) -> Bytes {
        let (horizon, done) = (self.horizon_micros.to_le_bytes(), self.entities_done.to_le_bytes());
        [&[u8::from(self.is_complete)][..], &horizon, &done, self.after.as_bytes()].concat().into()
    }

    pub(crate) fn decode(mut row: &[u8]) -> Result<Self, RowError> {
        Ok(Self {
            is_complete: take_flag(&mut row, "a completion mark")?,
            horizon_micros: u64::from_le_bytes(take(&mut row, "a horizon")?),
            entities_done: u64::from_le_bytes(take(&mut row, "an entity count")?),
            after: std::str::from_utf8(row).map_err(|_| RowError::Field("an id"))?.to_owned(),
            ..Self::default()
        })
    }
}

/// The keys of one entity's index rows, as they are stored. Cheap to clone.
///
/// Old rows are removed by these keys. Computing them from the previous state would leave rows behind whenever `evolve` changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexKeys(Bytes);

impl IndexKeys {
    /// Takes the hash of each index with the entity's own key in it. Such a key has a few KiB at most.
    pub(crate) fn new<'a>(keys: impl Iterator<Item = (u64, &'a [u8])> + Clone) -> Self {
        let mut row = Vec::with_capacity(keys.clone().map(|(_, key)| 2 + INDEX_PREFIX_BYTES + key.len()).sum());
        for (hash, key) in keys {
            row.put_u16_le((INDEX_PREFIX_BYTES + key.len()) as u16);
            row.put_slice(&index_prefix(hash));
            row.put_slice(key);
        }
        Self(row.into())
    }

    pub(crate) fn decode(row: Bytes) -> Result<Self, RowError> {
        let mut rest = &row[..];
        while !rest.is_empty() {
            let length = usize::from(u16::from_le_bytes(take(&mut rest, "an index key")?));
            match rest.split_at_checked(length) {
                Some(([INDEX, ..], after)) if length >= INDEX_PREFIX_BYTES => rest = after,
                _ => return Err(RowError::Field("an index key")),
            }
        }
        Ok(Self(row))
    }

    pub(crate) fn encode(&self) -> Bytes {
        self.0.clone()
    }

    /// The whole keys. They share this value's memory.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Bytes> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (key, after) = after.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
            rest = after;
            Some(self.0.slice_ref(key))
        })
    }

    /// The entity's own keys in the index with this hash, in whichever part's range they are.
    pub(crate) fn of_index(&self, hash: u64) -> impl Iterator<Item = Bytes> {
        let prefix = all_ranges_prefix(hash);
        self.iter().filter(move |key| key.starts_with(&prefix)).map(|key| key.slice(INDEX_PREFIX_BYTES..))
    }

    pub(crate) fn has_unreadable(&self) -> bool {
        self.iter().any(|key| key.get(INDEX_PREFIX_BYTES) == Some(&UNREADABLE))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }
}

fn take<const N: usize>(rest: &mut &[u8], what: &'static str) -> Result<[u8; N], RowError> {
    let (taken, after) = rest.split_first_chunk().ok_or(RowError::Field(what))?;
    *rest = after;
    Ok(*taken)
}

fn take_flag(rest: &mut &[u8], what: &'static str) -> Result<bool, RowError> {
    match take(rest, what)? {
        [0] => Ok(false),
        [1] => Ok(true),
        _ => Err(RowError::Field(what)),
    }
}
