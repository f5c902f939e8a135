//! Answers to listings, queries and totals, for both protocols. Values are JSON already. Pure.

use berth_shared::ids::Version;
use berth_shared::protocol::query::{self as wire, Collation, Layout, Number, Scalar, UPDATED, Value, decimal};
use berth_shared::protocol::tags::History;
use bytes::Bytes;
use http::HeaderValue;
use serde::Serialize;

use crate::operations::parse::format_time;
use crate::operations::staleness::Lag;

/// Room for the fields of most rows, so that their text need not grow.
const OBJECT_BYTES: usize = 96;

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
    /// The number of entities that may be missing, because the index cannot hold them.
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

/// The value of a field as users see it.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Shown {
    Scalar(Scalar<'static>),
    Json(serde_json::Value),
}

impl Entity {
    /// The declared fields, which are shown as the state has them, each with its place in a row.
    pub(super) fn shown_fields(layout: &Layout) -> Vec<(&str, usize)> {
        layout.declared().fields().filter_map(|field| Some((field, layout.stored().position(field)?))).collect()
    }

    /// `fields` are the [shown ones](Self::shown_fields).
    pub(super) fn of(history: Option<History>, found: wire::Match, fields: &[(&str, usize)]) -> Self {
        let values =
            fields.iter().filter_map(|&(field, place)| Some((field, Shown::of(field, found.fields.get(place)?))));
        let fields = Some(object(values));
        Self { id: found.id, version: found.version, history, fields, state: found.state.map(Bytes::from) }
    }
}

impl Group {
    /// `fields` are those to group by, and of the sums, minimums and maximums. `names` are the same as the request spells them.
    pub(super) fn of(group: &wire::Group, layout: &Layout, fields: [&[String]; 4], names: [&[String]; 4]) -> Self {
        let by_name = |place: usize, values: Vec<Shown>| object(names[place].iter().map(String::as_str).zip(values));
        let values = |place: usize, values: &[Value]| {
            let shown = fields[place].iter().zip(values).map(|(field, value)| match layout.collation(field) {
                Some(collation) => Shown::Json(collation.shown(value)),
                None => Shown::of(field, value),
            });
            by_name(place, shown.collect())
        };
        let sums = fields[1].iter().zip(&group.sum).map(|(field, sum)| match (layout.collation(field), sum.number()) {
            (Some(Collation::Decimal { scale }), Some(Number::Integer(units))) => {
                Shown::Json(decimal::format(units, scale).into())
            }
            // A sum beyond the range of doubles is null, since JSON has no infinity.
            (_, number) => Shown::Scalar(number.map_or(Scalar::Null, Scalar::Number)),
        });
        Self {
            key: values(0, &group.key),
            count: group.count,
            sum: (!group.sum.is_empty()).then(|| by_name(1, sums.collect())),
            min: (!group.min.is_empty()).then(|| values(2, &group.min)),
            max: (!group.max.is_empty()).then(|| values(3, &group.max)),
        }
    }
}

impl Shown {
    fn of(field: &str, value: &Value) -> Self {
        match value.scalar() {
            _ if value.is_list() => Self::Json(value.to_json()),
            Scalar::Number(Number::Integer(micros)) if field == UPDATED => {
                Self::Json(format_time(u64::try_from(micros).unwrap_or(0)).into())
            }
            scalar => Self::Scalar(scalar),
        }
    }
}

/// A JSON object with these members, in this order.
fn object<'a>(members: impl Iterator<Item = (&'a str, Shown)>) -> String {
    let mut json = Vec::with_capacity(OBJECT_BYTES);
    // Text and finite numbers always serialize.
    let _ = serde::Serializer::collect_map(&mut serde_json::Serializer::new(&mut json), members);
    String::from_utf8(json).unwrap_or_default()
}
