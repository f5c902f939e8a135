//! Cursors of queries: a position in an index, encoded for URLs. Pure.
//!
//! To clients a cursor is opaque. It is base64url without padding (RFC 4648) of these bytes; numbers are little-endian:
//!
//! | bytes | field |
//! | --- | --- |
//! | 1 | layout version, 2; the cursors of plain listings have 1 |
//! | 4 | CRC32C of the kind, the order, the sorted conditions, and the remaining bytes |
//! | 4 | CRC32C of the index's stored `on`, which determines the layout of its keys |
//! | 1 or more | the key after which the next page begins: the values of `on`, and the id |
//!
//! It names no shard, node or cluster, so it stays valid whoever owns the rows and however they are divided. The checksum detects
//! mistakes. It does not prevent forgery, which gains nothing: nodes read only the range that the conditions select.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use berth_shared::key::ID_BYTES_MAX;
use berth_shared::protocol::query::{Definition, FIELDS_MAX, Layout, TEXT_BYTES_MAX};

use super::request::QueryRequest;

const LAYOUT_VERSION: u8 = 2;
/// The layout version of a plain listing's cursor.
const OF_LISTING: u8 = 1;
/// Bounds the bytes of a cursor. A value takes fewer than 32 bytes besides its text.
const BYTES_MAX: usize = 9 + FIELDS_MAX * (TEXT_BYTES_MAX + 32) + ID_BYTES_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cursor {
    /// The checksum of the index's `on`.
    index: u32,
    key: Vec<u8>,
}

/// Reason to refuse a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error("the cursor is invalid; pass the value of next from the previous page, unchanged")]
    Text,
    #[error("the cursor belongs to a listing without where and order; start the query without a cursor")]
    OfListing,
    #[error(
        "the cursor is not one of a query, or has a format that this gateway does not know; start again without a cursor"
    )]
    LayoutVersion,
    #[error("the cursor belongs to a query with another kind, where or order, or was changed")]
    Checksum,
}

impl Cursor {
    pub(super) fn new(index: &Definition, key: Vec<u8>) -> Self {
        Self { index: checksum_of(index), key }
    }

    /// Returns whether this is a position in `index`.
    fn is_in(&self, index: &Definition) -> bool {
        self.index == checksum_of(index)
    }

    /// The key in these rows. A cursor from before release 0.4.0 has its times as texts, and is translated.
    pub(super) fn key_in(&self, layout: &Layout) -> Option<Vec<u8>> {
        match self.is_in(layout.stored()) {
            true => Some(self.key.clone()),
            false => self.is_in(layout.declared()).then(|| layout.collate_key(&self.key)),
        }
    }

    pub(super) fn encode(&self, request: &QueryRequest) -> String {
        let position = [&self.index.to_le_bytes()[..], &self.key].concat();
        URL_SAFE_NO_PAD.encode([&[LAYOUT_VERSION][..], &checksum(request, &position).to_le_bytes(), &position].concat())
    }

    pub(super) fn decode(request: &QueryRequest, text: &str) -> Result<Self, Error> {
        if text.len() > BYTES_MAX.div_ceil(3) * 4 {
            return Err(Error::Text);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| Error::Text)?;
        let ([version, sum @ ..], position) = bytes.split_first_chunk::<5>().ok_or(Error::Text)?;
        match *version {
            LAYOUT_VERSION => {}
            OF_LISTING => return Err(Error::OfListing),
            _ => return Err(Error::LayoutVersion),
        }
        if checksum(request, position).to_le_bytes() != *sum {
            return Err(Error::Checksum);
        }
        let (index, key) = position.split_first_chunk().filter(|(_, key)| !key.is_empty()).ok_or(Error::Text)?;
        Ok(Self { index: u32::from_le_bytes(*index), key: key.to_vec() })
    }
}

fn checksum_of(index: &Definition) -> u32 {
    index.on.iter().map(String::as_str).fold(0, append)
}

/// The order of the conditions does not count, because clients may reorder parameters.
fn checksum(request: &QueryRequest, position: &[u8]) -> u32 {
    let order =
        request.order.as_ref().map_or(["", ""], |order| [&order.field, if order.is_descending { "-" } else { "" }]);
    let mut conditions: Vec<[&str; 3]> = request
        .conditions
        .iter()
        .map(|condition| [&condition.field, condition.operator.as_str(), &condition.value])
        .collect();
    conditions.sort_unstable();
    let texts = [request.kind.as_str()].into_iter().chain(order).chain(conditions.into_iter().flatten());
    crc32c::crc32c_append(texts.fold(0, append), position)
}

/// Adds a text to a checksum, followed by a byte that UTF-8 does not have.
fn append(checksum: u32, text: &str) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(checksum, text.as_bytes()), &[0xFF])
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::message::Consistency;
    use berth_shared::protocol::query::{Operator, Value};
    use proptest::prelude::*;

    use super::*;
    use crate::operations::listing;
    use crate::operations::query::{Condition, Order, Paging};

    fn request() -> QueryRequest {
        let condition =
            |field: &str, operator, value: &str| Condition { field: field.into(), operator, value: value.into() };
        QueryRequest {
            kind: "cart".to_owned(),
            conditions: vec![condition("status", Operator::Eq, "open"), condition("total", Operator::Gt, "5")],
            order: Some(Order { field: "total".to_owned(), is_descending: true }),
            paging: Paging { limit: 10, cursor: None, includes_state: false },
            through: None,
            references: Vec::new(),
            consistency: Consistency::Linearizable,
            may_be_partial: false,
        }
    }

    fn cursor() -> Cursor {
        let key = [Value::text("open").as_bytes(), Value::integer(7).as_bytes(), b"bob"].concat();
        Cursor::new(&Definition::new(&["status", "total"], &[]), key)
    }

    #[test]
    fn the_layout_is_pinned() {
        assert_eq!(cursor().encode(&request()), "AkJSnQwyx8vGB3FyZ3AABgQ0wGJvYg");
    }

    #[test]
    fn a_cursor_belongs_to_its_conditions_and_order_but_not_to_its_page_size() {
        let decoded = |change: fn(&mut QueryRequest)| {
            let mut other = request();
            change(&mut other);
            Cursor::decode(&other, &cursor().encode(&request()))
        };
        assert_eq!(decoded(|request| request.conditions.reverse()), Ok(cursor()));
        assert_eq!(decoded(|request| request.paging.limit = 1), Ok(cursor()));
        assert_eq!(decoded(|request| request.kind.push('s')), Err(Error::Checksum));
        assert_eq!(decoded(|request| request.order = None), Err(Error::Checksum));
        assert_eq!(decoded(|request| request.order.as_mut().unwrap().is_descending = false), Err(Error::Checksum));
        assert_eq!(decoded(|request| request.conditions[1].operator = Operator::Ge), Err(Error::Checksum));
        assert_eq!(decoded(|request| request.conditions[1].value.push('0')), Err(Error::Checksum));
        assert_eq!(Cursor::decode(&request(), &listing::cursor::encode("cart", "", "bob")), Err(Error::OfListing));
    }

    #[test]
    fn the_longest_key_fits_into_a_cursor() {
        let key = [Value::text(&"x".repeat(300)).as_bytes().repeat(FIELDS_MAX), vec![b'x'; ID_BYTES_MAX]].concat();
        let longest = Cursor { key, ..cursor() };
        assert_eq!(Cursor::decode(&request(), &longest.encode(&request())), Ok(longest));
    }

    proptest! {
        #[test]
        fn every_changed_or_missing_byte_is_noticed(place: prop::sample::Index, change in 1_u8..) {
            let mut bytes = URL_SAFE_NO_PAD.decode(cursor().encode(&request())).unwrap();
            let place = place.index(bytes.len());
            prop_assert!(Cursor::decode(&request(), &URL_SAFE_NO_PAD.encode(&bytes[..place])).is_err());
            bytes[place] ^= change;
            prop_assert!(Cursor::decode(&request(), &URL_SAFE_NO_PAD.encode(bytes)).is_err());
        }
    }
}
