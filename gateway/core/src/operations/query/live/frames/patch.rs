//! Finds a JSON Patch (RFC 6902) from one state to another. Pure.
//!
//! Values are compared by their text, and only those that differ are parsed. In an object or an array, the entries that occur once
//! on each side and keep their order are *anchors*. Only the entries between them are removed, added or changed, so an insertion at
//! the front of a list is one operation. A value is replaced as a whole wherever that is shorter.

use std::collections::{HashMap, HashSet};
use std::fmt;

use bytes::Bytes;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

/// A value with a longer path is replaced as a whole. Each operation repeats its path, so this bounds the work, and the depth.
const PATH_BYTES_MAX: usize = 512;
/// The size of an operation, besides its path and its value.
const OPERATION_BYTES: usize = r#",{"op":"replace","path":"","value":}"#.len();

#[derive(Default)]
struct Writer {
    /// The operations, each with a comma in front.
    out: String,
    /// The JSON Pointer (RFC 6901) of the present value.
    path: String,
}

/// Reads the names of an object's members and the texts of their values, in their order.
struct Members;

/// `None` unless the patch is shorter than the new state.
pub(super) fn between(old: &[u8], new: &[u8]) -> Option<Bytes> {
    let mut writer = Writer::default();
    writer.value(str::from_utf8(old).ok()?.trim(), str::from_utf8(new).ok()?.trim());

    let patch = format!("[{}]", writer.out.trim_start_matches(','));
    (patch.len() < new.len()).then(|| patch.into())
}

impl Writer {
    fn value(&mut self, old: &str, new: &str) {
        if old == new {
            return;
        }
        let start = self.out.len();
        let limit = start + OPERATION_BYTES + self.path.len() + new.len();
        let written = match (old.bytes().next(), new.bytes().next()) {
            _ if self.path.len() > PATH_BYTES_MAX => None,
            (Some(b'{'), Some(b'{')) => self.object(old, new, limit),
            (Some(b'['), Some(b'[')) => self.array(old, new, limit),
            _ => None,
        };

        if written.is_none() {
            self.out.truncate(start);
            self.operation("replace", Some(new), None);
        }
    }

    /// `None` if the object must be replaced.
    fn object(&mut self, old: &str, new: &str, limit: usize) -> Option<()> {
        let (old_names, old_values) = members(old)?;
        let (new_names, new_values) = members(new)?;
        let anchors = anchors(&old_names, &new_names);

        // Removals come first, because a member that has moved is added again.
        for (place, name) in old_names.iter().enumerate() {
            if anchors.binary_search_by_key(&place, |(old, _)| *old).is_err() {
                self.at(name, limit, |writer| writer.operation("remove", None, None))?;
            }
        }

        let mut anchors = anchors.into_iter().peekable();
        for (place, (name, value)) in new_names.iter().zip(new_values).enumerate() {
            if let Some((old, _)) = anchors.next_if(|(_, new)| *new == place) {
                self.at(name, limit, |writer| writer.value(old_values[old], value))?;
                continue;
            }
            let before = anchors.peek().map(|(_, new)| new_names[*new].as_str());
            // JavaScript lists such names first, so they mark no place among the others.
            if before.is_some_and(is_number) && !is_number(name) {
                return None;
            }
            self.at(name, limit, |writer| writer.operation("add", Some(value), before))?;
        }
        Some(())
    }

    /// `None` if the array must be replaced. It goes from left to right, so all elements before an operation are the new ones.
    fn array(&mut self, old: &str, new: &str, limit: usize) -> Option<()> {
        let old = elements(old)?;
        let new = elements(new)?;
        let mut starts = (0, 0);
        for ends in anchors(&old, &new).into_iter().chain([(old.len(), new.len())]) {
            let from = &old[starts.0..ends.0];
            let to = &new[starts.1..ends.1];
            let same_at_end = from.iter().rev().zip(to.iter().rev()).take_while(|(from, to)| from == to).count();
            let from = &from[..from.len() - same_at_end];
            let to = &to[..to.len() - same_at_end];

            for place in 0..from.len().max(to.len()) {
                let index = starts.1 + place.min(to.len());
                self.at(&index.to_string(), limit, |writer| match (from.get(place), to.get(place)) {
                    (Some(from), Some(to)) => writer.value(from, to),
                    (None, Some(to)) => writer.operation("add", Some(*to), None),
                    (_, None) => writer.operation("remove", None, None),
                })?;
            }
            starts = (ends.0 + 1, ends.1 + 1);
        }
        Some(())
    }

    /// Writes the operations for one entry of the present value. `None` if the patch then exceeds `limit`.
    fn at(&mut self, name: &str, limit: usize, write: impl FnOnce(&mut Self)) -> Option<()> {
        let length = self.path.len();
        self.path.push('/');
        for character in name.chars() {
            match character {
                '~' => self.path.push_str("~0"),
                '/' => self.path.push_str("~1"),
                _ => self.path.push(character),
            }
        }
        write(self);
        self.path.truncate(length);
        (self.out.len() <= limit).then_some(())
    }

    fn operation(&mut self, name: &str, value: Option<&str>, before: Option<&str>) {
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        self.out.extend([",{\"op\":\"", name, "\",\"path\":", &quoted(&self.path)]);
        if let Some(value) = value {
            self.out.extend([",\"value\":", value]);
        }
        if let Some(before) = before {
            self.out.extend([",\"before\":", &quoted(before)]);
        }
        self.out.push('}');
    }
}

impl<'a> Visitor<'a> for Members {
    type Value = (Vec<String>, Vec<&'a str>);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut members = Self::Value::default();
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            members.extend([(name, value.get())]);
        }
        Ok(members)
    }
}

/// `None` if a name is repeated, because a path would be ambiguous then.
fn members(object: &str) -> Option<(Vec<String>, Vec<&str>)> {
    let (names, values) = serde_json::Deserializer::from_str(object).deserialize_map(Members).ok()?;
    let are_distinct = names.iter().collect::<HashSet<_>>().len() == names.len();
    are_distinct.then_some((names, values))
}

fn elements(array: &str) -> Option<Vec<&str>> {
    Some(serde_json::from_str::<Vec<&RawValue>>(array).ok()?.into_iter().map(RawValue::get).collect())
}

fn is_number(name: &str) -> bool {
    name.parse::<u32>().is_ok_and(|number| number < u32::MAX && number.to_string() == name)
}

/// The old and the new places of as many entries as possible that occur once on each side, and keep their order.
fn anchors(old: &[impl AsRef<str>], new: &[impl AsRef<str>]) -> Vec<(usize, usize)> {
    // The counts on both sides, and the old place.
    let mut seen = HashMap::<&str, ([usize; 2], usize)>::with_capacity(old.len());
    for (place, entry) in old.iter().enumerate() {
        let (counts, old_place) = seen.entry(entry.as_ref()).or_default();
        counts[0] += 1;
        *old_place = place;
    }
    for entry in new {
        seen.entry(entry.as_ref()).or_default().0[1] += 1;
    }
    let found = new.iter().map(|entry| seen[entry.as_ref()]).enumerate();
    let pairs: Vec<_> = found.filter(|(_, (counts, _))| *counts == [1, 1]).map(|(new, (_, old))| (old, new)).collect();

    // The longest subsequence whose old places rise. `ends[n]` is the pair with the lowest old place that ends one of `n + 1`.
    let mut ends = Vec::<usize>::new();
    let mut predecessors = Vec::with_capacity(pairs.len());
    for (pair, (old, _)) in pairs.iter().enumerate() {
        let length = ends.partition_point(|end| pairs[*end].0 < *old);
        predecessors.push(ends[..length].last().copied());
        match ends.get_mut(length) {
            Some(end) => *end = pair,
            None => ends.push(pair),
        }
    }
    let backwards = std::iter::successors(ends.last().copied(), |pair| predecessors[*pair]);
    let mut anchors: Vec<_> = backwards.map(|pair| pairs[pair]).collect();
    anchors.reverse();
    anchors
}

#[cfg(test)]
mod tests {
    use berth_testkit_base::socket::apply_patch;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    /// Makes a value so long that no patch replaces it.
    fn padded(text: &str) -> String {
        text.replace('#', &json!("x".repeat(500)).to_string())
    }

    fn patch(old: &str, new: &str) -> Option<Value> {
        let patch = between(padded(old).as_bytes(), padded(new).as_bytes())?;
        Some(serde_json::from_slice(&patch).unwrap())
    }

    #[test]
    fn small_changes_get_small_patches() {
        let add = |path, value| json!({ "op": "add", "path": path, "value": value });
        let replace = |path, value| json!({ "op": "replace", "path": path, "value": value });
        let remove = |path| json!({ "op": "remove", "path": path });
        let insert = |path, value, next| json!({ "op": "add", "path": path, "value": value, "before": next });
        for (old, new, expected) in [
            ("[#]", "[#]", json!([])),
            (r#"{"a/~":{"x":1,"y":#}}"#, r#"{"a/~":{"x":2,"y":#}}"#, json!([replace("/a~1~0/x", 2)])),
            ("[1,2,#]", "[0,1,2,#]", json!([add("/0", 0)])),
            ("[1,2,#,3]", "[2,#,3,4]", json!([remove("/0"), add("/3", 4)])),
            ("[1,2,3,#]", "[2,3,#,1]", json!([remove("/0"), add("/3", 1)])),
            ("[0,0,1,0,1,1,#]", "[1,0,1,0,1,0,#]", json!([replace("/0", 1), replace("/5", 0)])),
            (r#"{"a":1,"c":#}"#, r#"{"b":2,"c":#,"d":3}"#, json!([remove("/a"), insert("/b", 2, "c"), add("/d", 3)])),
            (r#"{"a":1,"b":#,"c":2}"#, r#"{"b":#,"c":2,"a":1}"#, json!([remove("/a"), add("/a", 1)])),
        ] {
            assert_eq!(patch(old, new), Some(expected), "{old} {new}");
        }
    }

    #[test]
    fn unfit_states_get_no_patch() {
        let long_name = |value| format!(r#"{{"{}":[#,{value}]}}"#, "n".repeat(PATH_BYTES_MAX));
        for (old, new) in [
            (r#"{"a":1}"#, r#"{"a":2}"#),
            ("[#]", r#"{"a":#}"#),
            (r#"{"a":1,"a":2,"b":#}"#, r#"{"a":3,"a":2,"b":#}"#),
            (r#"{"7":#}"#, r#"{"a":1,"7":#}"#),
            ("[#,1", "[#,2"),
            (&long_name(1), &long_name(2)),
        ] {
            assert_eq!(patch(old, new), None, "{old} {new}");
        }
    }

    /// Values from so few parts that two of them have much in common.
    fn values() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![(0..3).prop_map(Value::from), (0..6_u8).prop_map(|it| json!(it.to_string().repeat(99)))];
        leaf.prop_recursive(3, 40, 8, |inner| {
            let members = prop::collection::btree_map("[a/~\"1]{0,1}", inner.clone(), 0..6);
            let object = members.prop_map(|members| members.into_iter().collect::<Value>());
            prop_oneof![prop::collection::vec(inner, 0..8).prop_map(Value::from), object]
        })
    }

    proptest! {
        #[test]
        fn a_patch_leads_to_its_state(pool in prop::collection::vec(values(), 6), picks in [(); 2].map(|()| prop::collection::vec(0..6_usize, 0..9))) {
            let [mut old, new] = picks.map(|picks| {
                let list: Value = picks.iter().map(|pick| pool[*pick].clone()).collect();
                let named: Value = picks.iter().enumerate().map(|(place, pick)| (format!("n{pick}"), pool[place % 6].clone())).collect();
                json!({ "list": list, "named": named, "rest": "x".repeat(500) })
            });
            let patch = between(old.to_string().as_bytes(), new.to_string().as_bytes()).unwrap();
            apply_patch(&mut old, &serde_json::from_slice(&patch).unwrap());
            prop_assert_eq!(old, new);
        }
    }
}
