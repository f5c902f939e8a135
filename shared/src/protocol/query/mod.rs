//! Queries and totals between gateways and nodes. Pure.
//!
//! Nodes may declare different indexes during a rolling update. So a gateway asks them for their [`Catalog`] of a kind, chooses an
//! index, and names it by its fields. A node that lacks it refuses with `NoIndex`, and one whose rows are incomplete with
//! `Building`. The gateway may then try another index.
//!
//! A change of any type here is a change of the wire, as in [`crate::protocol::message`].

mod family;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(test)]
mod tests;
mod totals;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use berth_types::field_path::FieldPath;
pub use berth_types::index::{
    CONDITIONS_MAX, Collation, Condition, Definition, ELEMENTS_MAX, FIELDS_MAX, FieldError, Filter, IN_VALUES_MAX,
    INDEXES_MAX, Layout, Number, Operator, PARENT, STORED_FIELDS_MAX, Scalar, TENANT, TEXT_BYTES_MAX, TypedField,
    UPDATED, Value, Words, check_field, declared_field, is_built_in, parent, row, tenant,
};
pub use berth_types::{decimal, schema};
pub use family::{Included, Includes, NO_READER_BELOW, Reference, ancestor_of, ancestor_of_prefix, id_prefix};
pub use totals::{Aggregates, Group, Sum};

use crate::ids::{ShardId, Version};
use crate::part::PartId;
use crate::protocol::message::{Consistency, Listed, ReadPosition};
use crate::protocol::shard_map::ShardOwner;

/// Limit on the entities of a page.
pub const LIMIT_MAX: u32 = 1000;
/// Limit on the groups of totals, on each node and in the whole answer.
pub const GROUPS_MAX: usize = 10_000;
/// Limit on the bytes of a node's page, states included. Only a page of one entity exceeds it.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// A request of a gateway. Nodes respond with an [`Answer`] or a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Answered with [`Answer::Catalog`].
    Catalog { kind: String },
    /// Answered with [`Answer::Page`].
    Page { selection: Selection, paging: Paging },
    /// Answered with [`Answer::Totals`], or refused with `TooBroad`.
    Totals { selection: Selection, aggregates: Aggregates },
    /// Answered with [`Answer::PageWith`].
    PageWith { selection: Selection, paging: Paging, includes: Includes },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    Catalog(Catalog),
    Page(Page),
    Totals(Totals),
    /// Sent for a deployed kind whose state version is above 0, with that version.
    PageAt(u32, Page),
    TotalsAt(u32, Totals),
    /// A page with the state version as above, and the entities to which it refers.
    PageWith(u32, Page, Vec<Included>),
}

impl Request {
    /// `None` for a catalog.
    pub fn selection(&self) -> Option<&Selection> {
        match self {
            Self::Catalog { .. } => None,
            Self::Page { selection, .. } | Self::Totals { selection, .. } | Self::PageWith { selection, .. } => {
                Some(selection)
            }
        }
    }

    pub fn kind(&self) -> &str {
        match self {
            Self::Catalog { kind }
            | Self::Page { selection: Selection { kind, .. }, .. }
            | Self::Totals { selection: Selection { kind, .. }, .. }
            | Self::PageWith { selection: Selection { kind, .. }, .. } => kind,
        }
    }
}

impl Answer {
    /// Adds the state version of a deployed kind.
    #[must_use]
    pub fn at(self, state_version: u32) -> Self {
        match self {
            Self::Page(page) if state_version > 0 => Self::PageAt(state_version, page),
            Self::Totals(totals) if state_version > 0 => Self::TotalsAt(state_version, totals),
            answer => answer,
        }
    }

    /// Reverses [`Self::at`].
    pub fn without_version(self) -> (u32, Self) {
        match self {
            Self::PageAt(state_version, page) => (state_version, Self::Page(page)),
            Self::TotalsAt(state_version, totals) => (state_version, Self::Totals(totals)),
            answer @ Self::PageWith(state_version, ..) => (state_version, answer),
            answer => (0, answer),
        }
    }
}

/// The indexes that one node has for a kind.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The JSON Schema of the state, for [`TypedField::new`].
    pub schema: String,
    /// In the order of their declaration.
    pub indexes: Vec<CatalogIndex>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogIndex {
    pub definition: Definition,
    /// False while the index is being built for a shard that the node owns.
    pub is_complete: bool,
}

/// Selects rows of an index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// Each part has a consistency of its own, because a session token has a position for each shard.
    pub parts: Vec<(PartId, Consistency)>,
    pub kind: String,
    /// The [stored](Layout::stored) fields. The node uses any index that [covers](Definition::covers) this one, and answers with these fields only.
    pub index: Definition,
    /// All must hold, except as [`Operator::In`] says, and name fields of the index. The node derives the range of keys to read from them.
    pub conditions: Vec<Condition>,
    /// Prefix of the ids. It filters rows, and does not narrow the range.
    pub prefix: String,
    /// As in [`crate::protocol::message::Request::Read`].
    pub traceparent: String,
}

/// Selects a page. Rows are in the byte order of their [keys](row), or in its reverse.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paging {
    pub descending: bool,
    /// The page begins beyond this key, in the direction of the order. Empty for the first page.
    pub after: Vec<u8>,
    pub limit: u32,
    pub wants_state: bool,
}

/// The first matching entities of the covered shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page {
    pub entities: Vec<Match>,
    /// Set if there may be more entities, all of them beyond this key. None up to it is missing; it need not be in the page. It is
    /// the request's `after`, which may be empty, if the node has made no progress: the gateway then asks again.
    pub more_after: Option<Vec<u8>>,
    pub coverage: Coverage,
}

/// An entity that meets the conditions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Match {
    /// Its position in the index.
    #[serde(serialize_with = "put_bytes", deserialize_with = "copy_bytes")]
    pub key: Vec<u8>,
    pub id: String,
    pub version: Version,
    /// The values of the requested index's [fields](Definition::fields).
    pub fields: Vec<Value>,
    /// The state at `version`, as JSON. `None` if it was not requested, or cannot be read.
    pub state: Option<String>,
}

/// The totals of the covered shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Totals {
    /// Ascending by key. Empty if no entity matches, even without fields to group by.
    pub groups: Vec<Group>,
    pub coverage: Coverage,
}

/// Says which of the requested parts an answer includes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// Parts for which this node may not answer at the requested consistency, or which its replica is not (or no longer),
    /// ascending. The answer has nothing of them.
    pub not_owned: Vec<PartId>,
    /// Owners of the shards that have the keys of those parts, as far as this node knows them.
    pub owners: Vec<ShardOwner>,
    /// For each other shard, how much of its history the answer may include.
    pub seen: Vec<(ShardId, ReadPosition)>,
    /// Bounds the staleness of the shards that were read with [`Consistency::Stale`]: everything acknowledged longer ago than this
    /// is included. `None` if there is no such shard, or a replica cannot tell.
    pub lag_micros: Option<u64>,
    /// Not 0 if the answer may have missed entities that the index cannot hold. At most 1,000 are counted in each shard. Nodes of
    /// 0.7.0 count all such entities that meet the conditions on ids.
    pub unreadable: u64,
}

/// The response to a listing with states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedStates<'a> {
    /// It may be cut short, as a [`Page`] may.
    #[serde(borrow)]
    pub listed: Listed<'a>,
    /// For each entity, its state at the listed version as JSON. `None` if it cannot be read.
    pub states: Vec<Option<&'a str>>,
}

/// Writes the same bytes as for any list, but all at once.
fn put_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

fn copy_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    <&[u8]>::deserialize(deserializer).map(<[u8]>::to_vec)
}
