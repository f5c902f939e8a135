//! Finds the stored values that an index cannot compare or add up, because they lack the type of their field. They come from a
//! deployment that was rolled back, or from a format that is not checked in states. Pure.

use berth_types::decimal;
use berth_types::index::{Collation, Number, Scalar, TEXT_BYTES_MAX, TypedField, Value};
use berth_types::schema::Types;

use crate::extract::Fields;

/// The checks of one index. Most have none.
#[derive(Clone, Debug, Default)]
pub(crate) struct Checks(Vec<Check>);

/// The effect of a wrong value. With either, the index counts its entity as unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Misfit {
    /// The entity keeps its rows, so only ranges and totals of that field can miss it.
    Kept,
    /// The entity gets no rows, because totals would take the value for an amount.
    LeftOut,
}

#[derive(Clone, Debug)]
struct Check {
    slot: usize,
    is_array: bool,
    collation: Option<Collation>,
    /// The types of the field, if states may have others.
    types: Option<Types>,
}

impl Checks {
    /// `slots` are those of the fields. `has_other_types` tells whether stored states may have a type that a field lacks.
    pub(crate) fn new(fields: &[TypedField], slots: &[usize], has_other_types: &dyn Fn(&TypedField) -> bool) -> Self {
        let check = |(field, slot): (&TypedField, &usize)| Check {
            slot: *slot,
            is_array: field.path.is_array(),
            collation: field.collation(),
            types: has_other_types(field).then_some(field.types),
        };
        let all = fields.iter().zip(slots).map(check);
        Self(all.filter(|check| check.collation.is_some() || check.types.is_some()).collect())
    }

    /// Describes the checks of types for the index's hash, so that a rollback that adds one rebuilds the rows. Empty if there are
    /// none. Collations are in the hash anyway.
    pub(crate) fn describe(fields: &[TypedField], has_other_types: &dyn Fn(&TypedField) -> bool) -> String {
        let each = fields.iter().filter(|field| has_other_types(field)).map(|field| {
            let [boolean, number, text] = [field.types.boolean, field.types.number, field.types.text].map(u8::from);
            format!(" {}~{boolean}{number}{text}", field.name())
        });
        each.collect::<Vec<_>>().concat()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn find(&self, fields: &Fields) -> Option<Misfit> {
        self.0.iter().filter_map(|check| check.find(fields)).max()
    }

    /// Judges the value of one field, or each element of its list.
    pub(crate) fn of_value(&self, slot: usize, value: &Value) -> Option<Misfit> {
        let check = self.0.iter().find(|check| check.slot == slot)?;
        Value::elements(value.as_bytes()).find_map(|element| check.judge(element))
    }

    /// The slot of the first field with a wrong value.
    pub(crate) fn faulty_slot(&self, fields: &Fields) -> Option<usize> {
        self.0.iter().find(|check| check.find(fields).is_some()).map(|check| check.slot)
    }
}

impl Check {
    fn find(&self, fields: &Fields) -> Option<Misfit> {
        match self.is_array {
            true => fields.elements(self.slot).into_iter().find_map(|element| self.judge(element)),
            false => self.judge(fields.get(self.slot)),
        }
    }

    /// Null always fits, because no total or range has it under any type.
    fn judge(&self, value: &[u8]) -> Option<Misfit> {
        let mut buffer = [0; TEXT_BYTES_MAX];
        let has_type = self.types.is_none_or(|types| has_type(value, types));
        match (self.collation, Value::text_into(value, &mut buffer)) {
            (Some(Collation::Decimal { scale }), text) => {
                let is_decimal = text.map_or(Number::decode(value).is_none(), |it| decimal::parse(it, scale).is_ok());
                (!has_type || !is_decimal).then_some(Misfit::LeftOut)
            }
            (Some(Collation::Instant), Some(text)) => (!sorts_as_time(text)).then_some(Misfit::Kept),
            _ => (!has_type).then_some(Misfit::Kept),
        }
    }
}

fn has_type(value: &[u8], types: Types) -> bool {
    match Value::from_bytes(value).map(|value| value.scalar()) {
        Some(Scalar::Boolean(_)) => types.boolean,
        Some(Scalar::Number(_)) => types.number,
        Some(Scalar::Text(_)) => types.text,
        Some(Scalar::Null) | None => true,
    }
}

/// Programs of release 0.3.0 also store an empty text for "none", and times without an offset, which sort among those in UTC if they
/// have the same separator.
fn sorts_as_time(text: &mut str) -> bool {
    let has_separator = text.contains('T');
    // The collation changes only times, and writes them in upper case. So it changes every time in lower case.
    text.make_ascii_lowercase();
    let is_time = |value: Value| Collation::Instant.apply(value.as_bytes()) != value;
    text.is_empty() || is_time(Value::text(text)) || (has_separator && is_time(Value::text(&format!("{text}z"))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn judge(collation: Collation, value: &serde_json::Value) -> Option<Misfit> {
        let check = Check { slot: 0, is_array: false, collation: Some(collation), types: None };
        check.judge(Value::from_json(value).as_bytes())
    }

    #[test]
    fn texts_that_sort_as_times_fit() {
        for value in ["2027-03-01T10:00:00.000000000Z", "2027-03-01T10:00+02:00", "2027-03-01T10:00:00", ""] {
            assert_eq!(judge(Collation::Instant, &value.into()), None, "{value}");
        }
        for value in ["31.01.2027", "2027-03-01", "2027-03-01 10:00", "2027-02-30T10:00:00Z", "NEVER"] {
            assert_eq!(judge(Collation::Instant, &value.into()), Some(Misfit::Kept), "{value}");
        }
    }

    #[test]
    fn a_number_is_no_decimal() {
        let judge = |value| judge(Collation::Decimal { scale: 2 }, &value);
        assert_eq!([json!("1.5"), json!(null)].map(judge), [None; 2]);
        assert_eq!([json!(5), json!("100.125"), json!("")].map(judge), [Some(Misfit::LeftOut); 3]);
    }
}
