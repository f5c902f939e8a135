//! Answers to listings, queries and totals, for both protocols. Values are JSON already. Pure.

use berth_shared::ids::Version;
use berth_shared::protocol::query::{self as wire, Aggregates, Definition, Value};
use berth_shared::protocol::tags::History;
use bytes::Bytes;
use http::HeaderValue;

use super::value::{object, shown};
use crate::operations::staleness::Lag;

/// A result, and how current it is.
#[derive(Debug)]
pub(crate) struct Answer<T> {
    pub(crate) content: T,
    pub(crate) session: Option<HeaderValue>,
    /// Set for stale reads: the staleness of the most stale shard.
    pub(crate) lag: Option<Lag>,
}

/// A page of a listing or a query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FoundPage {
    pub(crate) entities: Vec<Entity>,
    /// The relatives to which the entities refer, each with its kind, ascending. `None` unless they were requested.
    pub(crate) included: Option<Vec<(String, Entity)>>,
    /// The cursor of the next page, if there may be one.
    pub(crate) next: Option<String>,
    /// The number of entities that could not be considered, because their states cannot be read.
    pub(crate) unreadable: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entity {
    pub(crate) id: String,
    pub(crate) version: Version,
    /// Set after a restore or a recovery.
    pub(crate) history: Option<History>,
    /// A JSON object with the fields of the index; `None` in a plain listing.
    pub(crate) fields: Option<String>,
    /// JSON; `None` unless it was requested and can be read.
    pub(crate) state: Option<Bytes>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Ascending by key.
    pub(crate) groups: Vec<Group>,
    /// As in [`FoundPage`].
    pub(crate) unreadable: u64,
}

/// The totals of one group. The texts are JSON objects by field, and `None` if no field was requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) key: String,
    pub(crate) count: u64,
    pub(crate) sum: Option<String>,
    pub(crate) min: Option<String>,
    pub(crate) max: Option<String>,
}

impl Entity {
    pub(super) fn of(history: Option<History>, found: wire::Match, index: &Definition) -> Self {
        let fields = Some(values(index.fields(), &found.fields));
        Self { id: found.id, version: found.version, history, fields, state: found.state.map(Bytes::from) }
    }
}

impl Group {
    pub(super) fn of(group: &wire::Group, aggregates: &Aggregates) -> Self {
        let Aggregates { group: key, sum, min, max } = aggregates;
        let by_field = |fields: &[String], found: &[Value]| values(fields.iter().map(String::as_str), found);
        // A sum beyond the range of doubles is null, since JSON has no infinity.
        let sums = sum.iter().map(String::as_str).zip(group.sum.iter().map(wire::Sum::number));
        Self {
            key: by_field(key, &group.key),
            count: group.count,
            sum: (!sum.is_empty()).then(|| object(sums)),
            min: (!min.is_empty()).then(|| by_field(min, &group.min)),
            max: (!max.is_empty()).then(|| by_field(max, &group.max)),
        }
    }
}

fn values<'a>(fields: impl Iterator<Item = &'a str>, values: &[Value]) -> String {
    object(fields.zip(values).map(|(field, value)| (field, shown(field, value))))
}
