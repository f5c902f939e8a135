//! The conditions of a decision's query, whose values are still JSON.

use serde_json::{Map, Value as Json};

use super::{Condition, IN_VALUES_MAX, Operator, TypedField};

/// A condition whose field and value are not checked yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Clause {
    /// In any spelling.
    pub field: String,
    pub operator: Operator,
    /// An array for [`Operator::In`].
    pub value: Json,
}

impl Clause {
    /// Reads an object such as `{ "room": "a", "start": { "gt": 1, "lt": 9 } }`, in which a plain value stands for `eq`.
    pub fn all(fields: &Map<String, Json>) -> Result<Vec<Self>, String> {
        let mut clauses = Vec::with_capacity(fields.len());
        for (field, given) in fields {
            let clause = |operator, value: &Json| Self { field: field.clone(), operator, value: value.clone() };
            match given {
                Json::Object(operands) => {
                    for (name, value) in operands {
                        clauses.push(clause(Operator::parse(name)?, value));
                    }
                }
                value => clauses.push(clause(Operator::Eq, value)),
            }
        }
        Ok(clauses)
    }

    /// One condition, or for `in` one for each value.
    pub(super) fn conditions(&self, field: &TypedField) -> Result<Vec<Condition>, String> {
        let operands = match (self.operator, &self.value) {
            (Operator::In, Json::Array(values)) if (1..=IN_VALUES_MAX).contains(&values.len()) => &values[..],
            (Operator::In, _) => {
                return Err(format!("in on {:?} takes an array of 1 to {IN_VALUES_MAX} values", self.field));
            }
            (_, value) => std::slice::from_ref(value),
        };
        operands.iter().map(|operand| field.condition(self.operator, operand)).collect()
    }
}
