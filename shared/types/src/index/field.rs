//! A field as indexes, queries and `until` see it: its type in the kind's schema, and the values with which it may be compared.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::time::{self, Time};
use super::{Collation, Condition, Operator, PARENT, TENANT, UPDATED, Value, bounds, check_field};
use crate::decimal;
use crate::field_path::FieldPath;
use crate::schema::{self, Schema, TextType, Types};

/// Limit on the texts that a refusal lists.
const SHOWN_MAX: usize = 32;
/// The digits after the point of a `Timestamp` in a state.
const TIMESTAMP_DIGITS: usize = 6;
const A_TIME: &str = "a time as in RFC 3339, such as 2026-01-31T12:00:00Z";

/// A field of the state, or one of those that every entity has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypedField {
    /// In the one spelling that indexes and conditions use.
    pub path: FieldPath,
    pub types: Types,
    /// The kind whose ids the field holds.
    pub referred_kind: Option<String>,
    /// `None` if it never holds text.
    text: Option<TextType>,
    /// True if its texts are dates, which sort as they are written.
    is_date: bool,
    /// All its texts, if the schema lists them.
    choices: Option<BTreeSet<String>>,
}

/// Reasons why a field cannot be indexed or compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    #[error(transparent)]
    Spelling(#[from] super::Error),
    #[error(transparent)]
    Schema(#[from] schema::Error),
}

/// Reasons why a field cannot be compared with an operand.
enum Refusal {
    NoText,
    WrongType,
    NoBound,
    /// The operand is this part of a time, and the operator could mean either of its ends.
    Ambiguous(String),
    /// The operand is only a part of a time, and would silently equal none.
    NoInstant,
    Decimal(decimal::Error),
    /// The operand is a typing mistake, and would silently match nothing or everything.
    NotListed,
    Undecidable(String),
}

impl TypedField {
    /// Finds a field, in any spelling, in the JSON Schema of a state.
    pub fn new(state_schema: &Json, field: &str) -> Result<Self, FieldError> {
        check_field(field)?;
        let built_in = |types: Types| {
            let text = types.text.then_some(TextType::Plain);
            Self { path: FieldPath::parse(field), types, referred_kind: None, text, is_date: false, choices: None }
        };
        Ok(match field {
            UPDATED => built_in(Types { time: true, ..Types::default() }),
            TENANT | PARENT => built_in(Types { null: true, text: true, ..Types::default() }),
            _ => {
                let found = Schema::new(state_schema).field(field)?;
                Self {
                    types: found.types,
                    referred_kind: found.referred_kind().map(str::to_owned),
                    text: found.text_type(),
                    is_date: found.is_date(),
                    choices: found.choices().map(|texts| texts.into_iter().map(str::to_owned).collect()),
                    path: found.path,
                }
            }
        })
    }

    /// The field with the values that it has here or in another schema, as during a rolling update.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        let (one, two) = (self.types, other.types);
        Self {
            path: if other.path.is_array() { other.path } else { self.path },
            types: Types {
                null: one.null || two.null,
                boolean: one.boolean || two.boolean,
                number: one.number || two.number,
                text: one.text || two.text,
                time: one.time || two.time,
            },
            referred_kind: self.referred_kind.or(other.referred_kind),
            text: self.text.into_iter().chain(other.text).reduce(TextType::common),
            is_date: self.is_date && other.is_date,
            choices: self.choices.zip(other.choices).map(|(one, two)| &one | &two),
        }
    }

    pub fn name(&self) -> &str {
        self.path.as_str()
    }

    /// `None` if the values compare as they are. That includes a `Timestamp`, whose one spelling sorts like its time.
    pub fn collation(&self) -> Option<Collation> {
        match self.text? {
            TextType::Time => Some(Collation::Instant),
            // Its units could not be told from the field's numbers.
            TextType::Decimal { scale } if !self.types.number => Some(Collation::Decimal { scale }),
            _ => None,
        }
    }

    /// Like [`Self::condition`], for an operand as a URL has it: JSON if the field may have that type, and otherwise text.
    pub fn parse_condition(&self, operator: Operator, operand: &str) -> Result<Condition, String> {
        let json = serde_json::from_str(operand).ok().filter(|json| self.takes(operator, json));
        let json = json.unwrap_or_else(|| operand.into());
        let checked = match json.as_str() {
            Some(text) if self.is_unlisted(operator, text) => Err(Refusal::NotListed),
            _ => self.checked(operator, &json),
        };
        checked.map_err(|refusal| self.explain(refusal, operator, Some(&json)))
    }

    /// Checks an operand against the field's type. The result is not [collated](Collation::condition) yet. The error is a sentence
    /// for the kind's author. It does not quote the operand, because nodes may log it. A text that the schema does not list may
    /// come from a client, so it is no error, and equals nothing.
    pub fn condition(&self, operator: Operator, operand: &Json) -> Result<Condition, String> {
        self.checked(operator, operand).map_err(|refusal| self.explain(refusal, operator, None))
    }

    /// True if a state meets a condition on this field. For an array, one of its elements must.
    pub fn is_met_in(&self, state: &Json, condition: &Condition) -> bool {
        let collated = self.collation().and_then(|collation| Some((collation, collation.condition(condition)?)));
        self.path.values(state).into_iter().any(|json| match &collated {
            Some((collation, condition)) => condition.holds(&collation.apply(Value::from_json(json).as_bytes())),
            None => condition.holds_for_json(json),
        })
    }

    pub fn is_decimal(&self) -> bool {
        matches!(self.collation(), Some(Collation::Decimal { .. }))
    }

    /// True if its texts are times, which may be compared with the beginning of one.
    fn has_times(&self) -> bool {
        matches!(self.text, Some(TextType::Time | TextType::Timestamp))
    }

    /// True if the condition asks for a plain text that the field never holds.
    fn is_unlisted(&self, operator: Operator, text: &str) -> bool {
        matches!(operator, Operator::Eq | Operator::Ne | Operator::In)
            && self.text == Some(TextType::Plain)
            && self.choices.as_ref().is_some_and(|texts| !texts.is_empty() && !texts.contains(text))
    }

    fn takes(&self, operator: Operator, operand: &Json) -> bool {
        match operand {
            Json::String(_) => self.types.text || self.types.time,
            _ if operator.needs_text() => false,
            Json::Null => self.types.null,
            Json::Bool(_) => self.types.boolean,
            Json::Number(_) => self.types.number,
            Json::Array(_) | Json::Object(_) => false,
        }
    }

    fn checked(&self, operator: Operator, operand: &Json) -> Result<Condition, Refusal> {
        let value = match operand {
            _ if operator.needs_text() && !self.types.text => return Err(Refusal::NoText),
            Json::String(text) if operator.needs_text() => Value::text(text),
            Json::String(text) if self.takes(operator, operand) => self.text_operand(operator, text)?,
            Json::Number(number) if self.is_decimal() && !operator.needs_text() => {
                self.text_operand(operator, &number.to_string())?
            }
            _ if self.takes(operator, operand) => Value::from_json(operand),
            _ => return Err(Refusal::WrongType),
        };
        let condition = Condition { field: self.name().to_owned(), operator, value };
        condition.check().map(|()| condition).map_err(Refusal::Undecidable)
    }

    fn text_operand(&self, operator: Operator, text: &str) -> Result<Value, Refusal> {
        let is_bound = operator.is_bound();
        if self.types.time || self.has_times() {
            let restored = with_plus(text);
            return match (Time::parse(&restored), self.text) {
                (Some(_), Some(TextType::Time)) => Ok(Value::text(&restored)),
                (Some(time), Some(_)) => Ok(Value::text(&time.to_text(TIMESTAMP_DIGITS))),
                (Some(time), None) => Ok(time.to_number()),
                (None, Some(_)) if is_bound && time::is_beginning(text) => match bounds::is_ambiguous(operator, text) {
                    true => Err(Refusal::Ambiguous(text.to_owned())),
                    false => Ok(Value::text(text)),
                },
                (None, Some(_)) if is_bound => Err(Refusal::NoBound),
                (None, Some(_)) if time::looks_like_one(text) => Err(Refusal::NoInstant),
                // Only commands are checked for their formats, so a state may have other text here, such as an empty one.
                (None, Some(TextType::Time)) => Ok(Value::text(text)),
                (None, _) => Err(Refusal::WrongType),
            };
        }
        if let Some(Collation::Decimal { scale }) = self.collation() {
            let text = decimal::without_surplus_zeros(text, scale);
            return decimal::parse(text, scale).map(|_| Value::text(text)).map_err(Refusal::Decimal);
        }
        // As text, a midnight would sort after its own day. Any later time belongs there.
        if self.is_date
            && let Some(day) = time::day_of_midnight(&with_plus(text))
        {
            return Ok(Value::text(day));
        }
        Ok(Value::text(text))
    }

    /// Quotes the operand if it is given.
    fn explain(&self, refusal: Refusal, operator: Operator, operand: Option<&Json>) -> String {
        let (field, holds) = (self.name(), self.holds());
        let value = operand.map_or_else(|| "the value".to_owned(), |operand| format!("the value {operand}"));
        let wrong_type = format!("{value} has the wrong type: the field {field:?} holds {holds}");
        match refusal {
            Refusal::NoText => format!("{} needs a field with text, and {field:?} holds {holds}", operator.as_str()),
            Refusal::WrongType => wrong_type,
            Refusal::NoBound => format!("{wrong_type}; lt and ge also take the beginning of a time, such as 2026-01"),
            Refusal::Ambiguous(bound) => bounds::advice(field, operator, &bound, operand.is_some()),
            Refusal::NoInstant => {
                format!(
                    "{wrong_type}; give a whole time with its offset, or find a period with ge and lt, or with prefix"
                )
            }
            Refusal::Decimal(error) => format!("{value} does not fit the field {field:?}: {error}"),
            Refusal::NotListed => {
                let texts: Vec<_> = self.choices.iter().flatten().map(|text| format!("{text:?}")).collect();
                let more = if texts.len() > SHOWN_MAX { " and more" } else { "" };
                let operand = operand.map_or_else(|| "the given text".to_owned(), Json::to_string);
                let shown = texts[..texts.len().min(SHOWN_MAX)].join(", ");
                format!("the field {field:?} is never {operand}; its values are {shown}{more}")
            }
            Refusal::Undecidable(why) => why,
        }
    }

    /// Names the types for a message.
    fn holds(&self) -> String {
        let text = match self.text {
            Some(TextType::Time | TextType::Timestamp) => A_TIME,
            _ if self.is_decimal() => "a decimal",
            _ => "text",
        };
        let Types { null, boolean, number, time, .. } = self.types;
        let names =
            [(time, A_TIME), (number, "a number"), (boolean, "true or false"), (self.types.text, text), (null, "null")];
        names.into_iter().filter_map(|(is_held, name)| is_held.then_some(name)).collect::<Vec<_>>().join(", or ")
    }
}

/// Restores the `+` of an offset, which becomes a blank unless a URL has it percent-encoded.
fn with_plus(text: &str) -> String {
    match text.rsplit_once(' ') {
        Some((time, offset)) if time.contains(':') && offset.starts_with(|c: char| c.is_ascii_digit()) => {
            format!("{time}+{offset}")
        }
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::TIME_PATTERN;

    fn field(name: &str) -> TypedField {
        let schema = json!({ "type": "object", "required": ["text", "number", "at", "stamp"], "properties": {
            "text": { "type": "string" },
            "optional": { "type": "string" },
            "number": { "type": "number" },
            "any": true,
            "day": { "type": ["string", "null"], "format": "date" },
            "status": { "enum": ["open", "paid"] },
            "at": { "type": "string", "format": "date-time" },
            "stamp": { "type": "string", "format": "date-time", "pattern": TIME_PATTERN },
            "price": { "type": "string", "x-berth-decimal": 2 },
        }});
        TypedField::new(&schema, name).unwrap()
    }

    fn value(name: &str, operator: Operator, operand: &str) -> Result<Value, String> {
        field(name).parse_condition(operator, operand).map(|condition| condition.value)
    }

    #[test]
    fn a_value_is_json_where_the_schema_allows_its_type() {
        for (name, operand, expected) in [
            ("text", "123", Value::text("123")),
            ("any", "123", Value::integer(123)),
            ("any", "\"123\"", Value::text("123")),
            ("any", "007", Value::text("007")),
            ("text", "null", Value::text("null")),
            ("optional", "null", Value::null()),
            ("any", "true", Value::boolean(true)),
            ("any", "[1]", Value::text("[1]")),
            ("any", "", Value::text("")),
            ("number", "-1.5", Value::float(-1.5)),
            ("number", "18446744073709551615", Value::integer(u64::MAX)),
            ("price", "9999999999999999.99", Value::text("9999999999999999.99")),
            ("price", "12.5000", Value::text("12.50")),
            ("day", "2030-06-01T00:00:00.000000Z", Value::text("2030-06-01")),
            ("day", "2030-06-01T00:00:00 02:00", Value::text("2030-06-01")),
            ("day", "2030-06-01T00:00:00", Value::text("2030-06-01")),
            ("day", "2030-06-01T00:00:00.1Z", Value::text("2030-06-01T00:00:00.1Z")),
            ("day", "2030-06-01T02:00:00+02:00", Value::text("2030-06-01T02:00:00+02:00")),
            ("text", "2030-06-01T00:00:00Z", Value::text("2030-06-01T00:00:00Z")),
            ("at", "", Value::text("")),
            ("at", "never", Value::text("never")),
            ("at", "0", Value::text("0")),
            ("at", "2091-01-31T14:00:00 02:00", Value::text("2091-01-31T14:00:00+02:00")),
            ("stamp", "\"2091-01-31 14:00:00+02:00\"", Value::text("2091-01-31T12:00:00.000000Z")),
        ] {
            assert_eq!(value(name, Operator::Eq, operand), Ok(expected), "{name} {operand}");
        }
        assert_eq!(value("any", Operator::Prefix, "12"), Ok(Value::text("12")));
    }

    #[test]
    fn a_wrong_operand_is_refused_with_its_cause() {
        use Operator::{Eq, Gt, In, Ne, Prefix};
        for (name, operator, operand, cause) in [
            ("number", Gt, "ten", "the value \"ten\" has the wrong type: the field \"number\" holds a number"),
            ("number", Gt, "\"1\"", "wrong type"),
            ("number", Gt, "null", "wrong type"),
            ("number", Gt, "", "wrong type"),
            ("number", Gt, "1e999", "wrong type"),
            ("number", Prefix, "1", "needs a field with text"),
            ("text", Gt, &"x".repeat(257), "longer than 256 bytes"),
            ("status", Eq, "opne", "is never \"opne\"; its values are \"open\", \"paid\""),
            ("@updated", Gt, "7", "RFC 3339"),
            ("at", Gt, "tomorrow", "the beginning of a time"),
            ("at", Gt, "2040-13", "the beginning of a time"),
            ("at", Eq, "2030-01-01", "a whole time with its offset"),
            ("at", Ne, "2030-01-01T10:00:00", "a whole time with its offset"),
            ("at", In, "2030-01-01 10:00", "a whole time with its offset"),
            ("at", Eq, "2030", "a whole time with its offset"),
            ("stamp", Gt, "1700000000", "the beginning of a time"),
            ("stamp", Eq, "2040-06", "RFC 3339"),
            ("price", Gt, "0.105", "at most 2 digits after the point"),
            ("price", Eq, "1,50", "a decimal is text such as"),
        ] {
            let error = value(name, operator, operand).unwrap_err();
            assert!(error.contains(cause), "{name} {operand}: {error}");
        }
    }

    #[test]
    fn refusals_for_decisions_quote_no_operand() {
        for name in ["number", "stamp", "price"] {
            let error = field(name).condition(Operator::Eq, &json!("secret")).unwrap_err();
            assert!(error.contains(name) && !error.contains("secret"), "{error}");
        }
    }

    #[test]
    fn an_unlisted_text_of_a_decision_equals_nothing() {
        let (status, state) = (field("status"), json!({ "status": "open" }));
        let is_met = |operator| status.is_met_in(&state, &status.condition(operator, &json!("lost")).unwrap());
        assert_eq!([Operator::Eq, Operator::In, Operator::Ne].map(is_met), [false, false, true]);
    }

    #[test]
    fn the_last_change_is_a_number_of_microseconds() {
        let noon = Value::integer(1_769_860_800_000_001_u64);
        for time in ["2026-01-31T12:00:00.000001Z", "2026-01-31T14:00:00.000001 02:00"] {
            assert_eq!(value(UPDATED, Operator::Eq, time).as_ref(), Ok(&noon), "{time}");
        }
        let finer = value(UPDATED, Operator::Ge, "2026-01-31T12:00:00.0000011Z").unwrap();
        assert!(noon < finer && finer < Value::integer(1_769_860_800_000_002_u64));
    }

    #[test]
    fn two_schemas_allow_the_values_of_either() {
        let newer = |field: Json| TypedField::new(&json!({ "properties": { "status": field } }), "status").unwrap();
        let takes = |other, text| field("status").or(newer(other)).parse_condition(Operator::Eq, text).is_ok();
        assert!(takes(json!({ "enum": ["sent"] }), "sent") && takes(json!({ "enum": ["sent"] }), "open"));
        assert!(!takes(json!({ "enum": ["sent"] }), "lost") && takes(json!({ "type": "string" }), "lost"));
    }
}
