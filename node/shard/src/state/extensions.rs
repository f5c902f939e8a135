//! Extends the lifetimes of idempotency keys over gaps in a shard's time ([`berth_node_storage::record::Gap`]), so that a clock that steps
//! forward makes no key expire. Stored outcomes keep their times; one row of the agenda lists the extensions. Pure.
//!
//! The row has 16 bytes for each extension, both numbers little-endian: the first outcome row that it does not apply to, and its
//! length in microseconds.

use bytes::{BufMut, Bytes};

use berth_node_storage::record::{AgendaChange, RowSort};

/// Limit on extensions per shard. Beyond it, the shortest also applies to some later keys, which are then kept a little longer.
const EXTENSIONS_MAX: usize = 32;

/// Extensions, ascending by row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extensions(Vec<Extension>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Extension {
    before_row: u64,
    micros: u64,
}

impl Extensions {
    pub fn read(row: &[u8]) -> Self {
        let pairs = row.as_chunks::<8>().0.as_chunks::<2>().0.iter().map(|pair| pair.map(u64::from_le_bytes));
        Self(pairs.map(|[before_row, micros]| Extension { before_row, micros }).collect())
    }

    pub(crate) fn row(&self) -> AgendaChange {
        let mut row = Vec::with_capacity(16 * self.0.len());
        for extension in &self.0 {
            row.put_u64_le(extension.before_row);
            row.put_u64_le(extension.micros);
        }
        AgendaChange { key: Bytes::from_static(RowSort::Extensions.prefix()), row: Some(row.into()) }
    }

    /// Keeps all rows before `before_row` longer by `micros`. `oldest_row` is the first that has not expired.
    pub(crate) fn add(&mut self, before_row: u64, micros: u64, oldest_row: u64) {
        self.0.retain(|extension| extension.before_row > oldest_row);
        self.0.push(Extension { before_row, micros });
        if self.0.len() > EXTENSIONS_MAX
            && let Some(shortest) = (0..self.0.len() - 1).min_by_key(|at| self.0[*at].micros)
        {
            let merged = self.0.remove(shortest);
            self.0[shortest].micros = self.0[shortest].micros.saturating_add(merged.micros);
        }
    }

    /// How much longer `row` is kept, and the first later row for which that differs.
    pub fn of(&self, row: u64) -> (u64, u64) {
        let later = &self.0[self.0.partition_point(|extension| extension.before_row <= row)..];
        let micros = later.iter().fold(0, |sum: u64, extension| sum.saturating_add(extension.micros));
        (micros, later.first().map_or(u64::MAX, |extension| extension.before_row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stored sample.
    #[test]
    fn the_row_has_these_bytes() {
        let mut extensions = Extensions::default();
        extensions.add(0x0102, 0x0304, 1);
        let AgendaChange { key, row } = extensions.row();
        let row = row.unwrap();
        assert_eq!((&key[..], &row[..]), (&[1][..], &[2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 0, 0][..]));
        assert_eq!(Extensions::read(&row), extensions);
    }

    #[test]
    fn many_gaps_take_bounded_room_and_shorten_no_extension() {
        let (mut extensions, length) = (Extensions::default(), |gap: u64| 1 + gap * 7919 % 1000);
        (1..=200).for_each(|gap| extensions.add(gap * 10, length(gap), 1));
        assert_eq!(extensions.0.len(), EXTENSIONS_MAX);
        for gap in 1..=200 {
            assert!(extensions.of(gap * 10 - 1).0 >= (gap..=200).map(length).sum(), "before gap {gap}");
        }
        assert_eq!(extensions.of(2000), (0, u64::MAX), "later keys are not extended");
        extensions.add(3000, 5, 2000);
        assert_eq!(extensions.0, [Extension { before_row: 3000, micros: 5 }], "extensions end with their keys");
    }
}
