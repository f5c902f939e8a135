//! Fuzz entry points for the values and rows of indexes; see `loadtests/fuzz`.

use super::row::{self, Parts};
use super::{Collation, Condition, Definition, FIELDS_MAX, Layout, Number, Operator, Sum, TypedField, Value};

/// Takes the data as a series of values, as a row, as a time, operand or position, and as a line with a field followed by a schema. Panics if an invariant is
/// violated.
pub fn values(data: &[u8]) {
    let (mut values, mut rest, mut sum) = (Vec::new(), data, Sum::default());
    while let Some((bytes, after)) = Value::split(rest).filter(|_| values.len() < FIELDS_MAX) {
        // Totals decode numbers without checking them.
        Number::decode(bytes).into_iter().for_each(|number| sum.add(number));
        values.extend(Value::from_bytes(bytes));
        rest = after;
    }
    sum.number();
    let (lists, values): (Vec<_>, Vec<_>) = values.into_iter().partition(Value::is_list);
    for list in &lists {
        let elements: Vec<_> = Value::elements(list.as_bytes()).collect();
        assert_eq!(Value::list(&elements), *list, "a list is its elements");
    }
    for value in &values {
        assert!(value.is_cut() || Value::from_json(&value.to_json()) == *value, "{value:?} changes in JSON");
        values.iter().for_each(|other| check_conditions(value, other));
    }
    for on in 0..=FIELDS_MAX {
        Parts::of(data, data, on, on);
        if let Some((values, id)) = row::decode_key(data, on) {
            let encoded: Vec<_> = values.iter().map(Value::as_bytes).collect();
            let row = row::Row::new(&encoded, &[], id, 1);
            assert_eq!(row.key, data, "a key has one spelling");
            assert_eq!(Parts::of(&row.key, &row.value, on, 0).map(|parts| parts.id), Some(id.as_bytes()));
        }
    }
    if let Some((field, schema)) = std::str::from_utf8(data).ok().and_then(|text| text.split_once('\n'))
        && let Ok(schema) = serde_json::from_str(schema)
    {
        let _ = TypedField::new(&schema, field);
    }
    check_collations(&String::from_utf8_lossy(data), data);
}

fn check_collations(text: &str, key: &[u8]) {
    let schema = serde_json::json!({ "properties": {
        "at": { "type": "string", "format": "date-time" },
        "price": { "type": "string", "x-berth-decimal": 2 },
    }});
    let layout = Layout::new(&Definition::new(&["at", "price"], &[]), &|field| TypedField::new(&schema, field));
    let layout = layout.unwrap_or_else(|error| panic!("{error}"));
    for (field, operator) in layout.fields().iter().flat_map(|field| Operator::ALL.map(|operator| (field, operator))) {
        let condition = field.parse_condition(operator, text).ok();
        layout.conditions(condition.as_slice());
    }
    for collation in [Collation::Instant, Collation::Decimal { scale: 2 }] {
        let collated = collation.apply(Value::text(text).as_bytes());
        assert_eq!(collation.apply(collated.as_bytes()), collated, "a collated value stays as it is");
        collation.shown(&collated);
    }
    let _ = (layout.key_at(text), layout.position(&layout.collate_key(key)));
}

fn check_conditions(value: &Value, operand: &Value) {
    let holds = |operator| Condition { field: String::new(), operator, value: operand.clone() }.holds(value);
    let is_comparable = value.type_bounds() == operand.type_bounds();
    assert_eq!((holds(Operator::Eq), holds(Operator::Ne)), (value == operand, value != operand));
    assert_eq!(holds(Operator::Lt), is_comparable && value < operand);
    assert_eq!(holds(Operator::Gt), is_comparable && value > operand);
    if operand.as_prefix().is_some() {
        assert!((holds(Operator::Has) && holds(Operator::Search)) || value != operand, "a text has its own words");
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_corpus_holds() {
        berth_testkit_base::replay("index_value", super::values);
    }
}
