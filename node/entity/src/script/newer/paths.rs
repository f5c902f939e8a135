//! Finds the newer fields by comparing two schemas of a state.

use std::collections::{BTreeSet, VecDeque};
use std::ptr;

use serde_json::Value;

use super::shape::Shape;
use crate::script::places::Path;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::script) struct Field {
    /// Such as `state.lines[].gift`.
    pub(in crate::script) path: String,
    pub(in crate::script) place: Path,
    pub(super) name: String,
    /// The objects inside a state have no identity, so a field cannot be put back into one.
    pub(in crate::script) is_nested: bool,
    /// Neither is it put back into another form of a union.
    pub(in crate::script) is_in_union: bool,
}

/// The fields that the schema `later` has, and `earlier` forbids. Of a recursive schema, it returns only the first levels.
pub(in crate::script) fn between(later: &Value, earlier: &Value) -> BTreeSet<Field> {
    let (mut found, mut visited) = (BTreeSet::new(), BTreeSet::new());
    let mut waiting = VecDeque::from([(later, earlier, ("state".to_owned(), Path::new()), false, false)]);
    while let Some((new, old, (path, place), is_nested, is_in_union)) = waiting.pop_front() {
        let pair = (ptr::from_ref(new), ptr::from_ref(old), is_nested, is_in_union);
        if !new.is_object() || !old.is_object() || !visited.insert(pair) {
            continue;
        }
        let each = || (format!("{path}[]"), [&place[..], &[None]].concat());
        let old_forms = Shape::all(old, earlier);
        let is_in_union = is_in_union || old_forms.iter().filter(|form| !form.is_array()).count() > 1;
        for new in Shape::all(new, later) {
            for old in origins(&new, &old_forms) {
                if new.is_array() {
                    for position in 0..=new.leading_items().max(old.leading_items()) {
                        waiting.push_back((new.item(position), old.item(position), each(), true, is_in_union));
                    }
                    continue;
                }
                waiting.push_back((new.values(), old.values(), each(), true, is_in_union));
                for (name, field) in new.fields() {
                    let path = format!("{path}.{name}");
                    let place = [&place[..], &[Some(name.clone())]].concat();
                    if old.forbids(name) {
                        found.insert(Field { path, place, name: name.clone(), is_nested, is_in_union });
                    } else {
                        waiting.push_back((field, old.field(name), (path, place), true, is_in_union));
                    }
                }
            }
        }
    }
    found
}

/// The earlier forms from which this one has most likely grown: those that lack the fewest of its fields.
fn origins<'s, 'a>(form: &Shape<'a>, earlier: &'s [Shape<'a>]) -> Vec<&'s Shape<'a>> {
    let lacking = |old: &Shape<'_>| form.fields().filter(|(name, _)| old.forbids(name)).count();
    let possible = || earlier.iter().filter(|old| form.may_extend(old));
    let fewest = possible().map(lacking).min();
    possible().filter(|old| Some(lacking(old)) == fewest).collect()
}
