//! The layout of an index row, after the prefix under which the store keeps its index.
//!
//! | row | key | value |
//! | --- | --- | --- |
//! | of an entity | the [values](super::Value) of `on`, the id | the version (8 bytes, little-endian), the values of `with` |
//! | of an entity whose state cannot be read | [`UNREADABLE`], the id | the version |
//!
//! With an array field in `on`, an entity has one row for each distinct element, and none if the array is empty. An array field in
//! `with` is one value: the list of its elements.
//!
//! Times and decimals have further values; see [`Layout`](super::Layout).
//!
//! A key names no shard, replica or state version. So it is also a position in the index of the whole cluster, as cursors keep it.

use super::{STORED_FIELDS_MAX, Value};
use crate::ids::Version;

/// The version of this layout and of the encoding of values. It is part of an index's hash, so raising it rebuilds all indexes.
pub const LAYOUT: u8 = 1;

/// The first byte in the key of an unreadable entity. No value begins with it.
pub const UNREADABLE: u8 = 0;

/// A byte above the first of any value, and above all bytes of ids. Appended to the beginning of a key at the end of a value, or
/// within a text or id, it gives a bound above all keys with that beginning.
pub const ABOVE: u8 = 0xFF;

/// An encoded row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub key: Vec<u8>,
    pub value: Vec<u8>,
}

/// A row, divided into its parts without copying or decoding them.
#[derive(Clone, Copy, Debug)]
pub struct Parts<'a> {
    /// The encoded values of `on`, then of `with`. The remaining places are empty.
    pub fields: [&'a [u8]; STORED_FIELDS_MAX],
    pub id: &'a [u8],
    pub version: Version,
}

impl Row {
    /// Joins encoded values to a row.
    pub fn new(on: &[&[u8]], with: &[&[u8]], id: &str, version: Version) -> Self {
        let length = |values: &[&[u8]]| values.iter().map(|value| value.len()).sum::<usize>();
        let mut key = Vec::with_capacity(length(on) + id.len());
        on.iter().for_each(|field| key.extend_from_slice(field));
        key.extend_from_slice(id.as_bytes());
        let mut value = Vec::with_capacity(size_of::<Version>() + length(with));
        value.extend(version.to_le_bytes());
        with.iter().for_each(|field| value.extend_from_slice(field));
        Self { key, value }
    }

    pub fn unreadable(id: &str, version: Version) -> Self {
        Self::new(&[&[UNREADABLE]], &[], id, version)
    }
}

impl<'a> Parts<'a> {
    /// Divides the row of a readable entity, in an index with so many fields in `on` and in `with`. `None` if it is damaged.
    #[inline]
    pub fn of(key: &'a [u8], value: &'a [u8], on: usize, with: usize) -> Option<Self> {
        let (version, mut rest) = value.split_first_chunk()?;
        let mut parts = Self { fields: [&[]; STORED_FIELDS_MAX], id: key, version: Version::from_le_bytes(*version) };
        for field in parts.fields.get_mut(..on)? {
            (*field, parts.id) = Value::split(parts.id)?;
        }
        for field in parts.fields.get_mut(on..on + with)? {
            (*field, rest) = Value::split(rest)?;
        }
        rest.is_empty().then_some(parts)
    }

    /// Copies the value of a field. It is not checked again, so the row must be one that the store has verified.
    pub fn value(&self, place: usize) -> Value {
        Value::from_valid_bytes(self.fields[place])
    }
}

/// Decodes a key into the values of its `on` fields and the id. `None` if it is no key of such an index.
pub fn decode_key(key: &[u8], on: usize) -> Option<(Vec<Value>, &str)> {
    let (mut values, mut rest) = (Vec::new(), key);
    for _ in 0..on {
        let (value, after) = Value::split(rest)?;
        values.push(Value::from_bytes(value)?);
        rest = after;
    }
    let id = std::str::from_utf8(rest).ok().filter(|id| crate::key::check_id(id).is_ok())?;
    Some((values, id))
}
