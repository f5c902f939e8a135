//! Fuzz entry point for the rows of roll-ups, and for the numbers in events; see `loadtests/fuzz`. It panics when an invariant is
//! violated.

use berth_shared::rollup::Unit;

use super::rows::{Cursor, EntitySums, read_sums, write_sums};
use super::{Marks, keys};

/// Decodes the bytes as each sort of row. Whatever is accepted must survive being written again.
pub fn rows(data: &[u8]) {
    if let Some(sums) = read_sums(data) {
        assert_eq!(read_sums(&write_sums(&sums)), Some(sums));
    }
    if let Some(sums) = EntitySums::read(data) {
        assert_eq!(EntitySums::read(&sums.write()), Some(sums));
    }
    if let Some(cursor) = Cursor::read(data) {
        assert_eq!(Cursor::read(&cursor.write()), Some(cursor));
    }
    if let Some((kind, marks)) = Marks::read(b"\x01rollups/meter", data) {
        let change = marks.row(&kind);
        assert_eq!(change.row.and_then(|row| Marks::read(&change.key, &row)).map_or_default(|(_, again)| again), marks);
    }
    if let Some((start, rest)) = keys::split(&[], data) {
        assert_eq!(keys::join(&[], start, rest), data);
    }

    let text = String::from_utf8_lossy(data);
    for unit in [Unit::Integer, Unit::Decimal { scale: 2 }, Unit::Float] {
        // Rounding may add a digit to the longest values.
        if let Some(value) = unit.parse(&text).filter(|value| value.abs() < 10_i128.pow(28)) {
            assert_eq!(unit.parse(&unit.format(value)), Some(value));
        }
    }
}
