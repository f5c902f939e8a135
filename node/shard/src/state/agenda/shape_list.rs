//! The shapes with which owners have recently run a kind in Rust, in the order of their first appearance. Lists are
//! stored from cluster version 21 on, and both halves of a split inherit them. Pure.
//!
//! A summary replaces its events for good, so it must not be folded by code that overlooks some of their fields. The list
//! tells a replica whether newer code than its own may have written events.
//!
//! | key | row, little-endian |
//! | --- | --- |
//! | lane, `shapes/`, kind | the time of the rollback, or 0 (8); each shape, the newest last (4) |

use std::time::Duration;

use berth_node_entity::shape::Shape;
use berth_node_storage::record::{AgendaChange, RowSort};

/// Limit on the shapes of one list. A forgotten one counts as new if it returns.
const SHAPES_MAX: usize = 16;
/// After this time, a rollback counts as final.
const ROLLBACK_PAUSE: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShapeList {
    /// The time since which all owners have had an older shape than the newest.
    rollback_micros: Option<u64>,
    shapes: Vec<Shape>,
}

impl ShapeList {
    /// The list once an owner with this shape has taken over; `None` if it stays the same.
    pub(crate) fn under(&self, shape: Shape, now_micros: u64) -> Option<Self> {
        if !self.shapes.contains(&shape) {
            let kept = &self.shapes[self.shapes.len().saturating_sub(SHAPES_MAX - 1)..];
            return Some(Self { rollback_micros: None, shapes: [kept, &[shape]].concat() });
        }

        let rollback_micros = self.is_superseded(shape).then(|| self.rollback_micros.unwrap_or(now_micros.max(1)));
        (rollback_micros != self.rollback_micros).then(|| Self { rollback_micros, shapes: self.shapes.clone() })
    }

    /// True if another shape has first appeared after this one.
    pub(crate) fn is_superseded(&self, shape: Shape) -> bool {
        self.shapes.split_last().is_some_and(|(_, older)| older.contains(&shape))
    }

    pub(crate) fn allows_trimming(&self, shape: Shape, now_micros: u64) -> bool {
        let is_final = |since| Duration::from_micros(now_micros.saturating_sub(since)) >= ROLLBACK_PAUSE;
        self.shapes.last().is_none_or(|newest| *newest == shape) || self.rollback_micros.is_some_and(is_final)
    }

    pub(crate) fn row(&self, kind: &str) -> AgendaChange {
        let key = RowSort::ShapeList.key_of_kind(kind);
        let mut row = self.rollback_micros.unwrap_or(0).to_le_bytes().to_vec();
        row.extend(self.shapes.iter().flat_map(|shape| shape.0.to_le_bytes()));
        AgendaChange { key: key.into(), row: Some(row.into()) }
    }

    /// Returns the kind and its list; `None` for any other row.
    pub(crate) fn read(key: &[u8], row: &[u8]) -> Option<(String, Self)> {
        let kind = RowSort::ShapeList.kind_in(key)?;
        let (time, rest) = row.split_first_chunk()?;
        let (shapes, []) = rest.as_chunks() else { return None };

        let rollback_micros = Some(u64::from_le_bytes(*time)).filter(|micros| *micros > 0);
        let shapes = shapes.iter().map(|bytes| Shape(u32::from_le_bytes(*bytes))).collect();
        Some((kind.to_owned(), Self { rollback_micros, shapes }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Shape = Shape(0x8000_0009);
    const NEW: Shape = Shape(0x8000_0007);
    const DAY: u64 = 86_400_000_000;

    fn after(owners: &[(Shape, u64)]) -> ShapeList {
        owners.iter().fold(ShapeList::default(), |list, (shape, micros)| list.under(*shape, *micros).unwrap_or(list))
    }

    /// Stored sample.
    #[test]
    fn lists_have_these_bytes() {
        let list = after(&[(OLD, 1), (NEW, 2), (OLD, 0x0102)]);
        let (key, row) = (&b"\x01shapes/tab"[..], &b"\x02\x01\0\0\0\0\0\0\x09\0\0\x80\x07\0\0\x80"[..]);
        assert_eq!(list.row("tab"), AgendaChange { key: key.into(), row: Some(row.into()) });
        assert_eq!(ShapeList::read(key, row), Some(("tab".to_owned(), list)));
        assert_eq!(ShapeList::read(key, &row[..15]), None);
    }

    #[test]
    fn the_pause_counts_from_the_rollback() {
        let owners = [(OLD, 1), (NEW, DAY), (OLD, 30 * DAY), (OLD, 35 * DAY), (NEW, 40 * DAY)];
        let trimming = |count, day| [OLD, NEW].map(|shape| after(&owners[..count]).allows_trimming(shape, day * DAY));
        assert_eq!(trimming(1, 1), [true, false]);
        assert_eq!(trimming(2, 29), [false, true]);
        assert_eq!(trimming(4, 36), [false, true]);
        assert_eq!(trimming(4, 37), [true, true]);
        assert_eq!(trimming(5, 99), [false, true]);
    }

    #[test]
    fn the_oldest_shapes_are_forgotten() {
        let owners: Vec<_> = (0..20).map(|number| (Shape(number), 1)).collect();
        assert_eq!(after(&owners), after(&owners[4..]));
    }
}
