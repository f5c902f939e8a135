//! The keys of the rows of roll-ups. Numbers are big-endian, and a start has its sign inverted, so that rows are in the order of
//! time. Pure.
//!
//! | sort | key after the lane |
//! | --- | --- |
//! | `EntitySums` | id of the roll-up (8), period (1), start (8), entity, group |
//! | `GroupSums` | id (8), period (1), 0 for the total or 1 for a group (1), start (8), group |
//! | `RollupCursor` | id (8), entity |
//! | `RollupErasure` | entity |
//!
//! A group is the values of its fields, and for a script the state version that has written its events (4).
//!
//! The period is 0 for skipped events. All that precedes the start is the *head* of a key, and all that follows is its *rest*.

use bytes::Bytes;

use berth_node_storage::record::RowSort;
use berth_shared::key::EntityKey;
use berth_shared::rollup::{Period, Slot};

/// The beginning of all keys of one roll-up in the lane of `sort`.
pub(crate) fn prefix(sort: RowSort, id: u64) -> Vec<u8> {
    [sort.prefix(), &id.to_be_bytes()].concat()
}

pub(crate) fn entities_head(id: u64, period: Option<Period>) -> Vec<u8> {
    [&prefix(RowSort::EntitySums, id)[..], &[number_of(period)]].concat()
}

pub(crate) fn totals_head(id: u64, period: Option<Period>) -> Vec<u8> {
    [&prefix(RowSort::GroupSums, id)[..], &[number_of(period), 0]].concat()
}

pub(crate) fn groups_head(id: u64, period: Option<Period>) -> Vec<u8> {
    [&prefix(RowSort::GroupSums, id)[..], &[number_of(period), 1]].concat()
}

pub(crate) fn entity_sums(id: u64, slot: Slot, entity: &EntityKey, group: &[u8]) -> Bytes {
    join(&entities_head(id, slot.period), slot.start, &[&name(entity)[..], group].concat()).into()
}

pub(crate) fn total(id: u64, slot: Slot) -> Bytes {
    join(&totals_head(id, slot.period), slot.start, &[]).into()
}

pub(crate) fn group_sums(id: u64, slot: Slot, group: &[u8]) -> Bytes {
    join(&groups_head(id, slot.period), slot.start, group).into()
}

/// The rows that include the sums of an entity in this group. For an empty group, that is only the total.
pub(crate) fn derived_from(id: u64, slot: Slot, group: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
    std::iter::once(total(id, slot)).chain((!group.is_empty()).then(|| group_sums(id, slot, group)))
}

pub(crate) fn cursor(id: u64, entity: &EntityKey) -> Bytes {
    [prefix(RowSort::RollupCursor, id), name(entity)].concat().into()
}

pub(crate) fn erasure(entity: &EntityKey) -> Bytes {
    [RowSort::RollupErasure.prefix(), &name(entity)[..]].concat().into()
}

/// An entity as keys have it.
pub(crate) fn name(entity: &EntityKey) -> Vec<u8> {
    [entity.as_str().as_bytes(), &[0]].concat()
}

/// The group in the rest of an entity's key.
pub(crate) fn group_in(rest: &[u8]) -> &[u8] {
    rest.splitn(2, |byte| *byte == 0).nth(1).unwrap_or_default()
}

pub(crate) fn join(head: &[u8], start: i64, rest: &[u8]) -> Vec<u8> {
    [head, &(start ^ i64::MIN).to_be_bytes(), rest].concat()
}

/// The start and the rest of a key with this head.
pub(crate) fn split<'a>(head: &[u8], key: &'a [u8]) -> Option<(i64, &'a [u8])> {
    let (start, rest) = key.strip_prefix(head)?.split_first_chunk()?;
    Some((i64::from_be_bytes(*start) ^ i64::MIN, rest))
}

fn number_of(period: Option<Period>) -> u8 {
    period.map_or(0, |period| period as u8)
}
