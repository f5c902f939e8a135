//! The content of one simulated file: what is written, what is synced, and what a power cut may leave of it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use berth_shared::seam::random::SeededRandom;

use super::{BadSectors, SECTOR_BYTES, one_of};

/// The unit in which a file system gives out space.
const BLOCK_BYTES: usize = 4096;

#[derive(Clone, Debug, Default)]
pub(super) struct File {
    /// Content that reads return.
    pub(super) written: Vec<u8>,
    /// Content that survives a power cut.
    pub(super) synced: Vec<u8>,
    /// For every sector changed since the last sync, all its versions since.
    pub(super) unsynced_sectors: BTreeMap<usize, Vec<[u8; SECTOR_BYTES]>>,
    pub(super) unsynced_lengths: Vec<usize>,
    /// For a plain file, the sectors of the last sync, and those written later but before a power cut.
    pub(super) newest_sectors: Option<BTreeSet<usize>>,
    /// The blocks that were ever written. The others are holes.
    pub(super) blocks: BTreeSet<usize>,
    pub(super) bad: BadSectors,
}

impl File {
    /// The space that the file takes once it has the bytes of `span`. If `is_sparse`, the holes of a database take none.
    pub(super) fn space_with(&self, span: Range<usize>, is_sparse: bool) -> usize {
        if !is_sparse || self.newest_sectors.is_some() {
            return self.written.len().max(span.end);
        }
        (self.blocks.len() + blocks_of(span).filter(|block| !self.blocks.contains(block)).count()) * BLOCK_BYTES
    }

    pub(super) fn write(&mut self, span: Range<usize>, data: &[u8]) {
        if span.end > self.written.len() {
            self.set_len(span.end);
        }
        self.written[span.clone()].copy_from_slice(data);
        self.blocks.extend(blocks_of(span.clone()));
        self.bad.overwrite(span.clone());
        self.note_versions(span);
    }

    pub(super) fn set_len(&mut self, len: usize) {
        let before = self.written.len();
        // Truncated bytes read as zeros if the file grows again.
        if len < before {
            self.written[len..].fill(0);
            self.note_versions(len..before);
            self.bad.overwrite(len..before);
            self.blocks.retain(|block| block * BLOCK_BYTES < len);
        }
        self.written.resize(len, 0);
        self.unsynced_lengths.push(len);
    }

    fn note_versions(&mut self, span: Range<usize>) {
        for sector in span.start / SECTOR_BYTES..span.end.div_ceil(SECTOR_BYTES) {
            let start = sector * SECTOR_BYTES;
            let end = (start + SECTOR_BYTES).min(self.written.len());
            let mut version = [0; SECTOR_BYTES];
            version[..end - start].copy_from_slice(&self.written[start..end]);
            self.unsynced_sectors.entry(sector).or_default().push(version);
        }
    }

    pub(super) fn sync(&mut self) {
        if let Some(newest) = self.newest_sectors.as_mut().filter(|_| !self.unsynced_sectors.is_empty()) {
            *newest = self.unsynced_sectors.keys().copied().collect();
        }
        self.synced.resize(self.written.len(), 0);
        for (sector, _) in std::mem::take(&mut self.unsynced_sectors) {
            let start = (sector * SECTOR_BYTES).min(self.written.len());
            let end = (start + SECTOR_BYTES).min(self.written.len());
            self.synced[start..end].copy_from_slice(&self.written[start..end]);
        }
        self.unsynced_lengths.clear();
    }

    /// A possible state after a power cut: each unsynced sector and the length have their synced value, or any written since.
    pub(super) fn survivor(&self, random: &SeededRandom) -> Self {
        let mut bytes = self.synced.clone();
        for (sector, versions) in &self.unsynced_sectors {
            let Some(version) = one_of(random, versions.len() + 1).checked_sub(1) else { continue };
            let start = sector * SECTOR_BYTES;
            if bytes.len() < start + SECTOR_BYTES {
                bytes.resize(start + SECTOR_BYTES, 0);
            }
            bytes[start..start + SECTOR_BYTES].copy_from_slice(&versions[version]);
        }
        let len = match one_of(random, self.unsynced_lengths.len() + 1).checked_sub(1) {
            None => self.synced.len(),
            Some(change) => self.unsynced_lengths[change],
        };
        bytes.resize(len, 0);
        let mut newest_sectors = self.newest_sectors.clone();
        newest_sectors.iter_mut().for_each(|newest| newest.extend(self.unsynced_sectors.keys()));
        let blocks = self.blocks.range(..len.div_ceil(BLOCK_BYTES)).copied().collect();
        Self { written: bytes.clone(), synced: bytes, newest_sectors, blocks, bad: self.bad.clone(), ..Self::default() }
    }
}

fn blocks_of(span: Range<usize>) -> Range<usize> {
    if span.is_empty() { 0..0 } else { span.start / BLOCK_BYTES..span.end.div_ceil(BLOCK_BYTES) }
}
