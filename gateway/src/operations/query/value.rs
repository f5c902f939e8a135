//! Converts between the values that users read and write, and those of an index. Pure.

use berth_shared::protocol::query::{self as wire, Number, Scalar, Types, UPDATED, Value};
use serde::Serialize;
use serde_json::Value as Json;

use super::request::Condition;
use super::time::Time;
use crate::operations::parse::format_time;
use crate::operations::problem::Problem;

/// Reads the value of a condition on a field of these types: as JSON if the field may have that type, and otherwise as text.
/// If the field `is_timestamp`, that text must be a time, except for `prefix` and `has`.
pub(super) fn read(condition: &Condition, types: Types, is_timestamp: bool) -> Result<wire::Condition, Problem> {
    let Condition { field, operator, value: text } = condition;
    let types = match operator {
        _ if operator.needs_text() && types.text => Types { text: true, ..Types::default() },
        _ if operator.needs_text() => {
            return Err(Problem::invalid(format!(
                "{} needs a field with text, and {field:?} holds {}",
                operator.as_str(),
                name(types)
            )));
        }
        _ if is_timestamp => Types { text: false, time: true, ..types },
        _ => types,
    };
    let value = match serde_json::from_str::<Json>(text) {
        Ok(json) if is_allowed(&json, types) => Some(Value::from_json(&json)),
        _ if types.time => Time::parse(text).map(if is_timestamp { Time::as_text } else { Time::as_number }),
        _ => types.text.then(|| Value::text(text)),
    };
    let value = value.ok_or_else(|| {
        Problem::invalid(format!("the value {text:?} has the wrong type: the field {field:?} holds {}", name(types)))
    })?;
    let condition = wire::Condition { field: field.clone(), operator: *operator, value };
    condition.check().map_err(Problem::invalid)?;
    Ok(condition)
}

/// The value of a field as users see it.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum Shown {
    One(Scalar<'static>),
    List(Json),
}

pub(super) fn shown(field: &str, value: &Value) -> Shown {
    if value.is_list() {
        return Shown::List(value.to_json());
    }
    Shown::One(match value.scalar() {
        Scalar::Number(Number::Integer(micros)) if field == UPDATED => {
            Scalar::Text(format_time(u64::try_from(micros).unwrap_or(0)).into())
        }
        scalar => scalar,
    })
}

/// A JSON object with these members, in this order.
pub(super) fn object<'a>(members: impl Iterator<Item = (&'a str, impl Serialize)>) -> String {
    let mut json = Vec::new();
    // Text and finite numbers always serialize.
    let _ = serde::Serializer::collect_map(&mut serde_json::Serializer::new(&mut json), members);
    String::from_utf8(json).unwrap_or_default()
}

fn is_allowed(json: &Json, types: Types) -> bool {
    match json {
        Json::Null => types.null,
        Json::Bool(_) => types.boolean,
        Json::Number(_) => types.number,
        Json::String(_) => types.text,
        Json::Array(_) | Json::Object(_) => false,
    }
}

/// Names the types for a message.
fn name(types: Types) -> String {
    let names = [
        (types.time, "a time as in RFC 3339, such as 2026-01-31T12:00:00Z"),
        (types.number, "a number"),
        (types.boolean, "true or false"),
        (types.text, "text"),
        (types.null, "null"),
    ];
    names.into_iter().filter_map(|(is_allowed, name)| is_allowed.then_some(name)).collect::<Vec<_>>().join(", or ")
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::query::Operator;

    use super::*;

    const NONE: Types = Types { null: false, boolean: false, number: false, text: false, time: false };
    const TEXT: Types = Types { text: true, ..NONE };
    const NUMBER: Types = Types { number: true, ..NONE };
    const TIME: Types = Types { time: true, ..NONE };
    const ANY: Types = Types { null: true, boolean: true, number: true, text: true, time: false };

    fn value(operator: Operator, text: &str, types: Types) -> Option<Value> {
        let condition = Condition { field: "a".to_owned(), operator, value: text.to_owned() };
        read(&condition, types, false).ok().map(|condition| condition.value)
    }

    #[test]
    fn a_value_is_json_where_the_schema_allows_its_type() {
        for (text, types, expected) in [
            ("123", TEXT, Value::text("123")),
            ("123", ANY, Value::integer(123)),
            ("\"123\"", ANY, Value::text("123")),
            ("007", ANY, Value::text("007")),
            ("null", TEXT, Value::text("null")),
            ("null", Types { null: true, ..TEXT }, Value::null()),
            ("true", ANY, Value::boolean(true)),
            ("[1]", ANY, Value::text("[1]")),
            ("", ANY, Value::text("")),
            ("-1.5", NUMBER, Value::float(-1.5)),
            ("18446744073709551615", NUMBER, Value::integer(u64::MAX)),
        ] {
            assert_eq!(value(Operator::Eq, text, types), Some(expected), "{text}");
        }
        assert_eq!(value(Operator::Prefix, "12", ANY), Some(Value::text("12")));
    }

    #[test]
    fn a_value_of_another_type_is_refused() {
        for (text, types) in
            [("ten", NUMBER), ("\"1\"", NUMBER), ("null", NUMBER), ("", NUMBER), ("1e999", NUMBER), ("7", TIME)]
        {
            assert_eq!(value(Operator::Gt, text, types), None, "{text}");
        }
        assert_eq!(value(Operator::Prefix, "1", NUMBER), None);
        assert_eq!(value(Operator::Lt, &"x".repeat(257), TEXT), None, "an index keeps only 256 bytes in order");
    }

    #[test]
    fn a_time_is_read_as_it_is_shown() {
        let noon = Value::integer(1_769_860_800_000_001_u64);
        assert_eq!(shown(UPDATED, &noon), Shown::One(Scalar::Text("2026-01-31T12:00:00.000001Z".into())));
        for text in
            ["2026-01-31T12:00:00.000001Z", "2026-01-31T14:00:00.000001+02:00", "2026-01-31T14:00:00.000001 02:00"]
        {
            assert_eq!(value(Operator::Eq, text, TIME).as_ref(), Some(&noon), "{text}");
        }
        let finer = value(Operator::Ge, "2026-01-31T12:00:00.0000011Z", TIME).unwrap();
        assert!(noon < finer && finer < Value::integer(1_769_860_800_000_002_u64));
    }
}
