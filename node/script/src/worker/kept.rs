//! The large answers that a worker has had, so that `read` neither sends nor scans a state again until it changes. The node and the
//! worker each have this list, and make the same changes to it. Pure.
//!
//! The node knows a state by the address of its bytes. They never change, and the list keeps them from being freed. So nothing can
//! be outdated, and only an erasure clears the list.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use berth_node_entity::script::Answer;
use berth_node_entity::script::outline::Outline;

/// A smaller answer costs little to send, and may be a reply, which never comes again.
const KEPT_BYTES_MIN: usize = 16 * 1024;
/// Limit on all answers of one worker.
const BYTES_MAX: usize = 8 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct Kept {
    /// The last used at the back.
    entries: VecDeque<Entry>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    json: Bytes,
    /// Only a worker makes it.
    outline: Option<Arc<Outline>>,
}

/// An answer on its way to a worker.
#[derive(Serialize, Deserialize)]
pub(super) enum Sent<'a> {
    Whole(Cow<'a, Answer>),
    Kept { place: usize, has_newer_fields: bool },
}

impl Kept {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The node's side.
    pub(super) fn send<'a>(&mut self, answer: &'a Answer) -> Sent<'a> {
        let Some(place) = self.place_of(&answer.json) else {
            self.add(&answer.json);
            return Sent::Whole(Cow::Borrowed(answer));
        };
        self.reuse(place);
        Sent::Kept { place, has_newer_fields: answer.has_newer_fields }
    }

    /// The worker's side. `None` if the two lists differ.
    pub(super) fn receive(&mut self, sent: Sent<'_>) -> Option<Answer> {
        match sent {
            Sent::Whole(answer) => {
                self.add(&answer.json);
                Some(answer.into_owned())
            }
            Sent::Kept { place, has_newer_fields } => Some(Answer { json: self.reuse(place)?, has_newer_fields }),
        }
    }

    /// The outline of an answer that the worker has received.
    pub(super) fn outline(&mut self, json: &Bytes) -> Option<Arc<Outline>> {
        let make = || Outline::new(json.clone()).map(Arc::new);
        let Some(place) = self.place_of(json) else { return make() };
        let known = &mut self.entries[place].outline;
        *known = known.take().or_else(make);
        known.clone()
    }

    fn place_of(&self, json: &Bytes) -> Option<usize> {
        let is_same = |entry: &Entry| std::ptr::eq(&raw const *entry.json, &raw const **json);
        (json.len() >= KEPT_BYTES_MIN).then(|| self.entries.iter().rposition(is_same))?
    }

    fn add(&mut self, json: &Bytes) {
        if !(KEPT_BYTES_MIN..=BYTES_MAX).contains(&json.len()) {
            return;
        }
        self.bytes += json.len();
        self.entries.push_back(Entry { json: json.clone(), outline: None });
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.entries.pop_front()
        {
            self.bytes -= oldest.json.len();
        }
    }

    fn reuse(&mut self, place: usize) -> Option<Bytes> {
        let entry = self.entries.remove(place)?;
        let json = entry.json.clone();
        self.entries.push_back(entry);
        Some(json)
    }
}

#[cfg(test)]
mod tests {
    use berth_node_entity::ambient::random_value;

    use super::*;

    #[test]
    fn both_ends_agree_while_states_come_and_go() {
        let state = |number: usize| Bytes::from(format!("[{number},\"{}\"]", "a".repeat(number * 40_000)));
        let states: Vec<_> = (0..30).map(state).collect();
        let (mut node, mut worker, mut reused) = (Kept::default(), Kept::default(), 0);
        for step in 0..200 {
            let json = states[random_value(1, step) as usize % states.len()].clone();
            let answer = Answer { json, has_newer_fields: step % 2 == 0 };
            let message = postcard::to_vec(&node.send(&answer)).unwrap();
            reused += usize::from(message.len() < answer.json.len() / 2);
            let received = worker.receive(postcard::from_bytes(&message).unwrap()).unwrap();
            assert!(received.json == answer.json && received.has_newer_fields == answer.has_newer_fields);
            assert!(node.bytes <= BYTES_MAX);
        }
        assert!((40..160).contains(&reused), "{reused}");
    }

    #[test]
    fn a_kept_state_is_scanned_once() {
        let mut worker = Kept::default();
        let answer = Answer { json: format!("[\"{}\"]", "a".repeat(KEPT_BYTES_MIN)).into(), has_newer_fields: false };
        let first = worker.receive(Sent::Whole(Cow::Owned(answer))).unwrap();
        let again = worker.receive(Sent::Kept { place: 0, has_newer_fields: false }).unwrap();
        assert!(Arc::ptr_eq(&worker.outline(&first.json).unwrap(), &worker.outline(&again.json).unwrap()));
    }
}
