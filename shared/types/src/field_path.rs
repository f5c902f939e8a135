//! The path to a field of a state, such as `lines[].sku`, as indexes, queries, rules and shown fields name it. It knows only the
//! spelling; [`Schema`](crate::schema::Schema) tells what a spelling means in a kind. Pure.

use std::fmt;

use serde_json::Value;

/// Follows the name of an array whose elements are meant.
const ELEMENTS: &str = "[]";

/// Names joined by dots, each of which may lead on into the elements of an array.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FieldPath {
    spelling: String,
    /// Never empty.
    segments: Vec<Segment>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Segment {
    name: String,
    is_array: bool,
}

/// One step of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step<'a> {
    /// Into the member of an object.
    Member(&'a str),
    /// Into each element of an array. It is written as `[]` after the array's name.
    Elements,
}

impl FieldPath {
    /// Reads a path in which `[]` after a name stands for the elements of that array.
    pub fn parse(spelling: &str) -> Self {
        Self::of(spelling.split('.').map(|name| match name.strip_suffix(ELEMENTS) {
            Some(array) if !array.is_empty() => (array, true),
            _ => (name, false),
        }))
    }

    /// Reads a path in which `[]` is part of a name, as it may be in the key of a map.
    pub fn literal(spelling: &str) -> Self {
        Self::of(spelling.split('.').map(|name| (name, false)))
    }

    /// Each name comes with whether the path leads on into its elements. There is at least one.
    pub(crate) fn of<'a>(segments: impl Iterator<Item = (&'a str, bool)>) -> Self {
        let segments: Vec<_> = segments.map(|(name, is_array)| Segment { name: name.to_owned(), is_array }).collect();
        let spelled =
            |segment: &Segment| [segment.name.as_str(), if segment.is_array { ELEMENTS } else { "" }].concat();
        Self { spelling: segments.iter().map(spelled).collect::<Vec<_>>().join("."), segments }
    }

    pub fn as_str(&self) -> &str {
        &self.spelling
    }

    pub fn steps(&self) -> impl Iterator<Item = Step<'_>> + Clone {
        let steps =
            self.segments().map(|(name, is_array)| [Some(Step::Member(name)), is_array.then_some(Step::Elements)]);
        steps.flatten().flatten()
    }

    /// The names of the members, without `[]`.
    pub fn names(&self) -> impl Iterator<Item = &str> + Clone {
        self.segments().map(|(name, _)| name)
    }

    /// The names, each with whether the path leads on into its elements.
    pub fn segments(&self) -> impl Iterator<Item = (&str, bool)> + Clone {
        self.segments.iter().map(|segment| (segment.name.as_str(), segment.is_array))
    }

    /// True if the path leads into an array, so that it may have many values in one state.
    pub fn is_array(&self) -> bool {
        self.segments().any(|(_, is_array)| is_array)
    }

    /// True if this is the field `other`, or lies inside it. An array and its elements count as the same field.
    pub fn is_within(&self, other: &Self) -> bool {
        self.names().take(other.segments.len()).eq(other.names())
    }

    /// The path to the elements of the last field, or with `false` to that field itself.
    #[must_use]
    pub fn ending_in_elements(&self, is_array: bool) -> Self {
        let last = self.segments.len() - 1;
        Self::of(self.segments().enumerate().map(|(at, (name, own))| (name, if at == last { is_array } else { own })))
    }

    /// The values at this path. A missing member counts as null, and a missing array has no elements.
    pub fn values<'v>(&self, state: &'v Value) -> Vec<&'v Value> {
        self.steps().fold(vec![state], |values, step| match step {
            Step::Member(name) => values.into_iter().map(|value| &value[name]).collect(),
            Step::Elements => values.into_iter().filter_map(Value::as_array).flatten().collect(),
        })
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spelling)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Step::{Elements, Member};
    use super::*;

    #[test]
    fn brackets_lead_into_arrays() {
        let path = FieldPath::parse("lines[].tags[]");
        assert_eq!(path.steps().collect::<Vec<_>>(), [Member("lines"), Elements, Member("tags"), Elements]);
        assert_eq!(path.ending_in_elements(false).as_str(), "lines[].tags");
        assert_eq!(FieldPath::parse("[].a[][]").steps().collect::<Vec<_>>(), [Member("[]"), Member("a[]"), Elements]);
        assert_eq!(FieldPath::literal("a[].b").steps().collect::<Vec<_>>(), [Member("a[]"), Member("b")]);
    }

    #[test]
    fn missing_members_are_null() {
        let state = json!({ "lines": [{ "sku": "a" }, {}, 1], "one": { "sku": "b" } });
        let values = |path| json!(FieldPath::parse(path).values(&state));
        assert_eq!(values("lines[].sku"), json!(["a", null, null]));
        assert_eq!(
            (values("one.sku"), values("one[].sku"), values("no.sku")),
            (json!(["b"]), json!([]), json!([null]))
        );
    }

    #[test]
    fn a_path_is_within_its_beginnings() {
        let within = |outer| FieldPath::parse("lines[].sku").is_within(&FieldPath::parse(outer));
        assert_eq!(
            ["lines", "lines[]", "lines.sku", "line", "lines.sku.a"].map(within),
            [true, true, true, false, false]
        );
    }
}
