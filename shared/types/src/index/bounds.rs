//! The rule for ambiguous bounds. On a field of times, a bare day stands for its beginning, so `le` leaves that day out and `gt`
//! includes it. On a field of dates they do the opposite, which is what most authors expect. Pure.
//!
//! Conditions come from three places, and each passes them through [`Bounds`]: the gateway's plan of a query or of totals, live or
//! not; the gateway's `until`; and the plan of a decision's query, which the executor and the test kits share.

use super::{Clause, Condition, Operator, TypedField, time};

/// Judges the conditions of one request. It refuses an ambiguous bound in a strict project, and otherwise keeps a warning.
#[derive(Debug)]
pub struct Bounds {
    is_strict: bool,
    /// At most one for each condition.
    warnings: Vec<String>,
}

impl Bounds {
    pub fn new(is_strict: bool) -> Self {
        Self { is_strict, warnings: Vec::new() }
    }

    /// Judges a client's condition on this field. The error and the warning show what to write instead.
    pub fn check(&mut self, field: &TypedField, Condition { operator, value, .. }: &Condition) -> Result<(), String> {
        let Some((effect, exact, opposite)) = alternatives(field, *operator) else { return Ok(()) };
        let bound = value.whole_text().unwrap_or_default();
        let Some((period, next)) = time::period(&bound) else { return Ok(()) };

        let (name, written) = (field.name(), operator.as_str());
        let other = next.map_or_default(|next| format!("{name}:{exact}:{next} to {opposite}, or "));
        self.report(format!(
            "{name}:{written}:{bound} {effect} that {period}, because a bare {period} means its beginning in UTC; write \
             {other}{name}:{exact}:{bound} for the same result"
        ))
    }

    /// Likewise for a decision. The text does not quote the operand, because nodes log it.
    pub(super) fn check_clause(&mut self, field: &TypedField, clause: &Clause) -> Result<(), String> {
        let Some((effect, exact, opposite)) = alternatives(field, clause.operator) else { return Ok(()) };
        let Some((period, _)) = clause.value.as_str().and_then(time::period) else { return Ok(()) };

        let (name, written) = (field.name(), clause.operator.as_str());
        self.report(format!(
            "{written} on {name:?} {effect} the given {period}, because a bare {period} means its beginning in UTC; write \
             {exact} with the next {period} to {opposite}, or {exact} with this one for the same result"
        ))
    }

    pub fn into_warnings(self) -> Vec<String> {
        self.warnings
    }

    fn report(&mut self, advice: String) -> Result<(), String> {
        if self.is_strict {
            return Err(advice);
        }
        self.warnings.push(advice);
        Ok(())
    }
}

/// What the operator does with a bare period, the operator that says so plainly, and what the author has probably meant.
fn alternatives(field: &TypedField, operator: Operator) -> Option<(&'static str, &'static str, &'static str)> {
    match operator {
        Operator::Le if field.has_times() => Some(("leaves out", "lt", "include it")),
        Operator::Gt if field.has_times() => Some(("includes", "ge", "leave it out")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::schema::TIME_PATTERN;

    /// Also checks that a strict project refuses with the same words, and that a decision gets the same verdict.
    fn advice(text: &str) -> Option<String> {
        let schema = json!({ "type": "object", "properties": {
            "text": { "type": "string" },
            "day": { "type": "string", "format": "date" },
            "at": { "type": "string", "format": "date-time" },
            "stamp": { "type": "string", "format": "date-time", "pattern": TIME_PATTERN },
        }});
        let [name, operator, operand] = text.splitn(3, ':').collect::<Vec<_>>()[..] else { panic!("{text}") };
        let (field, operator) = (TypedField::new(&schema, name).unwrap(), Operator::parse(operator).unwrap());
        let condition = field.parse_condition(operator, operand).unwrap();

        let mut lenient = Bounds::new(false);
        lenient.check(&field, &condition).unwrap();
        let warning = lenient.into_warnings().pop();
        assert_eq!(Bounds::new(true).check(&field, &condition).err(), warning);

        let clause = Clause { field: name.to_owned(), operator, value: operand.into() };
        let refusal = Bounds::new(true).check_clause(&field, &clause).err();
        assert_eq!(refusal.is_some(), warning.is_some(), "{text}");
        assert!(refusal.is_none_or(|refusal| !refusal.contains(operand)));
        warning
    }

    #[test]
    fn a_bare_period_gets_the_exact_bound() {
        for (text, expected) in [
            ("at:le:2040-06-30", "write at:lt:2040-07-01 to include it, or at:lt:2040-06-30 for"),
            ("at:gt:2040-02-28", "write at:ge:2040-02-29 to leave it out, or at:ge:2040-02-28 for"),
            ("stamp:le:2040-12", "write stamp:lt:2041-01 to include it"),
            ("at:gt:0999", "write at:ge:1000 to leave it out"),
            ("at:le:9999-12-31", "write at:lt:9999-12-31 for the same result"),
        ] {
            let advice = advice(text).unwrap();
            assert!(advice.starts_with(text) && advice.contains(expected), "{advice}");
        }
    }

    #[test]
    fn plain_bounds_get_no_advice() {
        for text in [
            "at:lt:2040-06-30",
            "at:ge:2040-06",
            "at:prefix:2040-06-30",
            "at:le:2040-06-30T00:00:00Z",
            "stamp:gt:2040-06-30T12:00:00Z",
            "day:le:2040-06-30",
            "text:gt:2040-06",
        ] {
            assert_eq!(advice(text), None, "{text}");
        }
    }
}
