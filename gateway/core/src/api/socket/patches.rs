//! Replaces the rows of a result that the client has already by their places in its previous result. Rows are compared by their
//! text, because a restore may reuse a version. Pure.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use serde::Deserialize;
use serde_json::value::RawValue;

use super::message::{self, Id};
use crate::api::answer::{put_number, put_text};

/// The members of a result that are lists of rows.
pub(super) const LISTS: [&str; 3] = ["entities", "included", "groups"];
/// Limit on the results that a socket remembers. A watch whose result does not fit gets whole ones.
const BYTES_MAX: usize = 4 * 1024 * 1024;

/// The members of a result.
type Members<'a> = BTreeMap<String, &'a RawValue>;
/// The rows of each of [`LISTS`]. They share the memory of their message.
type Lists = [Vec<Bytes>; 3];

#[derive(Debug, Default)]
pub(super) struct Patches {
    is_used: bool,
    /// True if the client has asked for `state-patches`. Those are shared among sockets, and so are not made here.
    pub(super) covers_states: bool,
    /// The result that each watch was last sent.
    previous: BTreeMap<Id, Previous>,
    /// The sum of their sizes.
    bytes: usize,
}

#[derive(Debug)]
struct Previous {
    lists: Lists,
    bytes: usize,
}

#[derive(Deserialize)]
struct Message<'a> {
    #[serde(borrow)]
    update: Update<'a>,
}

#[derive(Deserialize)]
struct Update<'a> {
    #[serde(borrow)]
    result: Members<'a>,
}

impl Patches {
    pub(super) fn new(is_used: bool) -> Self {
        Self { is_used, ..Self::default() }
    }

    pub(super) fn forget(&mut self, id: Id) {
        self.take(id);
    }

    /// Takes each update of a query just before it is sent, and returns the one to send.
    pub(super) fn shorten(&mut self, id: Id, update: Bytes) -> Bytes {
        let previous = self.take(id);
        let Some((members, lists)) = self.is_used.then(|| parse(&update)).flatten() else { return update };
        let patch = previous.map(|previous| patch(id, &members, &lists, &previous.lists));
        let bytes = update.len() + lists.iter().map(|rows| size_of_val(&rows[..])).sum::<usize>();
        if self.bytes + bytes <= BYTES_MAX {
            self.bytes += bytes;
            self.previous.insert(id, Previous { lists, bytes });
        }
        patch.unwrap_or_else(|| update.clone())
    }

    fn take(&mut self, id: Id) -> Option<Previous> {
        self.previous.remove(&id).inspect(|previous| self.bytes -= previous.bytes)
    }
}

/// The members of an update's result, and the rows of its lists. `None` if it has no result.
fn parse(update: &Bytes) -> Option<(Members<'_>, Lists)> {
    let members = serde_json::from_slice::<Message<'_>>(update).ok()?.update.result;
    let mut lists = [const { Vec::new() }; 3];
    for (name, rows) in LISTS.iter().zip(&mut lists) {
        let Some(list) = members.get(*name) else { continue };
        for row in serde_json::from_str::<Vec<&RawValue>>(list.get()).ok()? {
            // Anything else could be taken for a range.
            rows.push(row.get().starts_with('{').then(|| update.slice_ref(row.get().as_bytes()))?);
        }
    }
    Some((members, lists))
}

/// `{"id","update":{"query","patch"}}`
fn patch(id: Id, members: &Members<'_>, lists: &Lists, previous: &Lists) -> Bytes {
    let mut out = message::begin(id);
    put_number(&mut out, ",\"update\":{\"query\":\"", id);
    out.put_slice(b"\",\"patch\":{");
    for (place, (name, value)) in members.iter().enumerate() {
        out.put_slice(if place == 0 { b"\"" } else { b",\"" });
        put_text(&mut out, name);
        out.put_slice(b"\":");
        match LISTS.iter().position(|list| list == name) {
            Some(list) => put_rows(&mut out, &lists[list], &previous[list]),
            None => out.put_slice(value.get().as_bytes()),
        }
    }
    out.put_slice(b"}}");
    message::end(out)
}

fn put_rows(out: &mut BytesMut, mut rows: &[Bytes], previous: &[Bytes]) {
    let places: BTreeMap<&Bytes, usize> = previous.iter().zip(0..).collect();
    out.put_u8(b'[');
    while let Some(row) = rows.first() {
        let mut count = 1;
        if let Some(&start) = places.get(row) {
            count = rows.iter().zip(&previous[start..]).take_while(|(new, old)| new == old).count();
            put_number(out, "[", start as u64);
            put_number(out, ",", count as u64);
            out.put_u8(b']');
        } else {
            out.put_slice(row);
        }
        rows = &rows[count..];
        out.put_slice(if rows.is_empty() { b"" } else { b"," });
    }
    out.put_u8(b']');
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn only_changed_rows_are_sent_until_a_watch_is_stale() {
        let mut patches = Patches::new(true);
        let mut send = |member: &str| {
            let sent = patches.shorten(3, format!(r#"{{"id":3,"update":{{"query":"3",{member}}}}}"#).into());
            String::from_utf8(sent[30..sent.len() - 2].to_vec()).unwrap()
        };
        let first = r#""result":{"entities":[{"a":1},{"b":1},{"c":1}],"next":"x"}"#;
        assert_eq!(send(first), first);
        assert_eq!(
            send(r#""result":{"entities":[{"d":1},{"a":1},{"b":1},{"c":2}],"next":null}"#),
            r#""patch":{"entities":[{"d":1},[0,2],{"c":2}],"next":null}"#
        );
        assert_eq!(send(r#""stale":true"#), r#""stale":true"#);
        assert_eq!(send(first), first);
    }

    proptest! {
        #[test]
        fn a_patch_leads_to_its_result(lists in [(); 4].map(|()| prop::collection::vec(0_u8..6, 0..8))) {
            let [a, b, c, d] = lists.map(|list| list.into_iter().map(|id| json!({ "id": id })).collect::<Vec<_>>());
            let results = format!("{}\n{}", json!({ "entities": a, "included": b }), json!({ "entities": c, "included": d }));
            super::super::fuzz::socket(results.as_bytes());
        }
    }
}
