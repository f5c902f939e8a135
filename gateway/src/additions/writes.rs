//! Makes a request to a program's route safe to repeat. The commands of its handler get idempotency keys that follow from the request's
//! own key, so a repetition replays those that were applied, and runs the rest. Pure.

use std::collections::BTreeMap;

use http::HeaderValue;

/// The commands that the handler and the layers of one request have sent.
#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The request's key, or one that was made at the first command.
    key: Option<HeaderValue>,
    /// The number of commands that have got a key, by path. The order of commands to different paths may vary between repetitions.
    counts: BTreeMap<String, u64>,
    /// The commands that were sent, without those that were refused.
    unrefused: usize,
}

impl Writes {
    pub(super) fn new(key: Option<HeaderValue>) -> Self {
        Self { key, ..Self::default() }
    }

    /// The key for the next command to `path`. `make` gives the request a key if it has none.
    pub(super) fn next_key(&mut self, path: &str, make: impl FnOnce() -> HeaderValue) -> String {
        let count = self.counts.entry(path.to_owned()).or_default();
        *count += 1;

        let key = self.key.get_or_insert_with(make);
        let key = berth_shared::protocol::idempotency_key::read(key.to_str().unwrap_or_default());
        blake3::hash(format!("{count} {path} {key}").as_bytes()).to_hex()[..32].to_owned()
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
