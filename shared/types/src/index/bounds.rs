//! The refusal of ambiguous bounds. A partial time stands for its beginning, so `le:2040-06-30` would leave that day out, and `gt`
//! would include it. On a field of dates they do the opposite, which is what most authors expect. Pure.

use super::{Operator, time};

/// True if the operator could mean either end of the period that this beginning of a time names. An empty text names none.
pub(super) fn is_ambiguous(operator: Operator, beginning: &str) -> bool {
    matches!(operator, Operator::Le | Operator::Gt) && !beginning.is_empty()
}

/// Says what to write instead. It quotes the bound only if `may_quote` is set.
pub(super) fn advice(field: &str, operator: Operator, bound: &str, may_quote: bool) -> String {
    let written = operator.as_str();
    let (exact, meant, opposite) = match operator {
        Operator::Le => ("lt", "include it", "leave it out"),
        _ => ("ge", "leave it out", "include it"),
    };

    match time::period(bound) {
        Some((period, next)) if may_quote => {
            let other = next.map_or_default(|next| format!("{field}:{exact}:{next} to {meant}, or "));
            format!(
                "{field}:{written}:{bound} is ambiguous, because a bare {period} means its beginning in UTC; write \
                 {other}{field}:{exact}:{bound} to {opposite}"
            )
        }
        Some((period, _)) => format!(
            "{written} on {field:?} is ambiguous, because a bare {period} means its beginning in UTC; write {exact} with the \
             next {period} to {meant}, or {exact} with this one to {opposite}"
        ),
        None => format!(
            "{written} on {field:?} is ambiguous with a part of a time; give a whole time with its offset, such as \
             2026-01-31T12:00:00Z, or write {exact}"
        ),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::index::TypedField;
    use crate::schema::TIME_PATTERN;

    /// Also checks that a decision gets the same verdict.
    fn refusal(text: &str) -> Option<String> {
        let schema = json!({ "type": "object", "properties": {
            "text": { "type": "string" },
            "day": { "type": "string", "format": "date" },
            "at": { "type": "string", "format": "date-time" },
            "stamp": { "type": "string", "format": "date-time", "pattern": TIME_PATTERN },
        }});
        let [name, operator, operand] = text.splitn(3, ':').collect::<Vec<_>>()[..] else { panic!("{text}") };
        let field = TypedField::new(&schema, name).unwrap();
        let operator = Operator::parse(operator).unwrap();

        let of_client = field.parse_condition(operator, operand).err();
        let of_decision = field.condition(operator, &operand.into()).err();
        assert_eq!(of_decision.is_some(), of_client.is_some(), "{text}");
        assert!(of_decision.is_none_or(|refusal| !refusal.contains(operand)));
        of_client
    }

    #[test]
    fn a_partial_time_gets_the_exact_bound() {
        for (text, expected) in [
            ("at:le:2040-06-30", "write at:lt:2040-07-01 to include it, or at:lt:2040-06-30 to leave it out"),
            ("at:gt:2040-02-28", "write at:ge:2040-02-29 to leave it out, or at:ge:2040-02-28 to include it"),
            ("stamp:le:2040-12", "write stamp:lt:2041-01 to include it"),
            ("at:gt:0999", "write at:ge:1000 to leave it out"),
            ("at:le:9999-12-31", "write at:lt:9999-12-31 to leave it out"),
            ("at:le:2040-06-30T12:00", "give a whole time with its offset"),
            ("stamp:gt:2040-06-30T12:00:00", "or write ge"),
        ] {
            let refusal = refusal(text).unwrap();
            assert!(refusal.contains(expected), "{refusal}");
        }
    }

    #[test]
    fn plain_bounds_are_accepted() {
        for text in [
            "at:lt:2040-06-30",
            "at:ge:2040-06",
            "at:gt:",
            "at:prefix:2040-06-30",
            "at:le:2040-06-30T00:00:00Z",
            "stamp:gt:2040-06-30T12:00:00Z",
            "day:le:2040-06-30",
            "text:gt:2040-06",
        ] {
            assert_eq!(refusal(text), None, "{text}");
        }
    }
}
