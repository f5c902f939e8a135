//! The first rows of a lane of the agenda, in memory. An owner that keeps up works on them alone, and waits for no read of the
//! store between two commits. Pure.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;

use crate::state::agenda::Rows;
use berth_node_storage::record::AgendaChange;

/// Memory for the rows of one lane of one shard.
const BYTES_MAX: usize = 64 * 1024;
/// Rough overhead of a row, so that empty ones count too.
const ROW_BYTES: usize = 128;

/// Empty until it is extended, so a replica that never owned the shard keeps nothing.
#[derive(Debug)]
pub(crate) struct HeadCache {
    lane: u8,
    /// Invariant: exactly the lane's rows up to `through`.
    rows: BTreeMap<Bytes, Bytes>,
    bytes: usize,
    /// `None` if the whole lane is here.
    through: Option<Bytes>,
    /// Counts the changes behind `through`, each of which outdates a read that is under way.
    missed: u64,
}

/// A read of the store that would extend a front.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct FrontRead {
    pub(crate) rows: Rows,
    missed: u64,
}

impl HeadCache {
    pub(crate) fn new(lane: u8) -> Self {
        Self { lane, rows: BTreeMap::new(), bytes: 0, through: Some(Bytes::new()), missed: 0 }
    }

    pub(crate) fn apply(&mut self, AgendaChange { key, row }: &AgendaChange) {
        if !self.covers(key) {
            self.missed += 1;
            return;
        }
        self.bytes -= self.rows.remove(key).map_or(0, |old| size(key, &old));
        if let Some(row) = row {
            self.insert(key, row);
        }
    }

    /// The row with this key. For a key that the front [covers](Self::covers), `None` means that the lane has none.
    pub(crate) fn row(&self, key: &[u8]) -> Option<&Bytes> {
        self.rows.get(key)
    }

    /// The first of these rows, `limit` at most; `None` if only the store knows.
    pub(crate) fn page(&self, Rows { prefix, after }: &Rows, limit: usize) -> Option<Vec<(Bytes, Bytes)>> {
        let start = if after < prefix { Bound::Included(&prefix[..]) } else { Bound::Excluded(&after[..]) };
        let mut page = Vec::new();
        for (key, row) in self.rows.range::<[u8], _>((start, Bound::Unbounded)) {
            if page.len() == limit || !key.starts_with(prefix) {
                return Some(page);
            }
            page.push((key.clone(), row.clone()));
        }
        self.through.is_none().then_some(page)
    }

    /// The rows that follow, if there may be any and there is room for them.
    pub(crate) fn wanted(&self) -> Option<FrontRead> {
        let after = self.through.as_ref().filter(|_| self.bytes < BYTES_MAX / 2)?.to_vec();
        Some(FrontRead { rows: Rows { prefix: vec![self.lane], after }, missed: self.missed })
    }

    /// Takes a page that was read for `wanted`, unless it may be outdated. An empty page is the lane's end. Returns whether
    /// the front reaches further.
    pub(crate) fn extend(&mut self, wanted: &FrontRead, page: &[(Bytes, Bytes)]) -> bool {
        if self.wanted().as_ref() != Some(wanted) {
            return false;
        }
        // `through` may return to where it was, and other reads from there must not count then.
        self.missed += 1;
        self.through = page.last().map(|(key, _)| Bytes::copy_from_slice(key));
        for (key, row) in page {
            if self.covers(key) {
                self.insert(key, row);
            }
        }
        page.first().is_none_or(|(key, _)| self.covers(key))
    }

    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        self.through.as_ref().is_none_or(|through| key <= &through[..])
    }

    fn insert(&mut self, key: &[u8], row: &[u8]) {
        // Copies, because both may share the memory of a whole batch.
        self.rows.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(row));
        self.bytes += size(key, row);
        while self.bytes > BYTES_MAX
            && let Some((key, row)) = self.rows.pop_last()
        {
            self.bytes -= size(&key, &row);
            self.through = Some(self.rows.keys().next_back().cloned().unwrap_or_default());
        }
    }
}

fn size(key: &[u8], row: &[u8]) -> usize {
    ROW_BYTES + key.len() + row.len()
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn read(store: &BTreeMap<Bytes, Bytes>, rows: &Rows, limit: usize) -> Vec<(Bytes, Bytes)> {
        let wanted = store.iter().filter(|(key, _)| key.starts_with(&rows.prefix) && key[..] > rows.after[..]);
        wanted.take(limit).map(|(key, row)| (key.clone(), row.clone())).collect()
    }

    #[test]
    fn it_answers_as_the_store_would_whenever_reads_come_back() {
        let (mut answered, mut unknown) = (0, 0);
        for seed in 0..300 {
            let mut random = StdRng::seed_from_u64(seed);
            let (mut front, mut store, mut reads) = (HeadCache::new(3), BTreeMap::new(), Vec::new());
            for step in 0..=255 {
                let key = Bytes::from(vec![3, random.random_range(0..3), random.random_range(0..3)]);
                let limit = random.random_range(1..6);
                match random.random_range(0..6) {
                    0 => {
                        let row = Bytes::from(vec![step; [0, 9, 9, 20_000, 70_000][random.random_range(0..5)]]);
                        store.insert(key.clone(), row.clone());
                        front.apply(&AgendaChange { key: key.clone(), row: Some(row) });
                    }
                    1 => {
                        store.remove(&key);
                        front.apply(&AgendaChange { key: key.clone(), row: None });
                    }
                    2 | 3 => reads.extend(front.wanted().map(|wanted| (read(&store, &wanted.rows, limit), wanted))),
                    _ if reads.is_empty() => {}
                    _ => {
                        let (page, wanted) = reads.swap_remove(random.random_range(0..reads.len()));
                        front.extend(&wanted, &page);
                    }
                }
                let (prefix, after) = (&key[..random.random_range(1..3)], &key[..random.random_range(0..4)]);
                let rows = Rows { prefix: prefix.to_vec(), after: after.to_vec() };
                let page = front.page(&rows, limit);
                *(if page.is_some() { &mut answered } else { &mut unknown }) += 1;
                assert!(page.is_none_or(|page| page == read(&store, &rows, limit)), "seed {seed}, step {step}");
                assert!(!front.covers(&key) || front.row(&key) == store.get(&key), "seed {seed}, step {step}");
                assert!(front.rows.iter().map(|(key, row)| size(key, row)).sum::<usize>() <= BYTES_MAX);
            }
        }
        assert!(answered > 10_000 && unknown > 10_000, "{answered}, {unknown}");
    }
}
