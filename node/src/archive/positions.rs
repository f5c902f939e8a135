//! How far each shard is archived. Pure except for the lock.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use berth_shared::ids::{LogIndex, ShardId};

use super::prune::SKEW_MICROS;

/// A shard gets a new base once its entries since the last one have this many bytes, and as many as the base. So a restore
/// reads at most about twice what it needs.
const LOG_BYTES_MIN: u64 = 64 << 20;

/// How far a shard is archived. Stored as JSON for the next owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) incarnation: u32,
    /// The archived entries follow this one without a gap …
    pub(super) after: LogIndex,
    /// … up to this one.
    pub(super) index: LogIndex,
    /// The newest whole base that they follow. `None` while the first is being written.
    pub(super) base: Option<Taken>,
    /// Bytes of the entries since that base was begun.
    pub(super) log_bytes: u64,
    /// Everything applied by this time is archived. 0 if it is not known, as in positions of earlier releases.
    #[serde(default)]
    pub(super) whole_micros: u64,
}

/// The positions that one node stores, by shard.
pub(super) type Stored = BTreeMap<u16, Position>;

/// A base that is in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Taken {
    pub(super) micros: u64,
    pub(super) bytes: u64,
}

/// How far the shards that this node owns, or has owned, are archived.
#[derive(Debug, Default)]
pub struct Progress(Mutex<BTreeMap<ShardId, Place>>);

#[derive(Clone, Copy, Debug, Default)]
struct Place {
    /// `None` until there is a base to follow.
    position: Option<Position>,
    is_owned: bool,
    /// True if the positions of former owners were looked at since this node owns it.
    is_taken_over: bool,
    /// When a base was begun, in microseconds since 1970; 0 if never.
    tried_micros: u64,
}

impl Position {
    /// The position for the next owner. Earlier releases wrote no markers, so their base counts as ancient: a new one is taken,
    /// and searched for all erasures.
    pub(super) fn inherited(self) -> Self {
        if self.whole_micros > 0 {
            self
        } else {
            Self { base: self.base.map(|base| Taken { micros: 0, ..base }), ..self }
        }
    }

    /// True if the shard needs a base: it has none, or the one it has is too old or followed by too much.
    fn wants_base(&self, now_micros: u64, keep: Duration) -> bool {
        self.base.is_none_or(|base| {
            self.log_bytes > base.bytes.max(LOG_BYTES_MIN)
                || now_micros.saturating_sub(base.micros) > keep.as_micros() as u64
        })
    }
}

impl Progress {
    /// Notes which shards this node owns. Returns those that it has to [take over](Self::take_over).
    pub(super) fn own(&self, owned: &[ShardId]) -> Vec<ShardId> {
        let mut places = self.0.lock();
        for (_, place) in places.iter_mut().filter(|(shard, _)| !owned.contains(shard)) {
            (place.is_owned, place.is_taken_over) = (false, false);
        }
        for shard in owned {
            places.entry(*shard).or_default().is_owned = true;
        }
        owned.iter().filter(|shard| !places[*shard].is_taken_over).copied().collect()
    }

    /// Continues from where a former owner has stored that it was, unless this node is further itself.
    pub(super) fn take_over(&self, shard: ShardId, stored: Option<Position>) {
        if let Some(place) = self.0.lock().get_mut(&shard) {
            let reached = |position: &Position| (position.incarnation, position.index);
            place.position = place.position.into_iter().chain(stored).max_by_key(reached);
            place.is_taken_over = true;
        }
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<Position> {
        self.0.lock().get(&shard)?.position
    }

    /// Continues from `position`; with `None` the shard needs a new base.
    pub(super) fn set(&self, shard: ShardId, position: Option<Position>) {
        if let Some(place) = self.0.lock().get_mut(&shard) {
            place.position = position;
        }
    }

    /// Notes that entries up to `index` are archived, with this many bytes.
    pub(super) fn advance(&self, shard: ShardId, index: LogIndex, bytes: u64) {
        if let Some(position) = self.0.lock().get_mut(&shard).and_then(|place| place.position.as_mut()) {
            position.index = position.index.max(index);
            position.log_bytes += bytes;
        }
    }

    /// Notes that all entries applied by this time are archived. Returns whether they can be restored, which takes a base.
    pub(super) fn caught_up(&self, shard: ShardId, micros: u64) -> bool {
        let mut places = self.0.lock();
        let position = places.get_mut(&shard).and_then(|place| place.position.as_mut());
        let Some(position) = position.filter(|position| position.base.is_some()) else { return false };
        // A restore finds logs by the time in their names. After the clock was set back, only a new base leads it to later ones.
        let latest_micros = position.base.map_or(0, |base| base.micros).max(position.whole_micros);
        if latest_micros > micros.saturating_add(SKEW_MICROS / 2) {
            position.base = position.base.map(|base| Taken { micros: 0, ..base });
        }
        position.whole_micros = micros;
        true
    }

    /// Notes a base that ends with `index` and is now in the archive, unless there is a gap after it. `log_bytes` are those that
    /// were archived before it was begun.
    pub(super) fn based(&self, shard: ShardId, incarnation: u32, index: LogIndex, base: Taken, log_bytes: u64) {
        let mut places = self.0.lock();
        let position = places.get_mut(&shard).and_then(|place| place.position.as_mut());
        if let Some(position) =
            position.filter(|position| position.incarnation == incarnation && position.after <= index)
        {
            position.base = Some(base);
            position.log_bytes = position.log_bytes.saturating_sub(log_bytes);
        }
    }

    /// The owned shard that needs a base most: one without, or the one with the oldest. Those that were tried come last, so one
    /// that fails does not hold up the others.
    pub(super) fn next_base(&self, now_micros: u64, keep: Duration) -> Option<ShardId> {
        let mut places = self.0.lock();
        let wants = places.iter_mut().filter(|(_, place)| {
            let is_ours = place.is_owned && place.is_taken_over;
            is_ours && place.position.is_none_or(|position| position.wants_base(now_micros, keep))
        });
        let taken = |place: &Place| place.position.and_then(|position| position.base).map(|base| base.micros);
        let (shard, place) = wants.min_by_key(|(_, place)| (place.tried_micros, taken(place)))?;
        place.tried_micros = now_micros;
        Some(*shard)
    }

    /// Information for the next owners: the positions that follow a whole base.
    pub(super) fn stored(&self) -> Stored {
        let places = self.0.lock();
        let based = |place: &Place| place.position.filter(|position| position.base.is_some());
        places.iter().filter_map(|(shard, place)| Some((shard.0, based(place)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Duration = Duration::from_secs(100);
    const SHARD: ShardId = ShardId(3);

    fn position(base: Option<Taken>) -> Position {
        Position { incarnation: 0, after: 10, index: 10, base, log_bytes: 0, whole_micros: 0 }
    }

    #[test]
    fn a_base_counts_only_if_the_entries_after_it_have_no_gap() {
        let (progress, taken) = (Progress::default(), Taken { micros: 5, bytes: 9 });
        assert_eq!(progress.own(&[SHARD]), [SHARD]);
        assert_eq!(progress.next_base(5, KEEP), None, "a former owner may have one");
        progress.take_over(SHARD, None);
        assert_eq!(progress.own(&[SHARD]), []);
        assert_eq!(progress.next_base(5, KEEP), Some(SHARD));
        progress.set(SHARD, Some(position(None)));
        progress.advance(SHARD, 12, 7);
        assert!(progress.stored().is_empty(), "nobody can continue without a base");
        progress.based(SHARD, 0, 9, taken, 0);
        progress.based(SHARD, 1, 10, taken, 0);
        assert_eq!(progress.next_base(5, KEEP), Some(SHARD));
        progress.based(SHARD, 0, 10, taken, 0);
        assert_eq!(progress.next_base(5, KEEP), None);
        assert_eq!(progress.stored()[&3].index, 12);
        assert_eq!(progress.next_base(5 + 101_000_000, KEEP), Some(SHARD), "it is too old");
        progress.advance(SHARD, 13, LOG_BYTES_MIN);
        assert_eq!(progress.next_base(5, KEEP), Some(SHARD), "too much follows it");
    }

    #[test]
    fn a_shard_is_whole_only_with_a_base() {
        let progress = Progress::default();
        progress.own(&[SHARD]);
        progress.set(SHARD, Some(position(None)));
        assert!(!progress.caught_up(SHARD, 20));
        progress.based(SHARD, 0, 10, Taken { micros: 5, bytes: 9 }, 0);
        assert!(progress.caught_up(SHARD, 21));
        assert_eq!(progress.stored()[&3].whole_micros, 21);
    }

    #[test]
    fn an_owner_continues_from_the_furthest_position_and_a_shard_that_fails_waits() {
        let (progress, other) = (Progress::default(), ShardId(4));
        let far = Position { index: 90, ..position(Some(Taken { micros: 1, bytes: 0 })) };
        assert_eq!(progress.own(&[SHARD, other]), [SHARD, other]);
        assert_eq!(progress.own(&[SHARD, other]), [SHARD, other], "nothing is known yet");
        progress.take_over(SHARD, Some(far));
        progress.take_over(other, None);
        assert_eq!(progress.get(SHARD), Some(far));
        assert_eq!(progress.own(&[other]), []);
        assert_eq!(progress.own(&[SHARD, other]), [SHARD], "another one owned it meanwhile");
        progress.take_over(SHARD, Some(position(None)));
        assert_eq!(progress.get(SHARD), Some(far));
        progress.set(SHARD, None);
        assert_eq!([5, 6, 7].map(|now| progress.next_base(now, KEEP)), [SHARD, other, SHARD].map(Some));
    }
}
