//! Makes a request to a program's route safe to repeat. Each command of its handler gets an idempotency key that follows from the
//! request's own key and from the command. So a repetition replays those that were applied, and runs the rest, in whatever order. Pure.

use std::collections::BTreeMap;

use berth_shared::protocol::idempotency_key;
use http::HeaderValue;
use serde_json::Value;

/// The commands that the handler and the layers of one request have sent.
#[derive(Debug)]
pub(super) struct Writes {
    /// The request's method and path.
    route: String,
    /// The request's key, or one that was made at the first command.
    key: Option<HeaderValue>,
    /// The number of equal commands that have got a key, by the hash of their path and body.
    counts: BTreeMap<[u8; 32], u64>,
    /// The commands that were sent, without those that were refused.
    unrefused: usize,
}

impl Writes {
    pub(super) fn new(route: String) -> Self {
        Self { route, key: None, counts: BTreeMap::new(), unrefused: 0 }
    }

    /// Takes the request's key as the layers so far have left it.
    pub(super) fn adopt(&mut self, key: Option<HeaderValue>) {
        self.key = key.or(self.key.take());
    }

    /// The key for the next command. `make` gives the request a key if it has none.
    pub(super) fn next_key(&mut self, path: &str, body: &[u8], make: impl FnOnce() -> HeaderValue) -> String {
        // The members of a hash map come in another order each time.
        let mut body: Value = serde_json::from_slice(body).unwrap_or_default();
        body.sort_all_objects();
        let command = blake3::hash(format!("{path} {body}").as_bytes());
        let count = self.counts.entry(*command.as_bytes()).or_default();
        *count += 1;

        let key = idempotency_key::read(self.key.get_or_insert_with(make).to_str().unwrap_or_default());
        blake3::hash(format!("{command} {count} {} {key}", self.route).as_bytes()).to_hex()[..32].to_owned()
    }

    pub(super) fn note_sent(&mut self) {
        self.unrefused += 1;
    }

    pub(super) fn note_refused(&mut self) {
        self.unrefused -= 1;
    }

    /// True if a command was applied, or may have been.
    pub(super) fn may_have_applied(&self) -> bool {
        self.unrefused > 0
    }

    /// The key with which to repeat the request, if any command depends on it.
    pub(super) fn key(&self) -> Option<HeaderValue> {
        self.key.clone().filter(|_| !self.counts.is_empty())
    }
}
