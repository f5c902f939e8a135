//! The ranges of index keys on which the answers of a kind's live queries depend, and the search for those that have a key. The
//! search looks up the values that queries fix with `eq`, so its time does not grow with the queries of other users. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use berth_shared::ids::Version;
use berth_shared::protocol::query::row::Parts;
use berth_shared::protocol::query::{Condition, Definition, Filter, Operator};

/// The ranges, by the numbers of their queries.
#[derive(Debug, Default)]
pub(super) struct Ranges {
    by_query: BTreeMap<u64, Range>,
    /// Invariant: has the fixed values and the number of each range under its shape, and no empty set.
    by_values: BTreeMap<Shape, BTreeSet<(Vec<u8>, u64)>>,
}

/// The end of a page. No row beyond it can enter the page.
#[derive(Clone, Debug)]
pub(in crate::operations::query) struct End {
    pub(in crate::operations::query) key: Vec<u8>,
    pub(in crate::operations::query) is_descending: bool,
}

#[derive(Debug)]
struct Range {
    shape: Shape,
    /// The encoded values of the fixed fields, one after the other.
    values: Vec<u8>,
    /// Has only the conditions on fields of `on`, because a key has no others.
    filter: Filter,
    /// At most one in each direction.
    ends: [Option<End>; 2],
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Shape {
    on: Vec<String>,
    /// The places of the fields that are fixed with `eq`.
    fixed: Vec<usize>,
}

impl Ranges {
    /// Sets the range of a query to all keys that may meet `conditions`.
    pub(super) fn set(&mut self, number: u64, index: &Definition, conditions: &[Condition]) {
        self.remove(number);
        let index = Definition { on: index.on.clone(), with: Vec::new() };
        let conditions: Vec<_> = conditions.iter().filter(|it| index.on.contains(&it.field)).cloned().collect();
        // Nodes refuse such a query with the same error.
        let Ok(filter) = Filter::new(&index, &conditions) else { return };
        let (mut fixed, mut values) = (Vec::new(), Vec::new());
        for (place, field) in index.on.iter().enumerate() {
            if let Some(equal) = conditions.iter().find(|it| it.field == *field && it.operator == Operator::Eq) {
                fixed.push(place);
                values.extend(equal.value.as_bytes());
            }
        }
        let shape = Shape { on: index.on, fixed };
        self.by_values.entry(shape.clone()).or_default().insert((values.clone(), number));
        self.by_query.insert(number, Range { shape, values, filter, ends: [None, None] });
    }

    /// Narrows the range of a query, until it is set again.
    pub(super) fn end_at(&mut self, number: u64, end: End) {
        if let Some(range) = self.by_query.get_mut(&number) {
            let direction = usize::from(end.is_descending);
            range.ends[direction] = Some(end);
        }
    }

    pub(super) fn remove(&mut self, number: u64) {
        let Some(Range { shape, values, .. }) = self.by_query.remove(&number) else { return };
        let Some(ranges) = self.by_values.get_mut(&shape) else { return };
        ranges.remove(&(values, number));
        if ranges.is_empty() {
            self.by_values.remove(&shape);
        }
    }

    /// The queries whose ranges have `key`, in the indexes that are sorted by `on`. `None` if the key has no values, as that of an
    /// unreadable entity.
    pub(super) fn having(&self, on: &[String], key: &[u8]) -> Option<Vec<u64>> {
        let row = Parts::of(key, &[0; size_of::<Version>()], on.len(), 0)?;
        let mut found = Vec::new();
        for (shape, ranges) in self.by_values.iter().filter(|(shape, _)| shape.on == on) {
            let values: Vec<u8> = shape.fixed.iter().flat_map(|place| row.fields[*place]).copied().collect();
            let equal = ranges.range((Bound::Included((values.clone(), 0)), Bound::Included((values, u64::MAX))));
            let has_key = |range: &Range| range.filter.matches(&row) && !range.ends_before(key);
            found.extend(equal.map(|(_, number)| *number).filter(|it| self.by_query.get(it).is_some_and(has_key)));
        }
        Some(found)
    }
}

impl Range {
    fn ends_before(&self, key: &[u8]) -> bool {
        self.ends.iter().flatten().any(|end| if end.is_descending { key < &end.key[..] } else { key > &end.key[..] })
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::query::Value;
    use berth_shared::protocol::query::row::Row;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    const FIELDS: [&str; 3] = ["a", "b", "carried"];

    fn value(number: usize) -> Value {
        Value::from_json(&[json!(null), json!(1), json!(2.5), json!("x"), json!("xy")][number])
    }

    fn key(values: [usize; 2]) -> Vec<u8> {
        Row::new(&[value(values[0]).as_bytes(), value(values[1]).as_bytes()], &[], "id", 1).key
    }

    fn index() -> Definition {
        Definition::new(&FIELDS[..2], &FIELDS[2..])
    }

    #[test]
    fn a_range_ends_with_its_page_until_it_is_set_again() {
        for (is_descending, expected) in [(false, [1, 1, 0]), (true, [0, 1, 1])] {
            let mut ranges = Ranges::default();
            let found = |ranges: &Ranges| [1, 2, 3].map(|a| ranges.having(&index().on, &key([a, 0])).unwrap().len());
            ranges.set(7, &index(), &[]);
            ranges.end_at(7, End { key: key([2, 0]), is_descending });
            assert_eq!(found(&ranges), expected);
            ranges.set(7, &index(), &[]);
            assert_eq!(found(&ranges), [1; 3]);
            assert_eq!(ranges.having(&["b".into(), "a".into()], &key([1, 1])), Some(Vec::new()));
            assert_eq!(ranges.having(&index().on, &Row::unreadable("id", 1).key), None);
        }
    }

    proptest! {
        #[test]
        fn exactly_the_queries_that_a_key_may_match_are_found(
            queries in prop::collection::vec(prop::collection::vec((0_usize..3, 0..Operator::ALL.len(), 0_usize..5), 0..4), 0..12),
            row in [0_usize..5, 0_usize..5],
        ) {
            let (mut ranges, mut expected) = (Ranges::default(), Vec::new());
            for (number, query) in (0..).zip(&queries) {
                let condition = |&(field, operator, operand): &(usize, usize, usize)| Condition {
                    field: FIELDS[field].to_owned(),
                    operator: Operator::ALL[operator],
                    value: value(operand),
                };
                let conditions: Vec<_> = query.iter().map(condition).filter(|it| it.check().is_ok()).collect();
                ranges.set(number, &index(), &conditions);
                let on = |place: usize| conditions.iter().filter(|it| it.field == FIELDS[place]).cloned().collect::<Vec<_>>();
                expected.extend((0..2).all(|place| Condition::all_hold(&on(place), &value(row[place]))).then_some(number));
            }
            let mut found = ranges.having(&index().on, &key(row)).unwrap();
            found.sort_unstable();
            prop_assert_eq!(found, expected);
            (0..12).for_each(|number| ranges.remove(number));
            prop_assert!(ranges.by_query.is_empty() && ranges.by_values.is_empty());
        }
    }
}
