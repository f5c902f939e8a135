//! Counts stored messages and their bytes, in total and by [cause](Envelope::cause).

use std::collections::BTreeMap;
use std::sync::Arc;

use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use super::envelope::Envelope;

/// Adding or removing a row twice has the effect of doing it once.
#[derive(Debug, Default)]
pub struct Tally {
    /// The size and cause of each row, by the hash of its key. A collision only makes the counts too low by one.
    rows: HashMap<u64, (usize, Arc<str>)>,
    /// Invariant: this and `bytes` are sums over `rows`.
    causes: BTreeMap<Arc<str>, usize>,
    bytes: usize,
}

impl Tally {
    pub fn messages(&self) -> usize {
        self.rows.len()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of messages of each cause.
    pub fn causes(&self) -> &BTreeMap<Arc<str>, usize> {
        &self.causes
    }

    /// Counts a row as at least `bytes_min`, so that a limit on the bytes also bounds the memory of the tally.
    pub(super) fn add(&mut self, key: &[u8], row: &[u8], bytes_min: usize) {
        self.remove(key);
        let cause = Envelope::read(row).map_or_else(|| "unreadable".to_owned(), |envelope| envelope.cause());
        let cause = self.causes.get_key_value(&cause[..]).map_or_else(|| cause[..].into(), |(known, _)| known.clone());
        let bytes = row.len().max(bytes_min);
        *self.causes.entry(cause.clone()).or_default() += 1;
        self.bytes += bytes;
        self.rows.insert(xxh3_64(key), (bytes, cause));
    }

    /// The tally of those rows that have one of these keys.
    pub(super) fn of_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut tally = Self::default();
        for (hash, (bytes, cause)) in keys.filter_map(|key| self.rows.get_key_value(&xxh3_64(key))) {
            if tally.rows.insert(*hash, (*bytes, cause.clone())).is_none() {
                *tally.causes.entry(cause.clone()).or_default() += 1;
                tally.bytes += bytes;
            }
        }
        tally
    }

    pub(super) fn remove(&mut self, key: &[u8]) {
        let Some((bytes, cause)) = self.rows.remove(&xxh3_64(key)) else { return };
        self.bytes -= bytes;
        match self.causes.get_mut(&cause) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.causes.remove(&cause)),
        }
    }
}
