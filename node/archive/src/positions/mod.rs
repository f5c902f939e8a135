//! How far each shard is archived. Pure except for the lock.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use berth_node_storage::journal::{Entry, Payload};
use berth_shared::ids::{LogIndex, ShardId, Term};

use super::coverage::is_unsplit;
use super::manifest::{Manifest, Manifests};
use super::names::{Base, Log};
use super::prune::SKEW_MICROS;

/// Interval at which the owners of an idle cluster store their positions. It is less than the minute that a restore may discard,
/// so that the first writes after a pause find a common time.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(48);
/// A shard gets a new base once its entries since the last one have this many bytes, and as many as the base. So a restore
/// reads at most about twice what it needs.
const LOG_BYTES_MIN: u64 = 64 << 20;
/// It also gets one after this many log objects, because a restore reads them …
const LOG_OBJECTS_MAX: u32 = 6000;
/// … but not sooner than this after the last one.
const BASE_PAUSE_MICROS: u64 = 1800 * 1_000_000;
/// The objects of at most this many nodes count, or a larger cluster would take its bases more often. A restore skips the objects
/// of nodes that have not owned its shards (`restore/selection.rs`).
const COUNTED_OWNERS_MAX: usize = 3;
/// Such a base is provisional if it is larger than this: the next one replaces it. Otherwise a week would fill the archive with
/// sixty copies of the data.
const SMALL_BASE_BYTES: u64 = 4 << 20;

/// How far a shard is archived. Stored as JSON for the next owner. A field with a default is missing in some released formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) incarnation: u32,
    /// The archived entries follow this one without a gap …
    pub(super) after: LogIndex,
    /// … up to this one.
    pub(super) index: LogIndex,
    /// The newest whole base that they follow. `None` while the first is being written.
    pub(super) base: Option<Taken>,
    /// Bytes of the entries since the last permanent base was begun.
    pub(super) log_bytes: u64,
    /// Everything applied by this time of the owner's clock is archived.
    #[serde(default)]
    pub(super) whole_micros: u64,
    /// Every record that the shard has, or will get, up to this time of its own is archived.
    #[serde(default)]
    pub(super) reached_micros: u64,
    /// An upper estimate of the log objects since the base was begun: those of its owners and of two other nodes. Earlier releases
    /// count those of all nodes.
    #[serde(default)]
    pub(super) log_objects: u32,
    /// The cluster's founding number of shards, in case the object `cluster` is lost.
    #[serde(default)]
    pub(super) shards: u16,
    /// The shard's count at `index`, or a later one.
    #[serde(default, skip_serializing_if = "is_unsplit")]
    pub(super) count: u16,
    /// The last entry that went into a log object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) last_entry: Option<EntryMark>,
    /// True if the shard has gone on without some of the archived entries, so that nothing may follow them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_forked: bool,
    /// True if the node has stored it as it stopped, so that no heartbeat will follow.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_last: bool,
}

/// Tells an entry from another one at the same index. The term is not enough, because an older copy of a disk repeats terms too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EntryMark {
    pub(super) index: LogIndex,
    term: Term,
    /// The time of its last record; 0 if it has none.
    micros: u64,
}

/// The positions that one node stores, by shard.
pub(super) type Stored = BTreeMap<u16, Position>;

/// A base that is in the archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Taken {
    /// 0 if the shard needs a new base at once.
    pub(super) micros: u64,
    pub(super) bytes: u64,
    /// Set if it is provisional: when the last permanent base was taken.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) permanent_micros: Option<u64>,
    /// The count of the shard that it was taken of, which may be an ancestor.
    #[serde(default, skip_serializing_if = "is_unsplit")]
    pub(super) count: u16,
}

/// How far the shards that this node owns, or has owned, are archived.
#[derive(Debug, Default)]
pub(super) struct Progress(Mutex<BTreeMap<ShardId, Place>>);

/// What was last seen of a shard that this node has to archive.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Observed {
    pub(super) is_owned: bool,
    /// All its records up to this time were applied here.
    reached_micros: u64,
}

#[derive(Debug, Default)]
struct Place {
    /// `None` until there is a base to follow.
    position: Option<Position>,
    /// The log objects behind that position.
    manifest: Manifest,
    /// Set while this node owns it, and for one more round: it may have no next owner.
    observed: Option<Observed>,
    /// True if the positions of former owners were looked at since this node last came to own it.
    is_taken_over: bool,
    /// When a base was begun, in microseconds since 1970; 0 if never.
    tried_micros: u64,
}

impl EntryMark {
    pub(super) fn of(entry: &Entry) -> Self {
        let micros = match &entry.payload {
            Payload::Batch(batch) => batch.records().last().map_or(0, |record| record.time_micros),
            Payload::Blank | Payload::Membership(_) => 0,
        };
        Self { index: entry.log_id.index, term: entry.log_id.term, micros }
    }
}

impl Taken {
    pub(super) fn outdated(self) -> Self {
        Self { micros: 0, permanent_micros: None, ..self }
    }
}

impl Place {
    fn set(&mut self, position: Option<Position>) {
        self.manifest = position.as_ref().map_or_default(Manifest::begin);
        self.position = position;
    }

    fn is_owned(&self) -> bool {
        self.observed.is_some_and(|observed| observed.is_owned)
    }
}

impl Position {
    /// The position for the next owner. Earlier releases wrote no markers, so their base counts as ancient: a new one is taken,
    /// and searched for all erasures.
    pub(super) fn inherited(self) -> Self {
        if self.whole_micros > 0 { self } else { Self { base: self.base.map(Taken::outdated), ..self } }
    }

    /// The base that a half can follow until it has its own, if this is the position of the shard that it was split from. `half`
    /// began right after that split, and `parent_count` is the count before it. The base counts as ancient, so the half takes one
    /// at once, searches it for all erasures, and never deletes the borrowed one.
    fn base_for(&self, half: &Self, parent_count: u16) -> Option<Taken> {
        let has_split = self.incarnation == half.incarnation && self.after < half.after && half.after <= self.index;
        self.base.filter(|base| has_split && base.count <= parent_count).map(Taken::outdated)
    }

    /// The time up to which a restore has all records of the shard; 0 if it is not known.
    pub(super) fn reached(&self) -> u64 {
        if self.reached_micros > 0 { self.reached_micros } else { self.whole_micros }
    }

    /// The shard's time up to which records may be archived.
    pub(super) fn last_record_micros(&self) -> u64 {
        self.reached().max(self.last_entry.map_or(0, |last| last.micros))
    }

    /// True if the shard needs a permanent base: it has none, or the one it has is too old or followed by too many bytes.
    fn wants_permanent_base(&self, now_micros: u64, keep: Duration) -> bool {
        self.base.is_none_or(|base| {
            self.log_bytes > base.bytes.max(LOG_BYTES_MIN)
                || now_micros.saturating_sub(base.permanent_micros.unwrap_or(base.micros)) > keep.as_micros() as u64
        })
    }

    fn wants_base(&self, now_micros: u64, keep: Duration) -> bool {
        let has_paused = self.base.is_none_or(|base| now_micros.abs_diff(base.micros) >= BASE_PAUSE_MICROS);
        self.wants_permanent_base(now_micros, keep) || (self.log_objects >= LOG_OBJECTS_MAX && has_paused)
    }
}

impl Progress {
    /// Keeps the positions that this node stored before it started. Otherwise it would overwrite them, and a shard whose next owner
    /// is elected later would begin anew, with a gap in its history.
    pub(super) fn resume(&self, stored: Stored) {
        let mut places = self.0.lock();
        for (shard, position) in stored {
            let place = places.entry(ShardId(shard)).or_default();
            if place.position.is_none() {
                place.set(Some(position));
            }
        }
    }

    /// Takes a stored manifest, if it says more about the shard's position than this node knows.
    pub(super) fn adopt(&self, shard: ShardId, manifest: &Manifest) {
        if let Some(place) = self.0.lock().get_mut(&shard)
            && place.position.is_some_and(|position| manifest.describes(&position))
            && manifest.merit() > place.manifest.merit()
        {
            place.manifest = manifest.clone();
        }
    }

    /// Notes which shards this node owns.
    pub(super) fn own(&self, owned: &[ShardId]) {
        let mut places = self.0.lock();
        for (_, place) in places.iter_mut().filter(|(shard, _)| !owned.contains(shard)) {
            place.observed.iter_mut().for_each(|observed| observed.is_owned = false);
        }
        for shard in owned {
            let place = places.entry(*shard).or_default();
            place.is_taken_over &= place.is_owned();
            place.observed.get_or_insert_default().is_owned = true;
        }
    }

    /// Notes the time of the last applied record, seen under the lease. If no other was on its way, the next is later than the
    /// clock, `idle_micros`.
    pub(super) fn observe(&self, shard: ShardId, applied_micros: u64, idle_micros: Option<u64>) {
        if let Some(observed) = self.0.lock().get_mut(&shard).and_then(|place| place.observed.as_mut()) {
            observed.reached_micros = applied_micros.max(idle_micros.unwrap_or(observed.reached_micros));
        }
    }

    /// `None` unless the shard is to be archived and was taken over.
    pub(super) fn observed(&self, shard: ShardId) -> Option<Observed> {
        self.0.lock().get(&shard).filter(|place| place.is_taken_over)?.observed
    }

    /// The shards that this node has to archive.
    pub(super) fn duties(&self) -> Vec<ShardId> {
        self.shards(|place| place.observed.is_some())
    }

    /// Those of them that it has to [take over](Self::take_over) first.
    pub(super) fn to_take_over(&self) -> Vec<ShardId> {
        self.shards(|place| place.observed.is_some() && !place.is_taken_over)
    }

    /// Leaves a shard to its next owner, unless this node owns it again.
    pub(super) fn release(&self, shard: ShardId) {
        if let Some(place) = self.0.lock().get_mut(&shard).filter(|place| !place.is_owned()) {
            place.observed = None;
        }
    }

    /// Like [`Self::release`], for a half that has no base to follow. If this node has begun one, it goes on until that is whole.
    pub(super) fn release_unless_begun(&self, shard: ShardId) {
        if self.0.lock().get(&shard).is_some_and(|place| place.tried_micros == 0) {
            self.release(shard);
        }
    }

    /// Continues from where a former owner has stored that it was, unless this node is further itself.
    pub(super) fn take_over(&self, shard: ShardId, stored: Option<Position>) {
        if let Some(place) = self.0.lock().get_mut(&shard) {
            let reached = |position: &Position| (position.incarnation, position.index);
            let furthest = place.position.into_iter().chain(stored).max_by_key(reached);
            if furthest.as_ref().map(reached) == place.position.as_ref().map(reached) {
                place.position = furthest;
            } else {
                place.set(furthest);
            }
            place.is_taken_over = true;
            if let Some((observed, position)) = place.observed.as_mut().zip(place.position) {
                observed.reached_micros = observed.reached_micros.max(position.reached());
            }
        }
    }

    pub(super) fn get(&self, shard: ShardId) -> Option<Position> {
        self.0.lock().get(&shard)?.position
    }

    /// Continues from `position`; with `None` the shard needs a new base.
    pub(super) fn set(&self, shard: ShardId, position: Option<Position>) {
        if let Some(place) = self.0.lock().get_mut(&shard) {
            place.set(position);
        }
    }

    /// Notes that entries up to `index` are archived, with this many bytes, and that the shard has this count.
    pub(super) fn advance(&self, shard: ShardId, index: LogIndex, bytes: u64, count: u16) {
        if let Some(position) = self.0.lock().get_mut(&shard).and_then(|place| place.position.as_mut()) {
            position.index = position.index.max(index);
            position.log_bytes += bytes;
            position.count = position.count.max(count);
        }
    }

    /// Notes the shard's last entry in an uploaded log object. The node's uploads have succeeded from the number `gapless_from` on.
    pub(super) fn mark(&self, shard: ShardId, last: EntryMark, log: Log, gapless_from: u32) {
        if let Some(Place { position: Some(position), manifest, .. }) = self.0.lock().get_mut(&shard) {
            position.last_entry = Some(last);
            manifest.add(log, last.index, gapless_from);
        }
    }

    /// Notes that a base is about to be taken.
    pub(super) fn begin_base(&self, shard: ShardId) {
        if let Some(place) = self.0.lock().get_mut(&shard) {
            place.manifest.close();
        }
    }

    /// Lets a half that has no base yet follow that of its parent, if the parent is archived up to their split at `created`.
    /// Returns whether it does.
    pub(super) fn borrow_base(&self, half: ShardId, created: LogIndex, parent: &Position, parent_count: u16) -> bool {
        let mut places = self.0.lock();
        let Some(Place { position, manifest, .. }) = places.get_mut(&half) else { return false };
        let Some(position) = position.as_mut().filter(|at| at.base.is_none() && at.after == created) else {
            return false;
        };
        position.base = parent.base_for(position, parent_count);
        if position.base.is_some() {
            manifest.borrow_base();
        }
        position.base.is_some()
    }

    /// Counts a round in which each of this many owners may have written a log object.
    pub(super) fn count_round(&self, owners: usize) {
        self.count_objects(owners.min(COUNTED_OWNERS_MAX) as u32);
    }

    fn count_objects(&self, objects: u32) {
        let mut places = self.0.lock();
        for position in places.values_mut().filter(|place| place.is_owned()).filter_map(|place| place.position.as_mut())
        {
            position.log_objects = position.log_objects.saturating_add(objects);
        }
    }

    /// Notes that all entries applied by this time are archived. Returns whether they can be restored, which takes a base.
    pub(super) fn caught_up(&self, shard: ShardId, micros: u64, observed: Observed) -> bool {
        let mut places = self.0.lock();
        let position = places.get_mut(&shard).and_then(|place| place.position.as_mut());
        let Some(position) = position.filter(|position| position.base.is_some()) else { return false };
        // A restore finds logs by the time in their names. After the clock was set back, only a new base leads it to later ones.
        let latest_micros = position.base.map_or(0, |base| base.micros).max(position.whole_micros);
        if latest_micros > micros.saturating_add(SKEW_MICROS / 2) {
            position.base = position.base.map(Taken::outdated);
        }
        // Without a lease, nothing new was seen. The least value is 1, because 0 says that the program stores none.
        position.reached_micros =
            if observed.reached_micros > 0 { observed.reached_micros } else { position.reached().max(1) };
        position.whole_micros =
            if observed.is_owned { micros } else { micros.min(position.reached_micros).max(position.whole_micros) };
        true
    }

    /// Notes a base of this many bytes that is now in the archive, unless there is a gap after it. `before` was the position when
    /// it was begun. Returns when the provisional base was taken that it replaces.
    pub(super) fn based(&self, base: &Base, bytes: u64, before: &Position, keep: Duration) -> Option<u64> {
        let mut places = self.0.lock();
        let Place { position, manifest, .. } = places.get_mut(&base.shard)?;
        let position = position.as_mut().filter(|at| at.incarnation == base.incarnation && at.after <= base.index)?;
        manifest.follow(base);
        let is_permanent = bytes <= SMALL_BASE_BYTES || before.wants_permanent_base(base.taken_micros, keep);
        let last_permanent = before.base.map(|last| last.permanent_micros.unwrap_or(last.micros));
        let permanent_micros = last_permanent.filter(|_| !is_permanent);
        let taken = Taken { micros: base.taken_micros, bytes, permanent_micros, count: base.count() };
        let replaced = position.base.replace(taken);
        position.log_objects = position.log_objects.saturating_sub(before.log_objects);
        if is_permanent {
            position.log_bytes = position.log_bytes.saturating_sub(before.log_bytes);
        }
        // An old one may be the first that pruning has left.
        let is_recent = |micros: &u64| base.taken_micros.saturating_sub(*micros) < keep.as_micros() as u64 / 2;
        // One from before a split has keys that the new one lacks.
        replaced
            .filter(|replaced| replaced.permanent_micros.is_some() && replaced.count == taken.count)
            .map(|replaced| replaced.micros)
            .filter(is_recent)
    }

    /// The bases that the owned shards follow, with the log objects since.
    pub(super) fn followed(&self) -> Vec<(ShardId, Taken, Manifest)> {
        let places = self.0.lock();
        let owned = places.iter().filter(|(_, place)| place.is_owned() && place.is_taken_over);
        owned.filter_map(|(shard, place)| Some((*shard, place.position?.base?, place.manifest.clone()))).collect()
    }

    /// Has a shard begin anew, unless it follows another base than `base` by now. Returns whether it does begin anew.
    pub(super) fn forget(&self, shard: ShardId, base: Taken) -> bool {
        let mut places = self.0.lock();
        places
            .get_mut(&shard)
            .and_then(|place| place.position.take_if(|position| position.base == Some(base)))
            .is_some()
    }

    /// Has an owned shard take a new base at once, if its last one is from before this time.
    pub(super) fn outdate(&self, shard: ShardId, before_micros: u64) {
        let mut places = self.0.lock();
        let place = places.get_mut(&shard).filter(|place| place.is_owned() && place.is_taken_over);
        if let Some(base) = place.and_then(|place| place.position.as_mut()?.base.as_mut())
            && base.micros < before_micros
        {
            *base = base.outdated();
        }
    }

    /// The owned shard that needs a base most: one without, or the one with the oldest. Those that were tried come last, so one
    /// that fails does not hold up the others.
    pub(super) fn next_base(&self, now_micros: u64, keep: Duration) -> Option<ShardId> {
        let mut places = self.0.lock();
        let wants = places.iter_mut().filter(|(_, place)| {
            let is_ours = place.is_owned() && place.is_taken_over;
            is_ours && place.position.is_none_or(|at| at.wants_base(now_micros, keep) || place.manifest.wants_base())
        });
        let taken = |place: &Place| place.position.and_then(|position| position.base).map(|base| base.micros);
        let (shard, place) = wants.min_by_key(|(_, place)| (place.tried_micros, taken(place)))?;
        place.tried_micros = now_micros;
        Some(*shard)
    }

    /// Information for the next owners: the positions that follow a whole base.
    pub(super) fn stored(&self, shards: u16) -> Stored {
        let places = self.0.lock();
        let based = |place: &Place| place.position.filter(|position| position.base.is_some());
        let stored = |position: Position| Position { shards, is_last: false, ..position };
        places.iter().filter_map(|(shard, place)| Some((shard.0, stored(based(place)?)))).collect()
    }

    /// The manifests of those positions.
    pub(super) fn manifests(&self) -> Manifests {
        let places = self.0.lock();
        let based = places.iter().filter(|(_, place)| place.position.is_some_and(|position| position.base.is_some()));
        based.map(|(shard, place)| (shard.0, place.manifest.clone())).collect()
    }

    fn shards(&self, counts: impl Fn(&Place) -> bool) -> Vec<ShardId> {
        self.0.lock().iter().filter(|(_, place)| counts(place)).map(|(shard, _)| *shard).collect()
    }
}

#[cfg(test)]
mod tests;
