//! Tells the feed in which history an event was written, and up to when an earlier history has survived. Knows nothing of readers.
//!
//! A [break](super::breaks) may be earlier than the end of its history, because it is at the last write of an idle
//! shard. Releases before 0.6.0 also moved it before any entity that was erased after the restored time. So a restore
//! also stores where it has cut the archived cluster, in a row of the agenda that every release tolerates. Numbers are
//! big-endian:
//!
//! | key | row |
//! | --- | --- |
//! | the lane of breaks, `p`, and the archived cluster (16) | the restored time (8), and the shard's own time then (8) |

use berth_node_storage::record::{AgendaChange, RowSort};
use berth_node_storage::store::{self, Store};
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::protocol::feed::{Hashes, Origin};
use berth_shared::protocol::tags::History;

use crate::reads::breaks::{self, Break};

/// The point to which a cluster was restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    pub archived: ClusterId,
    /// No shard has lost an event up to this time.
    pub restored_micros: u64,
    /// This shard's events up to this time come from the archive.
    pub shard_micros: u64,
}

/// The histories of one shard.
#[derive(Debug)]
pub(super) struct Histories {
    present: Origin,
    breaks: Vec<Break>,
    points: Vec<RestorePoint>,
}

impl RestorePoint {
    pub fn row(self) -> AgendaChange {
        let key = [RowSort::RestorePoint.prefix(), &self.archived.0.to_be_bytes()].concat();
        let row = [self.restored_micros.to_be_bytes(), self.shard_micros.to_be_bytes()].concat();
        AgendaChange { key: key.into(), row: Some(row.into()) }
    }

    pub(super) fn decode(key: &[u8], row: &[u8]) -> Option<Self> {
        let archived = key.strip_prefix(RowSort::RestorePoint.prefix())?;
        let (restored, shard) = row.split_first_chunk()?;
        Some(Self {
            archived: ClusterId(u128::from_be_bytes(archived.try_into().ok()?)),
            restored_micros: u64::from_be_bytes(*restored),
            shard_micros: u64::from_be_bytes(shard.try_into().ok()?),
        })
    }
}

impl Histories {
    /// Blocks.
    pub(super) fn read(store: &Store, shard: ShardId, present: Origin) -> Result<Self, store::Error> {
        let rows = store.agenda(shard, RowSort::RestorePoint.prefix(), &[], usize::MAX)?;
        let points = rows.iter().filter_map(|(key, row)| RestorePoint::decode(key, row)).collect();
        Ok(Self { present, breaks: breaks::all(store, shard)?, points })
    }

    /// The time up to which the earlier history `origin` has lost no event in `hashes`.
    pub(super) fn survived_micros(&self, origin: Origin, hashes: Hashes) -> Option<u64> {
        let ends = self.breaks.iter().filter(|ended| ended.origin == origin && overlaps(ended, hashes));
        ends.map(|ended| self.point_of(ended).map_or(ended.time_micros, |point| point.restored_micros)).min()
    }

    /// The time to which `origin` was restored, if it had no event in `hashes` between their break and that time.
    pub(super) fn idle_until(&self, origin: Origin, hashes: Hashes) -> Option<u64> {
        let covers = |ended: &Break| ended.hashes.contains(&hashes.first) && ended.hashes.contains(&hashes.last);
        let ended = self.breaks.iter().find(|ended| ended.origin == origin && covers(ended))?;
        Some(self.point_of(ended)?.restored_micros).filter(|restored_micros| *restored_micros > ended.time_micros)
    }

    /// The history in which an event was written, unless that is the first one, which has no name.
    ///
    /// An erasure after a break was written by the restore, and so counts as new.
    pub(super) fn of_event(&self, hash: u64, time_micros: u64, is_erasure: bool) -> Option<History> {
        let ends = self.breaks.iter().filter(|ended| ended.hashes.contains(&hash)).map(|ended| {
            let point = self.point_of(ended).filter(|_| !is_erasure);
            (point.map_or(ended.time_micros, |point| point.shard_micros), ended.origin)
        });
        // A history without events ends at the same time as the one before it.
        let next_end =
            ends.filter(|(end, _)| time_micros <= *end).min_by_key(|(end, origin)| (*end, origin.incarnation));
        let Origin { cluster, incarnation } = next_end.map_or(self.present, |(_, origin)| origin);
        (incarnation > 0).then(|| History::of(cluster, incarnation))
    }

    /// The restore that has made a break. It ended the last history of its cluster, and recoveries ended the others.
    fn point_of(&self, ended: &Break) -> Option<&RestorePoint> {
        let hashes = Hashes { first: *ended.hashes.start(), last: *ended.hashes.end() };
        let Origin { cluster, incarnation } = ended.origin;
        let is_later = |other: &Break| {
            other.origin.cluster == cluster && other.origin.incarnation > incarnation && overlaps(other, hashes)
        };
        self.points.iter().find(|point| point.archived == cluster).filter(|_| !self.breaks.iter().any(is_later))
    }
}

fn overlaps(ended: &Break, hashes: Hashes) -> bool {
    *ended.hashes.start() <= hashes.last && hashes.first <= *ended.hashes.end()
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINT: RestorePoint = RestorePoint { archived: ClusterId(7), restored_micros: 90, shard_micros: 60 };

    fn origin(cluster: u128, incarnation: u32) -> Origin {
        Origin { cluster: ClusterId(cluster), incarnation }
    }

    /// A shard that was recovered at time 20, last written at 60, and restored to 90. An erasure has moved that break to 40.
    fn recovered_and_restored() -> Histories {
        let ended = |incarnation, time_micros| Break { origin: origin(7, incarnation), hashes: 0..=9, time_micros };
        Histories { present: origin(8, 2), breaks: vec![ended(0, 20), ended(1, 40)], points: vec![POINT] }
    }

    #[test]
    fn stored_restore_points_stay_readable() {
        let (key, row) = (b"\x06p\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07", b"\0\0\0\0\0\0\0\x5a\0\0\0\0\0\0\0\x3c");
        assert_eq!(RestorePoint::decode(key, row), Some(POINT));
        assert_eq!(POINT.row(), AgendaChange { key: key[..].into(), row: Some(row[..].into()) });
        assert!((0..key.len()).all(|cut| RestorePoint::decode(&key[..cut], row).is_none()));
        assert!((0..row.len()).all(|cut| RestorePoint::decode(key, &row[..cut]).is_none()));
    }

    #[test]
    fn survivors_keep_their_history() {
        let (second, third) = (Some(History::of(ClusterId(7), 1)), Some(History::of(ClusterId(8), 2)));
        let histories = recovered_and_restored();
        assert_eq!([20, 21, 60, 61].map(|time| histories.of_event(5, time, false)), [None, second, second, third]);
        assert_eq!([40, 41].map(|time| histories.of_event(5, time, true)), [second, third]);
    }

    #[test]
    fn a_restore_does_not_hide_an_earlier_recovery() {
        let survived = |incarnation| recovered_and_restored().survived_micros(origin(7, incarnation), Hashes::ALL);
        assert_eq!([0, 1, 2].map(survived), [Some(20), Some(90), None]);
    }

    #[test]
    fn only_a_restored_range_is_known_to_have_been_idle() {
        let idle =
            |incarnation, last| recovered_and_restored().idle_until(origin(7, incarnation), Hashes { first: 0, last });
        assert_eq!([idle(1, 9), idle(1, 10), idle(0, 9)], [Some(90), None, None]);
    }
}
