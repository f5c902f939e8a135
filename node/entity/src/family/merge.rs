//! Merges the stored rows of an index with those of changed entities, in the order of a query. It fetches stored rows in growing
//! pages, so that a query with a small limit reads little, however large its range is.

use std::collections::VecDeque;
use std::sync::Arc;

use berth_types::index::row::Row;

use super::{Changed, Scan, Source, Stopped};

/// The rows that a first page has beyond those that are wanted, because some will not match.
const SPARE_ROWS: usize = 16;
const PAGE_ROWS_MAX: usize = 4096;

/// A row, with its entity unless the row is a stored one.
pub(super) type Merged = (Row, Option<Arc<Changed>>);

pub(super) struct Merge {
    /// The next request, except for its range.
    scan: Scan,
    /// The parts of the ranges that are not fetched yet. All three queues are in the order of the query.
    ranges: VecDeque<(Vec<u8>, Vec<u8>)>,
    stored: VecDeque<Row>,
    changed: VecDeque<Merged>,
}

impl Merge {
    /// `scan` names the index and the order, and its `count` is the number of matches that are wanted. `ranges` are ascending and
    /// disjoint. `place` is that of the index among those of its kind.
    pub(super) fn new<'a>(
        mut scan: Scan,
        mut ranges: Vec<(Vec<u8>, Vec<u8>)>,
        place: usize,
        entities: impl Iterator<Item = &'a Arc<Changed>>,
    ) -> Self {
        let is_within = |row: &Row| ranges.iter().any(|(from, to)| *from <= row.key && row.key < *to);
        let mut changed = Vec::new();
        for entity in entities {
            let rows = entity.rows.get().into_iter().flatten().filter(|(index, row)| *index == place && is_within(row));
            changed.extend(rows.map(|(_, row)| (row.clone(), Some(entity.clone()))));
        }
        changed.sort_unstable_by(|(one, _), (other, _)| one.key.cmp(&other.key));
        if scan.is_descending {
            changed.reverse();
            ranges.reverse();
        }
        scan.count += SPARE_ROWS;
        Self { scan, ranges: ranges.into(), stored: VecDeque::new(), changed: changed.into() }
    }

    /// It also returns the stored rows of changed entities, which the caller must skip.
    pub(super) fn next(&mut self, source: &mut dyn Source) -> Result<Option<Merged>, Stopped> {
        self.fetch(source)?;
        let is_stored_first = match (self.stored.front(), self.changed.front()) {
            (Some(stored), Some((changed, _))) => (stored.key < changed.key) != self.scan.is_descending,
            (_, changed) => changed.is_none(),
        };
        Ok(if is_stored_first { self.stored.pop_front().map(|row| (row, None)) } else { self.changed.pop_front() })
    }

    /// Fetches pages until there is a stored row, or no range is left.
    fn fetch(&mut self, source: &mut dyn Source) -> Result<(), Stopped> {
        while self.stored.is_empty()
            && let Some(range) = self.ranges.pop_front()
        {
            (self.scan.from, self.scan.to) = range;
            self.stored = source.rows(&self.scan)?.into();
            let Some(last) = self.stored.back().filter(|_| self.stored.len() >= self.scan.count) else { continue };
            let (from, to) = match self.scan.is_descending {
                true => (self.scan.from.clone(), last.key.clone()),
                false => (successor(&last.key), self.scan.to.clone()),
            };
            if from < to {
                self.ranges.push_front((from, to));
            }
            self.scan.count = PAGE_ROWS_MAX.min(4 * self.scan.count);
        }
        Ok(())
    }
}

/// The lowest key above this one.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
