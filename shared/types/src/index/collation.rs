//! The texts that do not compare as they are written: times and decimals. A collation replaces such a text by a value that has the
//! right order. Rows keep these values, so the replacement never changes.

use serde_json::Value as Json;

use super::time::{self, Time};
use super::{Condition, Number, Scalar, TEXT_BYTES_MAX, Value};
use crate::decimal;

/// Between a field and its collation in the name of a stored field. No declared field contains it.
pub(super) const SEPARATOR: char = ':';
/// The digits after the point of a time in a row.
const TIME_DIGITS: usize = 9;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collation {
    /// A time becomes its text in UTC, with a fixed width.
    Instant,
    /// A decimal becomes an integer: the number of its smallest units.
    Decimal { scale: u8 },
}

impl Collation {
    /// The name under which a row has the collated values of a field, such as `start:time` or `price:decimal2`.
    pub fn name(self, field: &str) -> String {
        match self {
            Self::Instant => format!("{field}{SEPARATOR}time"),
            Self::Decimal { scale } => format!("{field}{SEPARATOR}decimal{scale}"),
        }
    }

    /// Collates an encoded value, or each element of a list. Anything that is no time or decimal stays as it is.
    pub fn apply(self, value: &[u8]) -> Value {
        let unchanged = Value::from_valid_bytes(value);
        if unchanged.is_list() {
            let mut elements: Vec<_> = Value::elements(value).map(|element| self.apply(element)).collect();
            elements.sort_unstable();
            elements.dedup();
            return Value::list(&elements.iter().map(Value::as_bytes).collect::<Vec<_>>());
        }
        let mut buffer = [0; TEXT_BYTES_MAX];
        let text = Value::text_into(value, &mut buffer).filter(|_| !unchanged.is_cut());
        let collated = text.and_then(|text| match self {
            Self::Instant => Time::parse(text).map(|time| Value::text(&time.to_text(TIME_DIGITS))),
            Self::Decimal { scale } => decimal::parse(text, scale).ok().map(Value::integer),
        });
        collated.unwrap_or(unchanged)
    }

    /// The same comparison on the collated values. `None` for `prefix` and searches, which look at the text as it is written.
    pub fn condition(self, Condition { field, operator, value }: &Condition) -> Option<Condition> {
        let collated =
            || Condition { field: self.name(field), operator: *operator, value: self.apply(value.as_bytes()) };
        (!operator.needs_text()).then(collated)
    }

    /// A collated value as users see it: a time in UTC, or a decimal with all its digits.
    pub fn shown(self, value: &Value) -> Json {
        let text = match (self, value.scalar()) {
            (Self::Instant, Scalar::Text(text)) => time::shown(&text),
            (Self::Decimal { scale }, Scalar::Number(Number::Integer(units))) => Some(decimal::format(units, scale)),
            _ => None,
        };
        text.map_or_else(|| value.to_json(), Json::String)
    }
}
