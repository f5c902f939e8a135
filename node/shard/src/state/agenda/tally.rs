//! Counts stored messages and their bytes, in total, by [cause](Envelope::cause) and by receiver.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_shared::key::EntityKey;
use hashbrown::HashMap;
use xxhash_rust::xxh3::xxh3_64;

use super::envelope::Envelope;
use super::keys::entity_of;

/// Adding or removing a row twice has the effect of doing it once.
#[derive(Debug, Default)]
pub struct Tally {
    /// The size and cause of each row, by the hash of its key. A collision only makes the counts too low by one.
    rows: HashMap<u64, (usize, Arc<str>)>,
    /// Invariant: this, `receivers` and `bytes` are sums over `rows`.
    causes: BTreeMap<Arc<str>, usize>,
    /// By the own hash of the receiver, and by that of each of its ancestors.
    receivers: HashMap<u64, usize>,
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

    /// False if no message is addressed to this entity or to a relative.
    pub(super) fn has_family_of(&self, entity: &EntityKey) -> bool {
        self.receivers.contains_key(&entity.hash64())
    }

    /// True if a message is addressed to this entity or to a descendant.
    pub(crate) fn has_receiver(&self, entity: &EntityKey) -> bool {
        self.receivers.contains_key(&entity.own_hash())
    }

    /// Counts a row as at least `bytes_min`, so that a limit on the bytes also bounds the memory of the tally.
    pub(super) fn add(&mut self, key: &[u8], row: &[u8], bytes_min: usize) {
        let cause = Envelope::read(row).map_or_else(|| "unreadable".to_owned(), |envelope| envelope.cause());
        let cause = self.causes.get_key_value(&cause[..]).map_or_else(|| cause[..].into(), |(known, _)| known.clone());
        self.insert(key, row.len().max(bytes_min), cause);
    }

    fn insert(&mut self, key: &[u8], bytes: usize, cause: Arc<str>) {
        self.remove(key);
        for hash in lineage_of(key) {
            *self.receivers.entry(hash).or_default() += 1;
        }
        *self.causes.entry(cause.clone()).or_default() += 1;
        self.bytes += bytes;
        self.rows.insert(xxh3_64(key), (bytes, cause));
    }

    /// The tally of those rows that have one of these keys.
    pub(super) fn of_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut tally = Self::default();
        for key in keys {
            if let Some((bytes, cause)) = self.rows.get(&xxh3_64(key)) {
                tally.insert(key, *bytes, cause.clone());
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
        for hash in lineage_of(key) {
            match self.receivers.get_mut(&hash) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(self.receivers.remove(&hash)),
            }
        }
    }
}

fn lineage_of(key: &[u8]) -> impl Iterator<Item = u64> {
    entity_of(key).into_iter().flat_map(|receiver| receiver.lineage()).map(|entity| entity.own_hash())
}
