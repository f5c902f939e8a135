//! The text of a large state, with the places of the members of its large arrays and objects. With it, a script and the check of a
//! schema parse only the parts that they need. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::patch;

/// A state, array or object with less text than this is quicker to parse whole.
pub const LARGE_BYTES: usize = 4096;

#[derive(Debug)]
pub struct Outline {
    json: Bytes,
    /// The fences of each large array or object, by its start.
    large: BTreeMap<usize, Vec<usize>>,
}

/// The members of an array or an object.
#[derive(Debug)]
pub struct Members<'a> {
    json: &'a [u8],
    /// The places of the opening bracket, the commas between the members, and the closing bracket.
    fences: Cow<'a, [usize]>,
}

/// An item of an array, or a member of an object.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    /// Where `text` begins.
    pub start: usize,
    /// With the name, if there is one.
    pub text: &'a [u8],
    is_named: bool,
}

/// A range of an earlier state, which is at `start` in the text that is scanned.
struct Copied<'a> {
    start: usize,
    source: &'a Outline,
    range: Range<usize>,
}

impl Outline {
    /// `None` unless `json` is a large array or object in the form that `JSON.stringify` writes: without spaces or needless
    /// escapes. Equal names then have equal bytes.
    pub fn new(json: Bytes) -> Option<Self> {
        Self::scanned(json, &[])
    }

    /// Like [`Self::new`], for the `json` that `patch` makes of this state. It does not read the large parts that are copied.
    pub fn patched(&self, json: Bytes, patch: &str) -> Option<Self> {
        let copies = patch::copies(patch)?;
        if json.len() == self.json.len() && copies == [(0, 0..json.len())] {
            return Some(Self { json, large: self.large.clone() });
        }
        let copies = copies.into_iter().filter(|(_, range)| range.len() >= LARGE_BYTES);
        let copies: Vec<_> = copies.map(|(start, range)| Copied { start, source: self, range }).collect();
        Self::scanned(json, &copies)
    }

    fn scanned(json: Bytes, copies: &[Copied<'_>]) -> Option<Self> {
        let mut large = BTreeMap::new();
        if json.len() < LARGE_BYTES {
            return None;
        }
        let root = scan(&json, 0..json.len(), copies, &mut large)?;
        large.insert(0, root);
        Some(Self { json, large })
    }

    pub fn json(&self) -> &[u8] {
        &self.json
    }

    /// `None` if no array or object has this place.
    pub fn members(&self, place: Range<usize>) -> Option<Members<'_>> {
        let fences = match self.large.get(&place.start) {
            Some(known) => Cow::Borrowed(&known[..]),
            None => Cow::Owned(scan(&self.json, place, &[], &mut BTreeMap::new())?),
        };
        Some(Members { json: &self.json, fences })
    }
}

impl<'a> Members<'a> {
    pub fn is_array(&self) -> bool {
        self.json[self.fences[0]] == b'['
    }

    pub fn count(&self) -> usize {
        if self.fences[1] == self.fences[0] + 1 && self.fences.len() == 2 { 0 } else { self.fences.len() - 1 }
    }

    pub fn get(&self, index: usize) -> Option<Member<'a>> {
        (index < self.count()).then(|| self.at(index))
    }

    pub fn all(&self) -> impl DoubleEndedIterator<Item = Member<'a>> {
        (0..self.count()).map(|index| self.at(index))
    }

    /// `name` has its quotes. Of two members with one name, the last counts.
    pub fn named(&self, name: &[u8]) -> Option<Member<'a>> {
        let (json, fences) = (self.json, &self.fences[..self.count()]);
        fences.iter().rposition(|fence| json[fence + 1..].starts_with(name)).map(|index| self.at(index))
    }

    /// The indexes of the members that only `self` has, and of those that only `other` has, in order. Members with the same text
    /// cancel out one for one, wherever they are.
    pub fn differences(&self, other: &Self) -> [Vec<usize>; 2] {
        let is_same = |own, others| self.get(own).zip(other.get(others)).is_some_and(|(one, two)| one.text == two.text);
        let (mut own, mut others) = (0, 0);
        let (mut unmatched, mut only_others) = (BTreeMap::<&[u8], Vec<usize>>::new(), Vec::new());
        // Most members have kept their order, and need no lookup.
        while own < self.count() || others < other.count() {
            if is_same(own, others) {
                (own, others) = (own + 1, others + 1);
                continue;
            }
            let is_removed = is_same(own + 1, others);
            let is_added = !is_removed && is_same(own, others + 1);
            if own < self.count() && !is_added {
                unmatched.entry(self.at(own).text).or_default().push(own);
                own += 1;
            }
            if others < other.count() && !is_removed {
                only_others.push(others);
                others += 1;
            }
        }
        only_others.retain(|index| unmatched.get_mut(other.at(*index).text).and_then(Vec::pop).is_none());
        let mut only_own: Vec<usize> = unmatched.into_values().flatten().collect();
        only_own.sort_unstable();
        [only_own, only_others]
    }

    fn at(&self, index: usize) -> Member<'a> {
        let start = self.fences[index] + 1;
        Member { start, text: &self.json[start..self.fences[index + 1]], is_named: !self.is_array() }
    }
}

impl<'a> Member<'a> {
    /// With its quotes. Empty in an array.
    pub fn name(&self) -> &'a [u8] {
        let end = if self.is_named { end_of_string(self.text, 0) } else { None };
        &self.text[..end.map_or(0, |quote| quote + 1)]
    }

    pub fn value(&self) -> &'a [u8] {
        self.text.get(self.name().len() + usize::from(self.is_named)..).unwrap_or_default()
    }

    /// That of the value.
    pub fn place(&self) -> Range<usize> {
        let end = self.start + self.text.len();
        end - self.value().len()..end
    }
}

impl Copied<'_> {
    /// Adds what a scan would find in the copy. `None` unless it is a large array or object, or a series of the members of one.
    fn adopt(&self, fences: &mut Vec<usize>, large: &mut BTreeMap<usize, Vec<usize>>) -> Option<()> {
        let Range { start, end } = self.range;
        let moved = |place: &usize| place - start + self.start;
        let known = &self.source.large;
        if known.get(&start).is_none_or(|own| own.last() != Some(&(end - 1))) {
            let (around, first) =
                known.range(..start).rev().find_map(|(_, all)| Some((all, all.binary_search(&(start - 1)).ok()?)))?;
            fences.extend(around[first + 1..around.binary_search(&end).ok()?].iter().map(moved));
        }
        large.extend(known.range(start..end).map(|(place, inner)| (moved(place), inner.iter().map(moved).collect())));
        Some(())
    }
}

/// Returns the fences of the array or object at `place`, and adds those of the large ones inside it to `large`.
fn scan(
    json: &[u8],
    place: Range<usize>,
    mut copies: &[Copied<'_>],
    large: &mut BTreeMap<usize, Vec<usize>>,
) -> Option<Vec<usize>> {
    let (json, mut at) = (json.get(..place.end)?, place.start);
    // The fences of all that is open, and where among them each begins.
    let (mut fences, mut open) = (Vec::new(), Vec::new());
    if !matches!(json.get(at), Some(b'[' | b'{')) {
        return None;
    }
    while at < json.len() {
        if let [copy, rest @ ..] = copies
            && copy.start <= at
        {
            copies = rest;
            if copy.start == at && !open.is_empty() && copy.adopt(&mut fences, large).is_some() {
                at += copy.range.len();
            }
            continue;
        }
        match json[at] {
            b'"' => at = end_of_string(json, at)?,
            b',' => fences.push(at),
            b'[' | b'{' => {
                open.push(fences.len());
                fences.push(at);
            }
            closing @ (b']' | b'}') => {
                let first = open.pop()?;
                let start = fences[first];
                if !matches!((json[start], closing), (b'[', b']') | (b'{', b'}')) {
                    return None;
                }
                fences.push(at);
                if open.is_empty() {
                    return (at + 1 == json.len()).then_some(fences);
                }
                if at + 1 - start >= LARGE_BYTES {
                    large.insert(start, fences[first..].to_vec());
                }
                fences.truncate(first);
            }
            ..=b' ' => return None,
            _ => {}
        }
        at += 1;
    }
    None
}

/// The place of the quote that closes the one at `start`. `None` also if the string has a needless escape.
fn end_of_string(json: &[u8], start: usize) -> Option<usize> {
    let mut at = start + 1;
    while at < json.len() {
        at += match json[at] {
            b'"' => return Some(at),
            b'\\' => match json[at + 1..] {
                [b'"' | b'\\' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'u', b'0', b'0', b'0', b'0'..=b'7' | b'b' | b'e' | b'f', ..]
                | [b'u', b'0', b'0', b'1', b'0'..=b'9' | b'a'..=b'f', ..] => 6,
                _ => return None,
            },
            _ => 1,
        };
    }
    None
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::ambient::random_value;

    #[test]
    fn a_patched_outline_equals_a_new_one() {
        let list = json!((0..600).map(|id| json!({ "id": [id], "text": "],\"{" })).collect::<Vec<_>>());
        let before = json!({ "a": list, "b": { "c": list, "d": list.to_string() }, "e": 1 }).to_string();
        let before = Outline::new(before.into()).unwrap();
        let containers: Vec<_> = before.large.values().collect();
        for seed in 0..200 {
            let pick = |draw, count: usize| random_value(seed, draw) as usize % count;
            let fences = containers[pick(0, containers.len())];
            let first = pick(1, fences.len() - 1);
            let last = first + 1 + pick(2, fences.len() - 1 - first);
            let (start, end) = match pick(3, 3) {
                0 => (fences[first] + 1, fences[last]),
                1 => (fences[0], fences[fences.len() - 1] + 1),
                // Any range, most of which give no JSON.
                _ => (pick(4, 20_000), 20_000 + pick(5, 20_000)),
            };
            let (copy, all) = (format!("\u{1}{start}-{end}\u{1}"), before.json.len());
            let between = format!("\u{1}0-{start}\u{1}{copy}\u{1}{end}-{all}\u{1}");
            for patch in [format!("[0,[{copy},1],{copy}]"), format!("[\"{copy}\"]"), between, copy] {
                let json = Bytes::from(patch::pieces(before.json(), &patch).unwrap().concat());
                let [patched, new] = [before.patched(json.clone(), &patch), Outline::new(json)];
                assert!(patched.map(|it| it.large) == new.map(|it| it.large), "{patch:?}");
            }
        }
    }

    #[test]
    fn equal_members_cancel_out_one_for_one() {
        fn members(json: &str) -> Members<'_> {
            let fences = scan(json.as_bytes(), 0..json.len(), &[], &mut BTreeMap::new()).unwrap();
            Members { json: json.as_bytes(), fences: fences.into() }
        }
        for (one, other, only_one, only_other) in [
            ("[1,2,3]", "[3,2,1]", vec![], vec![]),
            ("[1,2,3]", "[1,4,3,5]", vec![1], vec![1, 3]),
            ("[1,2]", "[1,2,2]", vec![], vec![2]),
            ("[1,2,3,4]", "[4]", vec![0, 1, 2], vec![]),
            ("[]", "[1]", vec![], vec![0]),
            (r#"{"a":1,"b":2}"#, r#"{"b":2,"c":1}"#, vec![0], vec![1]),
        ] {
            assert_eq!(members(one).differences(&members(other)), [only_one, only_other], "{one} and {other}");
        }
    }
}
