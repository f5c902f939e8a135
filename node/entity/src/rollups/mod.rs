//! A kind's roll-ups, checked against its schemas. They say where an event counts, and with which numbers. Shards and the test
//! kit keep the sums. Pure.

mod calendar;
mod checks;
mod selection;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use smallvec::SmallVec;

use berth_types::decimal;
use berth_types::field_path::FieldPath;
use berth_types::ids::Version;
use berth_types::index::{self, PARENT, Scalar, TENANT, TypedField};
use berth_types::rollup::{Definition, Last, Measure, Period, Skip, Slot, Sums, Unit, millis_before, millis_of};

pub use calendar::Calendar;
pub use checks::Error;
pub use selection::Selection;

use crate::access::members;
use crate::erased::{Kind, State};
use crate::extract::{Fields, Paths};
use crate::script::{shown_slice, state_version_of};

/// One roll-up of a kind.
#[derive(Clone, Debug)]
pub struct Declared {
    pub definition: Definition,
    /// A hash of all that gives stored sums their meaning.
    pub id: u64,
    pub calendar: Calendar,
    time: Option<FieldPath>,
    numbers: Vec<(FieldPath, Unit)>,
    group_by: Vec<TypedField>,
    /// Leads to the grouping fields of the state.
    paths: Paths,
}

/// The slots of one event: a period of each length, or the reason why it has none.
pub type Slots = SmallVec<Slot, 5>;

/// Checks the roll-ups of a kind against its [description](Kind::description).
pub(crate) fn declare(definitions: &[Definition], description: &Value) -> Result<Vec<Arc<Declared>>, Error> {
    checks::check_names(definitions)?;
    definitions.iter().map(|definition| checks::declared(definition, description).map(Arc::new)).collect()
}

/// Finds a kind's roll-up. The error is a sentence for the user.
pub fn named<'a>(kind: &'a dyn Kind, name: &str) -> Result<&'a Arc<Declared>, String> {
    let found = kind.rollups().iter().find(|declared| declared.definition.name == name);
    found.ok_or_else(|| {
        let kind = kind.name();
        format!("the kind {kind} has no roll-up {name:?}; GET /v1/kinds/{kind} lists its roll-ups")
    })
}

impl Declared {
    pub fn counts(&self, event_type: &[u8]) -> bool {
        self.definition.events.iter().any(|name| name.as_bytes() == event_type)
    }

    /// True if [`Self::group`] needs a state.
    pub fn reads_state(&self) -> bool {
        self.paths.children().next().is_some()
    }

    /// The values of an entity's group. `None` if that needs a state which is missing, or cannot be read.
    pub fn group(&self, kind: &dyn Kind, id: &str, state: Option<&State>) -> Option<Bytes> {
        let mut fields = Fields::new(self.group_by.len());
        if self.reads_state() {
            kind.extract(state?, &self.paths, &mut fields).ok()?;
        }
        Some(self.join_group(id, fields))
    }

    /// Like [`Self::group`], for a state as JSON.
    pub fn group_of_json(&self, id: &str, state: &[u8]) -> Option<Bytes> {
        let state: Value = serde_json::from_slice(state).ok()?;
        let mut fields = Fields::new(self.group_by.len());
        self.paths.extract(&state, &mut fields).ok()?;
        Some(self.join_group(id, fields))
    }

    /// The group under which an event with this stored data is counted: these values, and for a script the state version that has
    /// written the event (4, big-endian). End users get the sums of an earlier version only as far as it has shown them.
    pub fn stored_group(values: Bytes, event_data: &[u8]) -> Bytes {
        match state_version_of(event_data) {
            Some(version) => [&values[..], &version.to_be_bytes()].concat().into(),
            None => values,
        }
    }

    /// Divides a [stored group](Self::stored_group) into its values and its state version.
    pub fn split<'a>(&self, group: &'a [u8]) -> (&'a [u8], Option<u32>) {
        let length: usize = index::Value::elements(group).take(self.group_by.len()).map(<[u8]>::len).sum();
        let (values, rest) = group.split_at(length.min(group.len()));
        (values, rest.try_into().ok().map(u32::from_be_bytes))
    }

    /// The fields in which the values of two groups differ.
    pub fn differences<'a>(&'a self, one: &'a [u8], other: &'a [u8]) -> impl Iterator<Item = &'a str> {
        let pairs = index::Value::elements(one).zip(index::Value::elements(other));
        self.definition.group_by.iter().zip(pairs).filter(|(_, (one, other))| one != other).map(|(field, _)| &**field)
    }

    /// The fields for which the group has a text, each with that text.
    pub fn texts_in(&self, group: &[u8]) -> Vec<(String, String)> {
        let values = self.definition.group_by.iter().zip(index::Value::elements(group));
        let texts =
            values.filter_map(|(field, value)| Some((field.clone(), index::Value::from_bytes(value)?.whole_text()?)));
        texts.collect()
    }

    /// The slots and the sums of one event with this stored data. They depend only on the event, so an event counts alike
    /// whenever it is read.
    pub fn count(&self, data: &[u8], version: Version, written_micros: u64) -> (Slots, Sums) {
        let json = std::str::from_utf8(shown_slice(data)).unwrap_or_default();
        let counted = self.time_micros(json, written_micros).ok_or(Skip::Unreadable).and_then(|time_micros| {
            let slots = self.slots(time_micros.div_euclid(1000), millis_of(written_micros))?;
            Ok((slots, self.measures(json, time_micros, version)?))
        });
        match counted {
            Ok((slots, numbers)) => (slots, Sums { count: 1, numbers }),
            Err(skip) => (std::iter::once(skip.slot()).collect(), Sums { count: 1, numbers: Vec::new() }),
        }
    }

    /// The start of the first period that is still kept at this time.
    pub fn kept_from(&self, period: Period, now_millis: i64) -> i64 {
        let keep = self.definition.keep.get(&period).copied().unwrap_or_default();
        self.calendar.start(period, millis_before(now_millis, keep))
    }

    /// `fields` has the values from the state.
    fn join_group(&self, id: &str, mut fields: Fields) -> Bytes {
        let mut group = Vec::new();
        for (slot, field) in self.group_by.iter().enumerate() {
            let part_of_id = match field.name() {
                TENANT => index::tenant(id),
                PARENT => index::parent(id),
                _ => None,
            };
            if let Some(text) = part_of_id {
                fields.set(slot, &Scalar::Text(text.into()));
            }
            match respelled(field, fields.get(slot)) {
                Some(value) => group.extend_from_slice(value.as_bytes()),
                None => group.extend_from_slice(fields.get(slot)),
            }
        }
        group.into()
    }

    fn time_micros(&self, json: &str, written_micros: u64) -> Option<i64> {
        let Some(path) = &self.time else { return Some(written_micros.cast_signed()) };
        let value = value_at(json, path)?;
        if let Some(text) = members::text(value) {
            return text.parse().ok().map(jiff::Timestamp::as_microsecond);
        }

        let micros = Unit::Decimal { scale: 3 }.parse(value)?;
        Some(micros.clamp(i64::MIN.into(), i64::MAX.into()) as i64)
    }

    fn slots(&self, time_millis: i64, written_millis: i64) -> Result<Slots, Skip> {
        if millis_before(time_millis, self.definition.ahead) > written_millis {
            return Err(Skip::TooFarAhead);
        }

        // The first test spares most events the calendar.
        let kept = self.definition.keep.iter().filter(|(period, keep)| {
            time_millis >= millis_before(written_millis, **keep)
                || time_millis >= self.kept_from(**period, written_millis)
        });
        let slot = |period: Period| Slot { period: Some(period), start: self.calendar.start(period, time_millis) };
        let slots: Slots = kept.map(|(period, _)| slot(*period)).collect();
        if slots.is_empty() { Err(Skip::TooOld) } else { Ok(slots) }
    }

    fn measures(&self, json: &str, time_micros: i64, version: Version) -> Result<Vec<Option<Measure>>, Skip> {
        let mut measures = Vec::with_capacity(self.numbers.len());
        for (path, unit) in &self.numbers {
            let value =
                value_at(json, path).map(|text| read_number(*unit, text).ok_or(Skip::Unreadable)).transpose()?;
            measures.push(value.map(|value| Measure::of(Last { time_micros, version, value })));
        }
        Ok(measures)
    }
}

/// The one spelling that groups have for a time or a decimal, so that equal values are one key. `None` for other values.
fn respelled(field: &TypedField, value: &[u8]) -> Option<index::Value> {
    let collation = field.collation()?;
    index::Value::from_bytes(value)?.whole_text()?;
    Some(index::Value::from_json(&collation.shown(&collation.apply(value))))
}

/// `None` unless the value has this type. An event from before a change of the type would otherwise be rounded, or count in
/// another unit, as when cents have become a decimal.
fn read_number(unit: Unit, json: &str) -> Option<i128> {
    let has_type = match unit {
        Unit::Integer => json.parse::<f64>().is_ok_and(|number| number.fract() == 0.0),
        Unit::Decimal { scale } => {
            members::text(json).is_some_and(|text| decimal::parse_by_value(&text, scale).is_ok())
        }
        Unit::Float => !json.starts_with('"'),
    };
    if has_type { unit.parse(json) } else { None }
}

/// The JSON of a field, unless it is missing or null.
fn value_at<'a>(json: &'a str, path: &FieldPath) -> Option<&'a str> {
    path.names().try_fold(json, members::member).filter(|value| *value != "null")
}
