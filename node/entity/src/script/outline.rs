//! The text of a large state, with the places of the members of its large arrays and objects. With it, a script and the check of a
//! schema parse only the parts that they need. Pure.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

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

impl Outline {
    /// `None` unless `json` is a large array or object in the form that `JSON.stringify` writes: without spaces or needless
    /// escapes. Equal names then have equal bytes.
    pub fn new(json: Bytes) -> Option<Self> {
        let mut large = BTreeMap::new();
        if json.len() < LARGE_BYTES {
            return None;
        }
        let root = scan(&json, 0..json.len(), &mut large)?;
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
            None => Cow::Owned(scan(&self.json, place, &mut BTreeMap::new())?),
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
        self.all().rev().find(|member| member.text.starts_with(name))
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

/// Returns the fences of the array or object at `place`, and adds those of the large ones inside it to `large`.
fn scan(json: &[u8], place: Range<usize>, large: &mut BTreeMap<usize, Vec<usize>>) -> Option<Vec<usize>> {
    let (json, mut at) = (json.get(..place.end)?, place.start);
    // The fences of all that is open, and where among them each begins.
    let (mut fences, mut open) = (Vec::new(), Vec::new());
    if !matches!(json.get(at), Some(b'[' | b'{')) {
        return None;
    }
    while at < json.len() {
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
