//! The index keys that writes have touched, from which a gateway tells which live queries to run again. Pure.
//!
//! Owners keep these keys only in memory and only briefly. An answer that lacks some says so, and the gateway then runs all
//! live queries of the kind. A change of any type here is a change of the wire, as in [`crate::protocol::message`].

use serde::{Deserialize, Serialize};

use crate::part::PartId;
use crate::protocol::message::ReadPosition;
use crate::protocol::shard_map::ShardOwner;

/// Maximum wait of a node for a change. A waiting node does not notice that it has lost its lease, so the wait is short.
pub const WAIT_MILLIS_MAX: u32 = 1000;
/// Limit on the keys of one answer.
pub const KEY_BYTES_MAX: usize = 1024 * 1024;

/// In place of an index's fields, marks the keys (`kind/id`) of ancestors that were deleted, or whose members have changed. Like the
/// next one, it is sent only for the kinds of a family.
pub const ANCESTORS: &str = "@ancestors";
/// Likewise for changed entities of a kind to which an indexed field refers.
pub const REFERRED: &str = "@referred";
/// Before an index's fields, marks rows in which nothing but the version has changed.
pub const SAME_VALUES: &str = "@same";

/// Asks an owner for the changes to the indexes of a kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    pub kind: String,
    /// Each part with its position in the previous answer, if there was one.
    pub parts: Vec<(PartId, Option<ReadPosition>)>,
    /// Time that the node may wait if it has nothing to tell.
    pub wait_millis: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// For each part of the request, the position that the answer reaches; `None` if the node does not own it.
    pub positions: Vec<Option<ReadPosition>>,
    /// True if `indexes` may lack changes between the positions of the request and these.
    pub has_gap: bool,
    pub indexes: Vec<Touched>,
    /// A hash of the kind's indexes, schema and rules for reading. If it changes, any query may get another answer.
    pub declarations: u64,
    /// Owners of the shards that have the parts which this node does not own, as far as it knows them.
    pub owners: Vec<ShardOwner>,
}

/// The rows of one index that were added, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Touched {
    /// The fields by which the index is sorted. They alone decide its [keys](crate::protocol::query::row). Or only
    /// [`ANCESTORS`] or [`REFERRED`]. [`SAME_VALUES`] may precede the fields.
    pub on: Vec<String>,
    pub keys: Vec<Vec<u8>>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::peer;

    #[test]
    fn sent_bytes_stay_the_same() {
        let position = Some(ReadPosition { incarnation: 1, index: 7 });
        let ask = Ask { kind: "k".into(), parts: vec![(PartId(2), position)], wait_millis: 9 };
        assert_eq!(peer::encode(&ask).unwrap(), &b"\x01k\x01\x02\x01\x01\x07\x09"[..]);
        let indexes = vec![Touched { on: vec!["f".into()], keys: vec![vec![3]] }];
        let answer = Answer { positions: vec![position], has_gap: true, indexes, declarations: 5, owners: Vec::new() };
        assert_eq!(peer::encode(&answer).unwrap(), &b"\x01\x01\x01\x07\x01\x01\x01\x01f\x01\x01\x03\x05\x00"[..]);
    }
}
