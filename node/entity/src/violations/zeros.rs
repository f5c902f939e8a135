//! Cuts the surplus zeros of the decimals in a value, so that they fit their fields. Pure.
//!
//! It enters only the subschemas that the value does not fit. So a text stays as it is if a union allows it as plain
//! text, or as a finer decimal. All other bytes of the JSON stay too, because scripts see the order of members.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::ptr;

use serde_json::Value;
use serde_json::value::RawValue;

use berth_types::decimal;
use berth_types::schema::{Schema, TextType};

use super::explain;
use super::graph::{Id, ROOT};
use super::walk::{GaveUp, Walk};

/// `value` is the parsed `json`. Returns `None` if there is nothing to cut.
pub(super) fn cut<'a>(walk: &mut Walk<'a>, value: &'a Value, json: &str) -> Option<String> {
    let mut cuts = Cuts::default();
    cuts.find(walk, ROOT, value).ok()?;
    if cuts.texts.is_empty() {
        return None;
    }

    let mut edits = Vec::new();
    cuts.locate(value, json.trim(), json, &mut edits)?;
    edits.sort_unstable_by_key(|(place, _)| place.start);

    let (mut result, mut end) = (String::with_capacity(json.len()), 0);
    for (place, text) in edits {
        result.extend([&json[end..place.start], "\"", text, "\""]);
        end = place.end;
    }
    Some(result + &json[end..])
}

/// Values are known by their addresses, as in the walk.
#[derive(Default)]
struct Cuts<'a> {
    /// The subschemas that each value does not fit. Each pair is entered once, which bounds the work.
    misfits: BTreeMap<*const Value, BTreeSet<Id>>,
    /// The shortened decimals.
    texts: BTreeMap<*const Value, &'a str>,
}

impl<'a> Cuts<'a> {
    fn find(&mut self, walk: &mut Walk<'a>, id: Id, value: &'a Value) -> Result<(), GaveUp> {
        let may_have_text = matches!(value, Value::String(_) | Value::Array(_) | Value::Object(_));
        if !may_have_text || walk.fits(id, value)? || !self.misfits.entry(value).or_default().insert(id) {
            return Ok(());
        }

        let node = walk.graph.node(id);
        if let (TextType::Decimal { scale }, Some(text)) =
            (Schema::new(&node.assertions.keywords).text_type(), value.as_str())
        {
            let short = decimal::without_surplus_zeros(text, scale);
            if short != text && decimal::parse(short, scale).is_ok() {
                // The shortest spelling fits every scale that a longer one does.
                self.texts.entry(value).and_modify(|known| *known = short.min(known)).or_insert(short);
            }
        }

        walk.enter()?;
        for union in &node.unions {
            if walk.count_fitting(union, value)? == 0 {
                explain::plausible(walk.graph, union, value)
                    .into_iter()
                    .try_for_each(|id| self.find(walk, id, value))?;
            }
        }
        walk.each_demand(node, value, &mut |walk, _, id, inner| self.find(walk, id, inner).map(|()| true))?;
        walk.leave();
        Ok(())
    }

    /// Lists the places of the shortened decimals in `whole`. `part` is the slice of it that spells `value`.
    fn locate(&self, value: &Value, part: &str, whole: &str, edits: &mut Vec<(Range<usize>, &'a str)>) -> Option<()> {
        match value {
            _ if !self.misfits.contains_key(&ptr::from_ref(value)) => {}
            Value::Array(items) => {
                for (item, spelled) in items.iter().zip(serde_json::from_str::<Vec<&RawValue>>(part).ok()?) {
                    self.locate(item, spelled.get(), whole, edits)?;
                }
            }
            Value::Object(members) => {
                for (name, spelled) in serde_json::from_str::<BTreeMap<String, &RawValue>>(part).ok()? {
                    self.locate(members.get(&name)?, spelled.get(), whole, edits)?;
                }
            }
            _ => {
                let start = part.as_ptr().addr() - whole.as_ptr().addr();
                edits.extend(self.texts.get(&ptr::from_ref(value)).map(|text| (start..start + part.len(), *text)));
            }
        }
        Some(())
    }
}
