//! The conditions of `until`. They are written, typed and compared like those of `where`, but tested on one state, and so need no
//! index. Pure.

use berth_shared::protocol::query::{self as wire, FieldPath, TypedField};
use serde_json::Value as Json;

use super::request::{CONDITIONS_MAX, Condition};
use crate::forward::catalog::Catalog;
use crate::operations::problem::Problem;

/// Conditions that must all hold. Each is a list of alternatives on one field: one, or those of `in`.
#[derive(Debug)]
pub(crate) struct Until<C = (TypedField, wire::Condition)>(Vec<Vec<C>>);

impl Until<Condition> {
    /// Checks what can be checked without the kind's schema.
    pub(crate) fn parse(texts: &[String]) -> Result<Self, Problem> {
        if !(1..=CONDITIONS_MAX).contains(&texts.len()) {
            return Err(Problem::invalid(format!("until must have 1 to {CONDITIONS_MAX} conditions")));
        }
        let alternatives = |text: &String| match Condition::parse(text, "until")? {
            Condition { field, .. } if field.starts_with('@') => {
                Err(Problem::invalid(format!("until takes only fields of the state, and {field:?} is none")))
            }
            condition => condition.alternatives(),
        };
        texts.iter().map(alternatives).collect::<Result<_, _>>().map(Self)
    }

    /// Reads the values by the types of their fields. Refuses fields and values that no state has, because the caller would
    /// otherwise wait in vain.
    pub(crate) fn typed(&self, catalog: &Catalog) -> Result<Until, Problem> {
        let typed = |condition: &Condition| {
            let field = catalog.field(&condition.field).map_err(|error| Problem::invalid(format!("until: {error}")))?;
            let typed = field.parse_condition(condition.operator, &condition.value).map_err(Problem::invalid)?;
            Ok((field, typed))
        };
        let all = self.0.iter().map(|alternatives| alternatives.iter().map(typed).collect());
        all.collect::<Result<_, Problem>>().map(Until)
    }
}

impl Until {
    pub(crate) fn fields(&self) -> impl Iterator<Item = &FieldPath> {
        self.0.iter().flatten().map(|(field, _)| &field.path)
    }

    /// `state` is JSON. As in an index, a missing field counts as null.
    pub(crate) fn is_met(&self, state: &[u8]) -> bool {
        let Ok(state) = serde_json::from_slice::<Json>(state) else { return false };
        let holds = |(field, condition): &(TypedField, _)| field.is_met_in(&state, condition);
        self.0.iter().all(|alternatives| alternatives.iter().any(holds))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn until(texts: &[&str]) -> Result<Until, String> {
        let schema = json!({"type": "object", "properties": {
            "status": {"type": "string", "enum": ["open", "done", "failed"]},
            "note": {"type": ["string", "null"]},
            "total": {"type": "object", "properties": {"cents": {"type": "integer"}}},
            "due": {"type": "string", "format": "date-time"},
            "lines": {"type": "array", "items": {"properties": {"price": {"type": "string", "x-berth-decimal": 2}}}},
        }});
        let catalog = Catalog::of(&[wire::Catalog { schema: schema.to_string(), indexes: Vec::new() }]);
        let texts: Vec<String> = texts.iter().map(|text| (*text).to_owned()).collect();
        let typed = Until::parse(&texts).and_then(|until| until.typed(&catalog));
        typed.map_err(|problem| problem.into_content().detail.into_owned())
    }

    #[test]
    fn all_conditions_must_hold() {
        let state =
            br#"{"status":"done","total":{"cents":10},"due":"2030-01-01T11:00:00+02:00","lines":[{"price":"9.5"}]}"#;
        for (texts, is_met) in [
            (&["status:eq:done"][..], true),
            (&["status:ne:done"], false),
            (&[r#"status:in:["failed","done"]"#], true),
            (&[r#"status:in:["failed","open"]"#], false),
            (&["status:in:[failed, done]"], true),
            (&["status:in:[failed,open]"], false),
            (&["status:prefix:do", "total.cents:gt:9"], true),
            (&["status:prefix:do", "total.cents:lt:9"], false),
            (&["total.cents:in:[1,10.0]", "total.cents:le:10", "total.cents:ge:10"], true),
            (&["note:eq:null"], true),
            (&["status:search:DÖNE"], true),
            (&["due:eq:2030-01-01T09:00:00.000Z", "due:lt:2030-01-01T10", "due:prefix:2030-01-01T11"], true),
            (&["due:ge:2030-01-01T10:00:00Z"], false),
            (&["lines[].price:eq:9.50", "lines.price:lt:10", "lines.price:in:[1,9.5]"], true),
            (&["lines.price:gt:10"], false),
            (&[r#"note:in:["null"]"#], false),
        ] {
            assert_eq!(until(texts).unwrap().is_met(state), is_met, "{texts:?}");
        }
    }

    #[test]
    fn hopeless_conditions_are_refused() {
        let many = format!("total.cents:in:{:?}", [0; 17]);
        for (text, part) in [
            ("status", "until must be FIELD:OPERATOR:VALUE"),
            ("status:is:done", "\"is\" is unknown"),
            ("state:eq:done", "no field \"state\""),
            ("status:eq:finished", "is never \"finished\""),
            (r#"status:in:["done","finished"]"#, "is never \"finished\""),
            ("status:in:done,failed", "JSON array"),
            ("status:in:[]", "1 to 16"),
            ("status:in:[[]]", "JSON array"),
            ("status:in:[done,]", "JSON array"),
            ("status:in:['done']", "JSON array"),
            (r#"status:in:["done",failed]"#, "JSON array"),
            (&many, "1 to 16"),
            ("total.cents:gt:ten", "wrong type"),
            ("due:gt:tomorrow", "the beginning of a time"),
            ("lines.price:gt:0.001", "at most 2 digits after the point"),
            ("@updated:gt:2026-01-01T00:00:00Z", "only fields of the state"),
        ] {
            let error = until(&[text]).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
        assert!(until(&["status:eq:done"; 17]).is_err() && until(&[]).is_err());
    }
}
