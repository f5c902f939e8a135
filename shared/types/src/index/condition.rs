//! The conditions of a query, and their translation to ranges of keys and to tests on encoded values. Gateways send them to nodes,
//! so a change of [`Condition`] or [`Operator`] is a change of the wire.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::folding::Folding;
use super::row::{ABOVE, Parts, UNREADABLE};
use super::words::Words;
use super::{Definition, TEXT_BYTES_MAX, Value};

/// Limit on the conditions of a query, without those with [`Operator::In`].
pub const CONDITIONS_MAX: usize = 32;
/// Limit on the values of `in` for one field.
pub const IN_VALUES_MAX: usize = 16;
/// Limit on the ranges of keys that a query reads in each shard. Further fields with `in` only filter the rows.
const RANGES_MAX: usize = 64;

/// A comparison of a field with a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub field: String,
    pub operator: Operator,
    pub value: Value,
}

/// `Lt`, `Le`, `Gt` and `Ge` match only values of their operand's type. Otherwise "less than 100" would match every entity that lacks
/// the field, because null sorts first. `Ne` matches whatever `Eq` does not. A list matches if one of its elements does, and for
/// `Ne` if none is equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Operator {
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    Prefix,
    /// Like `Eq`, but all such conditions on one field are alternatives: one of them must hold.
    In,
    /// The text contains each word of the operand, ignoring case and the Unicode form.
    Has,
    /// Like `Has`, but it also ignores accents and apostrophes.
    Search,
}

/// The conditions of a query, prepared for one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// No key below this one matches.
    pub from: Vec<u8>,
    /// No key from this one on matches. It may not be above `from` if the conditions contradict each other.
    pub to: Vec<u8>,
    /// Ascending and disjoint, from `from` to `to`.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
    tests: Vec<Test>,
    /// The encoded values of `in`, by the place of their field.
    lists: BTreeMap<usize, BTreeSet<Vec<u8>>>,
}

/// Holds if an encoded field lies in `from..to`, or outside of it if the test is negated.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Test {
    field: usize,
    from: Vec<u8>,
    to: Vec<u8>,
    is_negated: bool,
    /// The words that the field must have besides.
    words: Option<Words>,
}

impl Operator {
    pub const ALL: [Self; 10] =
        [Self::Eq, Self::Ne, Self::Lt, Self::Le, Self::Gt, Self::Ge, Self::Prefix, Self::In, Self::Has, Self::Search];

    /// The inverse of [`Self::as_str`]. The error is a sentence for the caller.
    pub fn parse(name: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|operator| operator.as_str() == name);
        known.ok_or_else(|| {
            format!("the operator {name:?} is unknown; use eq, ne, lt, le, gt, ge, prefix, in, has or search")
        })
    }

    /// The name in `where`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Eq => "eq",
            Self::Ne => "ne",
            Self::Lt => "lt",
            Self::Le => "le",
            Self::Gt => "gt",
            Self::Ge => "ge",
            Self::Prefix => "prefix",
            Self::In => "in",
            Self::Has => "has",
            Self::Search => "search",
        }
    }

    /// True for the operators that depend on the order of values.
    pub fn is_bound(self) -> bool {
        matches!(self, Self::Lt | Self::Le | Self::Gt | Self::Ge)
    }

    /// True if both the field and the operand must be text.
    pub fn needs_text(self) -> bool {
        self == Self::Prefix || self.finds_words()
    }

    /// True for `has` and `search`, which confine no range of keys, and may need the part of a text that an index has cut off.
    pub fn finds_words(self) -> bool {
        self.folding().is_some()
    }

    fn folding(self) -> Option<Folding> {
        match self {
            Self::Has => Some(Folding::Case),
            Self::Search => Some(Folding::Spelling),
            _ => None,
        }
    }
}

impl Condition {
    /// Checks that an index can decide the condition exactly. The error is a sentence for the caller.
    pub fn check(&self) -> Result<(), String> {
        let (field, operator) = (&self.field, self.operator.as_str());
        if self.value.is_cut() && !matches!(self.operator, Operator::Eq | Operator::Ne | Operator::In) {
            return Err(format!(
                "the text for '{operator}' on {field:?} is longer than {TEXT_BYTES_MAX} bytes; only 'eq', 'ne' and 'in' take longer text"
            ));
        }
        if self.operator.needs_text() && self.value.as_prefix().is_none() {
            return Err(format!("'{operator}' on {field:?} needs text"));
        }
        if self.value.is_list() {
            return Err(format!("'{operator}' on {field:?} needs a single value"));
        }
        Ok(())
    }

    /// True if a field with this value meets the condition. Any text that was cut meets a search, because its rest is not known.
    pub fn holds(&self, value: &Value) -> bool {
        self.test(0).holds(value.as_bytes())
    }

    /// Like [`Self::holds`], but a search covers all of a long text.
    pub fn holds_for_json(&self, json: &serde_json::Value) -> bool {
        match (self.test(0).words, json.as_str()) {
            (Some(words), Some(text)) => words.are_in_text(text),
            _ => self.holds(&Value::from_json(json)),
        }
    }

    /// True if a field with this value meets the `conditions`, which are all on that field.
    pub fn all_hold(conditions: &[Self], value: &Value) -> bool {
        let of_list = |is_listed| conditions.iter().filter(move |c| (c.operator == Operator::In) == is_listed);
        of_list(false).all(|condition| condition.holds(value))
            && (of_list(true).next().is_none() || of_list(true).any(|condition| condition.holds(value)))
    }

    fn test(&self, field: usize) -> Test {
        let above = |bytes: &[u8]| [bytes, &[ABOVE]].concat();
        let (value, (first, last)) = (self.value.as_bytes(), self.value.type_bounds());
        let (from, to) = match self.operator {
            Operator::Eq | Operator::Ne | Operator::In => (value.to_vec(), above(value)),
            Operator::Lt => (vec![first], value.to_vec()),
            Operator::Le => (vec![first], above(value)),
            Operator::Gt => (above(value), vec![last]),
            Operator::Ge => (value.to_vec(), vec![last]),
            Operator::Prefix => self.value.as_prefix().map_or_default(|start| (start.to_vec(), above(start))),
            Operator::Has | Operator::Search => (vec![first], vec![last]),
        };
        let words = self.operator.folding().map(|it| Words::new(&self.value.whole_text().unwrap_or_default(), it));
        Test { field, from, to, is_negated: self.operator == Operator::Ne, words }
    }
}

impl Filter {
    /// The error is a sentence for the caller.
    pub fn new(index: &Definition, conditions: &[Condition]) -> Result<Self, String> {
        if conditions.iter().filter(|condition| condition.operator != Operator::In).count() > CONDITIONS_MAX {
            return Err(format!("a query has at most {CONDITIONS_MAX} conditions"));
        }
        let (mut tests, mut lists) = (Vec::with_capacity(conditions.len()), BTreeMap::<_, BTreeSet<_>>::new());
        for condition in conditions {
            condition.check()?;
            let field = index.position(&condition.field);
            let field = field.ok_or_else(|| format!("the index has no field {:?}", condition.field))?;
            match condition.operator {
                Operator::In => _ = lists.entry(field).or_default().insert(condition.value.as_bytes().to_vec()),
                _ => tests.push(condition.test(field)),
            }
        }
        if lists.values().any(|values| values.len() > IN_VALUES_MAX) {
            return Err(format!("'in' takes at most {IN_VALUES_MAX} values"));
        }
        // A search for words costs most, so it comes last.
        tests.sort_by_key(|test| test.words.is_some());
        let mut filter = Self { from: Vec::new(), to: Vec::new(), ranges: Vec::new(), tests, lists };
        filter.ranges = filter.find_ranges(index, conditions);
        if let (Some((from, _)), Some((_, to))) = (filter.ranges.first(), filter.ranges.last()) {
            (filter.from, filter.to) = (from.clone(), to.clone());
        }
        Ok(filter)
    }

    /// The searches that a matching row leaves open, because the words may be in the part of a text that was cut off. Each comes with
    /// the place of its field.
    pub fn open_searches<'a>(&'a self, row: &'a Parts<'_>) -> impl Iterator<Item = (usize, &'a Words)> {
        let searches = self.tests.iter().rev().map_while(|test| Some((test.field, test.words.as_ref()?)));
        searches.filter(|(field, words)| {
            let value = row.fields[*field];
            value.len() > TEXT_BYTES_MAX && !Value::any(value, |value| words.are_in(value))
        })
    }

    /// True if the row meets all conditions, except perhaps for [`Self::open_searches`].
    #[inline]
    pub fn matches(&self, row: &Parts<'_>) -> bool {
        let is_listed = |(field, list): (&usize, &BTreeSet<Vec<u8>>)| {
            row.fields.get(*field).is_some_and(|value| Value::any(value, |value| list.contains(value)))
        };
        self.lists.iter().all(is_listed)
            && self.tests.iter().all(|test| row.fields.get(test.field).is_some_and(|value| test.holds(value)))
    }

    /// The parts of `from..to` that may have matching keys, ascending. `in` leaves gaps between them.
    pub fn ranges_within<'a>(
        &'a self,
        from: &'a [u8],
        to: &'a [u8],
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a [u8])> {
        self.ranges.iter().map(move |(first, end)| (from.max(first), to.min(end))).filter(|(from, to)| from < to)
    }

    /// Each combination of values for the leading fields with `eq` or `in` begins a range, which the next field narrows.
    fn find_ranges(&self, index: &Definition, conditions: &[Condition]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let (mut starts, mut fixed) = (vec![Vec::new()], 0);
        for field in &index.on {
            let equal = conditions.iter().find(|c| c.field == *field && c.operator == Operator::Eq);
            match (equal, self.lists.get(&fixed)) {
                (Some(equal), _) => starts.iter_mut().for_each(|start| start.extend(equal.value.as_bytes())),
                (None, Some(list)) if starts.len() * list.len() <= RANGES_MAX => {
                    let longer =
                        starts.iter().flat_map(|start| list.iter().map(move |last| [&start[..], last].concat()));
                    starts = longer.collect();
                }
                _ => break,
            }
            fixed += 1;
        }
        let next = self.tests.iter().filter(|test| test.field == fixed && test.field < index.on.len());
        let (mut from, mut to) = (&[UNREADABLE + 1][..], &[ABOVE][..]);
        for test in next.filter(|test| !test.is_negated) {
            (from, to) = (from.max(&test.from[..]), to.min(&test.to[..]));
        }
        starts.iter().map(|start| ([start, from].concat(), [start, to].concat())).collect()
    }
}

impl Test {
    #[inline]
    fn holds(&self, value: &[u8]) -> bool {
        let passes = |value: &[u8]| {
            self.from.as_slice() <= value
                && value < self.to.as_slice()
                && self.words.as_ref().is_none_or(|words| words.may_be_in(value))
        };
        Value::any(value, passes) != self.is_negated
    }
}
