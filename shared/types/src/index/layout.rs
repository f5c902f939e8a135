//! The fields that the rows of a declared index have, and the translation of conditions and positions to them.
//!
//! A row has a field with a [`Collation`] twice: collated, to compare it, and as the state has it, for answers and searches in its
//! text. So the index that is declared with `on = ["room", "start"], with = ["end"]` is stored as:
//!
//! ```text
//! on = ["room", "start:time"], with = ["end", "end:time", "start"]
//! ```
//!
//! That is an index like any other, with a hash of its own. Requests, cursors and reports of changes all name an index by its
//! stored fields, so none of them can mix the order of instants with that of texts. An index without such fields is stored as it
//! is declared.

use serde_json::{Value as Json, json};

use super::row::{self, Parts, Row};
use super::{Clause, Collation, Condition, Definition, FieldError, Filter, Operator, TypedField, Value, time};
use crate::decimal;
use crate::ids::Version;

/// In a position, the member with the encoding of a text that the index has cut.
const CUT: &str = "cut";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    declared: Definition,
    stored: Definition,
    /// Those of `declared`, in order.
    fields: Vec<TypedField>,
    /// For each field of `stored`, the place of its declared field, and its collation.
    sources: Vec<(usize, Option<Collation>)>,
}

impl Layout {
    /// `find` looks a field up in the state's schema. The fields of the result have their canonical spellings.
    pub fn new(index: &Definition, find: &dyn Fn(&str) -> Result<TypedField, FieldError>) -> Result<Self, FieldError> {
        let fields = index.fields().map(find).collect::<Result<Vec<_>, _>>()?;
        let on = index.on.len();
        let collations = fields.iter().map(TypedField::collation).enumerate();
        let mut sources: Vec<_> = collations.clone().take(on).collect();
        sources.extend((on..fields.len()).map(|place| (place, None)));
        let collated = collations.filter(|(_, collation)| collation.is_some());
        sources.extend(collated.clone().filter(|(place, _)| *place >= on));
        sources.extend(collated.filter(|(place, _)| *place < on).map(|(place, _)| (place, None)));
        let name = |(place, collation): &(usize, Option<Collation>)| {
            let field = fields[*place].name();
            collation.map_or_else(|| field.to_owned(), |collation| collation.name(field))
        };
        let divide = |mut names: Vec<String>| Definition { with: names.split_off(on), on: names };
        let declared = divide(fields.iter().map(|field| field.name().to_owned()).collect());
        Ok(Self { declared, stored: divide(sources.iter().map(name).collect()), fields, sources })
    }

    pub fn declared(&self) -> &Definition {
        &self.declared
    }

    pub fn stored(&self) -> &Definition {
        &self.stored
    }

    /// The declared fields, in order.
    pub fn fields(&self) -> &[TypedField] {
        &self.fields
    }

    pub fn is_collated(&self) -> bool {
        self.sources.len() > self.fields.len()
    }

    /// The collation by which rows compare a declared field.
    pub fn collation(&self, field: &str) -> Option<Collation> {
        let place = self.declared.position(field)?;
        self.sources.iter().find_map(|(source, collation)| collation.filter(|_| *source == place))
    }

    /// Makes a row from the encoded values of the declared fields.
    pub fn row(&self, values: &[&[u8]], id: &str, version: Version) -> Row {
        let join = |values: &[&[u8]]| {
            let (on, with) = values.split_at(self.stored.on.len());
            Row::new(on, with, id, version)
        };
        if !self.is_collated() {
            return join(values);
        }
        let collate = |(place, collation): &(usize, Option<Collation>)| collation.map(|it| it.apply(values[*place]));
        let collated: Vec<_> = self.sources.iter().map(collate).collect();
        let stored = self.sources.iter().zip(&collated);
        join(
            &stored
                .map(|((place, _), value)| value.as_ref().map_or(values[*place], Value::as_bytes))
                .collect::<Vec<_>>(),
        )
    }

    /// Divides a row. `None` if it is damaged, or that of an unreadable entity.
    #[inline]
    pub fn parts<'a>(&self, key: &'a [u8], value: &'a [u8]) -> Option<Parts<'a>> {
        Parts::of(key, value, self.stored.on.len(), self.stored.with.len())
    }

    /// Translates conditions on the declared fields to the stored ones.
    pub fn conditions(&self, conditions: &[Condition]) -> Vec<Condition> {
        let translate = |it: &Condition| self.collation(&it.field).and_then(|collation| collation.condition(it));
        let mut stored: Vec<_> = conditions.iter().map(|it| translate(it).unwrap_or_else(|| it.clone())).collect();
        stored.extend(conditions.iter().find_map(|it| self.range_of_prefix(it)).into_iter().flatten());
        stored
    }

    /// Checks the conditions of a decision's query, and prepares them for the rows. The error is a sentence for the kind's author.
    pub fn filter(&self, clauses: &[Clause]) -> Result<Filter, String> {
        let mut conditions: Vec<Condition> = Vec::with_capacity(clauses.len());
        for clause in clauses {
            let field = self.find(&clause.field)?;
            let is_list = |it: &Condition| it.operator == Operator::In && it.field == field.name();
            match clause.operator {
                operator if operator.finds_words() => {
                    return Err(format!("a decision cannot search with {}; use eq or prefix", operator.as_str()));
                }
                Operator::In if conditions.iter().any(is_list) => {
                    return Err(format!("the field {:?} has two in conditions; put the values into one", clause.field));
                }
                _ => conditions.extend(clause.conditions(field)?),
            }
        }
        for array in self.fields[..self.declared.on.len()].iter().filter(|field| field.path.is_array()) {
            let own = conditions.iter().filter(|it| it.field == array.name()).map(|it| it.operator);
            if !own.eq([Operator::Eq]) {
                return Err(format!(
                    "the array field {:?} needs exactly one condition, with eq, because the index has a row for each element",
                    array.name()
                ));
            }
        }
        Filter::new(&self.stored, &self.conditions(&conditions))
    }

    /// The position of a row: a JSON array of the values of `on`, and the id. It has no encoded values except for long texts, so
    /// it stays valid when the index is rebuilt in another layout. `None` if the key is damaged.
    pub fn position(&self, key: &[u8]) -> Option<String> {
        let (values, id) = row::decode_key(key, self.stored.on.len())?;
        let plain = values.iter().zip(&self.sources).map(|(value, (_, collation))| match collation {
            _ if value.is_cut() => json!({ CUT: value.as_bytes() }),
            // A text in UTC may come back as it is, and units must not outlive their scale.
            Some(decimal @ Collation::Decimal { .. }) => decimal.shown(value),
            _ => value.to_json(),
        });
        Some(plain.chain([id.into()]).collect::<Json>().to_string())
    }

    /// The key of a [position](Self::position). The error is a sentence for the kind's author.
    pub fn key_at(&self, position: &str) -> Result<Vec<u8>, String> {
        let value = |json: &Json| match json {
            Json::Object(members) => {
                serde_json::from_value::<Value>(members.get(CUT)?.clone()).ok().filter(Value::is_cut)
            }
            Json::Array(_) => None,
            plain => Some(Value::from_json(plain)),
        };
        let all: Vec<Json> = serde_json::from_str(position).unwrap_or_default();
        let parts = all.split_last().filter(|(_, values)| values.len() == self.stored.on.len());
        let key = || {
            let (id, values) = parts?;
            let values = values.iter().map(value).collect::<Option<Vec<_>>>()?;
            let values: Vec<_> = values.iter().map(Value::as_bytes).collect();
            Some(self.collate_key(&Row::new(&values, &[], id.as_str()?, 0).key))
        };
        let key = key().ok_or("after must be the position of a row that a query of the same index has returned")?;
        // Such a value would sort before or after all rows, so the query would repeat or skip them.
        match self.fields.iter().zip(parts.iter().flat_map(|it| it.1)).find(|(field, json)| !may_hold(field, json)) {
            Some((field, _)) => Err(format!(
                "after is a position from before the field {:?} got another type or scale; begin again without it",
                field.name()
            )),
            None => Ok(key),
        }
    }

    /// Translates a key with the values as states have them.
    pub fn collate_key(&self, key: &[u8]) -> Vec<u8> {
        let (mut collated, mut rest) = (Vec::with_capacity(key.len()), key);
        for (_, collation) in &self.sources[..self.stored.on.len()] {
            let Some((value, after)) = Value::split(rest) else { break };
            match collation {
                Some(collation) => collated.extend(collation.apply(value).as_bytes()),
                None => collated.extend(value),
            }
            rest = after;
        }
        collated.extend(rest);
        collated
    }

    /// Finds a declared field by any of its spellings, which differ only in the marks of arrays.
    fn find(&self, name: &str) -> Result<&TypedField, String> {
        let is_same = |field: &&TypedField| field.name().replace("[]", "") == name.replace("[]", "");
        let found = self.fields.iter().find(|field| field.name() == name).or_else(|| self.fields.iter().find(is_same));
        found.ok_or_else(|| {
            format!("the index has no field {name:?}; it has {}", self.declared.fields().collect::<Vec<_>>().join(", "))
        })
    }

    /// Bounds on the instants of the times that have a prefix, so that such a query reads about as few rows as it matches.
    fn range_of_prefix(&self, Condition { field, operator, value }: &Condition) -> Option<[Condition; 2]> {
        let collation = self.collation(field).filter(|it| *it == Collation::Instant)?;
        if *operator != Operator::Prefix || !self.declared.on.contains(field) {
            return None;
        }
        let (from, to) = time::around_prefix(&value.whole_text()?)?;
        let bound =
            |operator, text: &str| Condition { field: collation.name(field), operator, value: Value::text(text) };
        Some([bound(Operator::Ge, &from), bound(Operator::Lt, &to)])
    }
}

/// False if this value of a position cannot be one of the field.
fn may_hold(field: &TypedField, json: &Json) -> bool {
    match (json, field.collation()) {
        (Json::Null, _) => true,
        (Json::Bool(_), _) => field.types.boolean,
        (Json::Number(_), _) => field.types.number,
        (Json::String(text), Some(Collation::Decimal { scale })) => {
            matches!(decimal::parse(text, scale), Ok(_) | Err(decimal::Error::Syntax(_)))
        }
        _ => field.types.text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout_with(scale: u8, on: &[&str], with: &[&str]) -> Layout {
        let time = json!({ "type": "string", "format": "date-time" });
        let schema = json!({ "type": "object", "properties": {
            "room": { "type": "string" },
            "cents": { "type": "integer" },
            "start": time,
            "end": time,
            "breaks": { "type": "array", "items": time },
            "price": { "type": "string", "x-berth-decimal": scale },
        }});
        Layout::new(&Definition::new(on, with), &|field| TypedField::new(&schema, field)).unwrap()
    }

    fn layout(on: &[&str], with: &[&str]) -> Layout {
        layout_with(2, on, with)
    }

    fn row(layout: &Layout, values: &[&str], id: &str) -> Row {
        let values: Vec<_> = values.iter().map(|text| Value::text(text)).collect();
        layout.row(&values.iter().map(Value::as_bytes).collect::<Vec<_>>(), id, 1)
    }

    fn filter(layout: &Layout, fields: &Json) -> Result<Filter, String> {
        layout.filter(&Clause::all(fields.as_object().unwrap())?)
    }

    /// The values that meet the conditions in an index on one field, in its order.
    fn found<'a>(field: &str, values: &[&'a str], operands: &Json) -> Vec<&'a str> {
        let layout = layout(&[field], &[]);
        let filter = filter(&layout, &json!({ field: operands })).unwrap();
        let mut rows: Vec<_> = values.iter().map(|value| (row(&layout, &[value], "id"), *value)).collect();
        rows.sort_by(|(one, _), (other, _)| one.key.cmp(&other.key));
        rows.retain(|(row, _)| {
            (&filter.from..&filter.to).contains(&&row.key)
                && filter.matches(&layout.parts(&row.key, &row.value).unwrap())
        });
        rows.into_iter().map(|(_, value)| value).collect()
    }

    /// Stored sample. Hashes and cursors depend on the names too.
    #[test]
    fn collated_rows_are_pinned() {
        let layout = layout(&["room", "start"], &["price"]);
        assert_eq!(*layout.stored(), Definition::new(&["room", "start:time"], &["price", "price:decimal2", "start"]));
        assert_eq!(*layout.stored().as_declared(), *layout.declared());
        let [room, written, utc, price] =
            ["a", "2030-01-01T11:00:00+02:00", "2030-01-01T09:00:00.000000000Z", "1.5"].map(Value::text);
        let with = [price.as_bytes(), Value::integer(150).as_bytes(), written.as_bytes()].concat();
        let expected = Row::new(&[room.as_bytes(), utc.as_bytes()], &[&with], "id", 1);
        assert_eq!(row(&layout, &["a", "2030-01-01T11:00:00+02:00", "1.5"], "id"), expected);
    }

    #[test]
    fn times_compare_as_instants() {
        let [nine, ten, later, eve] = [
            "2030-01-01T11:00:00+02:00",
            "2030-01-01T10:00:00.000Z",
            "2030-01-01T10:00:00.5Z",
            "2030-01-01T00:30:00+01:00",
        ];
        for (operands, expected) in [
            (json!({}), vec!["", eve, nine, ten, later, "never"]),
            (json!({ "ge": "2030-01-01T10:00:00Z", "lt": "2031" }), vec![ten, later]),
            (json!({ "gt": "2030-01-01T09:00:00Z", "le": "2030-01-01T05:00:00-05:00" }), vec![ten]),
            (json!({ "eq": "2030-01-01T09:00:00Z" }), vec![nine]),
            (json!({ "in": ["", "2030-01-01T10:00Z"] }), vec!["", ten]),
            (json!({ "lt": "2030-01", "ne": "" }), vec![eve]),
            (json!({ "prefix": "2030-01-01" }), vec![eve, nine, ten, later]),
            (json!({ "prefix": "nev" }), vec!["never"]),
        ] {
            assert_eq!(found("start", &["never", later, ten, nine, eve, ""], &operands), expected, "{operands}");
        }
    }

    #[test]
    fn a_prefix_reads_only_the_days_around_it() {
        let layout = layout(&["start"], &[]);
        let filter = filter(&layout, &json!({ "start": { "prefix": "2030-01-10" } })).unwrap();
        let is_read =
            |day| (&filter.from..&filter.to).contains(&&row(&layout, &[&format!("2030-01-{day}T12:00Z")], "id").key);
        assert_eq!(["08", "09", "10", "11", "12"].map(is_read), [false, true, true, true, false]);
    }

    #[test]
    fn decimals_compare_exactly() {
        let [most, less] = ["9999999999999999.99", "9999999999999999.98"];
        let all = [most, less, "10", "9.5", "-0.01", "-2"];
        assert_eq!(found("price", &all, &json!({ "lt": most })), ["-2", "-0.01", "9.5", "10", less]);
        assert_eq!(found("price", &all, &json!({ "in": ["9.50", 10] })), ["9.5", "10"]);
    }

    #[test]
    fn positions_survive_other_layouts() {
        let (old, new) = (layout(&["room", "price"], &[]), layout_with(3, &["room", "price"], &[]));
        let long = "é".repeat(200);
        let position = old.position(&row(&old, &[&long, "1.5"], "a/b").key).unwrap();
        assert_eq!(new.key_at(&position), Ok(row(&new, &[&long, "1.500"], "a/b").key));

        let timed = layout(&["start"], &[]);
        for start in ["2030-01-01T11:00:00+02:00", "9999-12-31T23:00:00-05:00", "2030-01-01T11:00:00.0000000001Z", ""] {
            let key = row(&timed, &[start], "a/b").key;
            assert_eq!(timed.key_at(&timed.position(&key).unwrap()).as_ref(), Ok(&key), "{start}");
        }
        for other in ["", "[]", r#"["a","b","c"]"#, r#"["a",1]"#, r#"[{"cut":[1]},"a"]"#] {
            assert!(timed.key_at(other).unwrap_err().contains("the same index"), "{other}");
        }
    }

    #[test]
    fn a_position_ends_with_the_type_of_its_field() {
        let (price, cents) = (layout(&["price"], &[]), layout(&["cents"], &[]));
        let (of_price, of_cents) = (r#"["12.55","a/b"]"#, r#"[1255,"a/b"]"#);
        assert!(price.key_at(of_price).is_ok() && cents.key_at(of_cents).is_ok());
        assert!(price.key_at(r#"[null,"a/b"]"#).is_ok());
        for (converted, position) in [(layout_with(1, &["price"], &[]), of_price), (cents, of_price), (price, of_cents)]
        {
            let error = converted.key_at(position).unwrap_err();
            assert!(error.contains("another type or scale") && !error.contains("55"), "{error}");
        }
    }

    #[test]
    fn wrong_clauses_are_refused() {
        let (layout, time) = (layout(&["breaks"], &["room"]), "2030-01-01T10:00:00Z");
        assert!(filter(&layout, &json!({ "breaks": time })).is_ok());
        for (fields, cause) in [
            (json!({ "room": "a" }), "needs exactly one condition"),
            (json!({ "breaks[]": { "ge": time } }), "needs exactly one condition"),
            (json!({ "end": time }), "no field \"end\"; it has breaks[], room"),
            (json!({ "room": 7 }), "wrong type"),
            (json!({ "room": { "is": "a" } }), "is unknown"),
            (json!({ "room": { "has": "a" } }), "cannot search"),
            (json!({ "room": { "search": "a" } }), "cannot search"),
            (json!({ "room": { "in": "a" } }), "takes an array"),
        ] {
            let error = filter(&layout, &fields).unwrap_err();
            assert!(error.contains(cause), "{fields}: {error}");
        }
    }
}
