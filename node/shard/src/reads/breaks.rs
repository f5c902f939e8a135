//! Breaks record where a recovery or a restore has cut a shard's history, so that the feed can tell whether a cursor from
//! before it may continue.
//!
//! A break is a row in lane 6 of the agenda, which replication, snapshots and archives carry and every release tolerates. Its
//! numbers are big-endian:
//!
//! | key after the lane | row |
//! | --- | --- |
//! | cluster (16), incarnation (4), first hash (8) | last hash (8), time (8) |

use std::ops::RangeInclusive;

use berth_node_storage::record::{AgendaChange, RowSort};
use berth_node_storage::store::{self, Store};
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::part::Part;
use berth_shared::protocol::feed::Origin;

/// The end of an earlier history for a range of hashes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Break {
    pub origin: Origin,
    pub hashes: RangeInclusive<u64>,
    /// Both histories have the same events up to this time.
    pub time_micros: u64,
}

/// How a position in an earlier history relates to the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Continuity {
    /// All events up to the position have survived.
    Unbroken,
    /// The histories may differ after this time, which is before the position.
    ChangedAfter(u64),
    /// The shard does not descend from that history.
    Unknown,
}

/// Judges the position `time_micros` in `origin`, which is not the shard's current origin. `hashes` must lie within the shard.
/// Blocks.
pub fn check(
    store: &Store,
    shard: ShardId,
    origin: Origin,
    hashes: RangeInclusive<u64>,
    time_micros: u64,
) -> Result<Continuity, store::Error> {
    Ok(judge(&read(store, shard, &prefix_of(origin))?, &hashes, time_micros))
}

/// Reads all breaks of a shard. Blocks.
pub fn all(store: &Store, shard: ShardId) -> Result<Vec<Break>, store::Error> {
    read(store, shard, RowSort::Break.prefix())
}

fn read(store: &Store, shard: ShardId, prefix: &[u8]) -> Result<Vec<Break>, store::Error> {
    let rows = store.agenda(shard, prefix, &[], usize::MAX)?;
    Ok(rows.iter().filter_map(|(key, row)| Break::decode(key, row)).collect())
}

/// `breaks` are of one origin, ascending by hash.
fn judge(breaks: &[Break], hashes: &RangeInclusive<u64>, time_micros: u64) -> Continuity {
    let (mut next, mut common_micros) = (*hashes.start(), u64::MAX);
    for found in breaks {
        if !found.hashes.contains(&next) {
            continue;
        }
        common_micros = common_micros.min(found.time_micros);
        if found.hashes.end() >= hashes.end() {
            return if time_micros <= common_micros {
                Continuity::Unbroken
            } else {
                Continuity::ChangedAfter(common_micros)
            };
        }
        next = found.hashes.end() + 1;
    }
    Continuity::Unknown
}

fn prefix_of(origin: Origin) -> Vec<u8> {
    [RowSort::Break.prefix(), &origin.cluster.0.to_be_bytes(), &origin.incarnation.to_be_bytes()].concat()
}

impl Break {
    /// The break of all entities of `part`.
    pub fn of_part(origin: Origin, part: Part, time_micros: u64) -> Self {
        Self { origin, hashes: part.hashes(), time_micros }
    }

    /// True if the break concerns entities of `part`.
    pub fn concerns_part(&self, part: Part) -> bool {
        let hashes = part.hashes();
        self.hashes.start() <= hashes.end() && hashes.start() <= self.hashes.end()
    }

    pub fn row(&self) -> AgendaChange {
        let key = [&prefix_of(self.origin)[..], &self.hashes.start().to_be_bytes()].concat();
        let row = [self.hashes.end().to_be_bytes(), self.time_micros.to_be_bytes()].concat();
        AgendaChange { key: key.into(), row: Some(row.into()) }
    }

    pub(super) fn decode(key: &[u8], row: &[u8]) -> Option<Self> {
        let (cluster, key) = key.strip_prefix(RowSort::Break.prefix())?.split_first_chunk()?;
        let (incarnation, first) = key.split_first_chunk()?;
        let (last, time) = row.split_first_chunk()?;
        let cluster = ClusterId(u128::from_be_bytes(*cluster));
        Some(Self {
            origin: Origin { cluster, incarnation: u32::from_be_bytes(*incarnation) },
            hashes: u64::from_be_bytes(first.try_into().ok()?)..=u64::from_be_bytes(*last),
            time_micros: u64::from_be_bytes(time.try_into().ok()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ORIGIN: Origin = Origin { cluster: ClusterId(7), incarnation: 2 };

    fn ended(hashes: RangeInclusive<u64>, time_micros: u64) -> Break {
        Break { origin: ORIGIN, hashes, time_micros }
    }

    #[test]
    fn stored_breaks_stay_readable() {
        let key = b"\x06\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\x02\0\0\0\0\0\0\0\x03";
        let row = b"\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05";
        assert_eq!(Break::decode(key, row), Some(ended(3..=4, 5)));
        assert_eq!(ended(3..=4, 5).row(), AgendaChange { key: key[..].into(), row: Some(row[..].into()) });
        assert!((0..key.len()).all(|cut| Break::decode(&key[..cut], row).is_none()));
        assert!((0..row.len()).all(|cut| Break::decode(key, &row[..cut]).is_none()));
    }

    #[test]
    fn a_position_continues_up_to_the_earliest_break_of_its_range() {
        let breaks = [ended(0..=9, 50), ended(10..=19, 40), ended(30..=u64::MAX, 60)];
        assert_eq!(judge(&breaks, &(2..=9), 50), Continuity::Unbroken);
        assert_eq!(judge(&breaks, &(2..=9), 51), Continuity::ChangedAfter(50));
        assert_eq!(judge(&breaks, &(2..=10), 41), Continuity::ChangedAfter(40));
        assert_eq!(judge(&breaks, &(31..=u64::MAX), 55), Continuity::Unbroken);
    }

    #[test]
    fn a_range_without_breaks_for_all_its_hashes_is_unknown() {
        let breaks = [ended(0..=9, 50), ended(30..=39, 60)];
        for hashes in [5..=10, 10..=35, 5..=35, 40..=50] {
            assert_eq!(judge(&breaks, &hashes, 1), Continuity::Unknown, "{hashes:?}");
        }
    }
}
