//! Splits a shard. Each half gets a new generation with a copy of the rows that describe the shard, and one commit writes all
//! their heads. The rows of entities stay where they are. Until the split is published, readers see the whole parent.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::part::Part;
use berth_shared::seam::BootInstant;

use super::background::room::Purpose;
use super::inheritance::{self, Copied};
use super::layer::{self, Layer, SequenceError};
use super::model::{Changes, Prefix, ShardHead};
use super::place::Place;
use super::snapshots::staging::Reservation;
use super::{Error, Shared, Store};

/// A preparation that was not renewed for this long is discarded.
const PREPARATION_LIFETIME: Duration = Duration::from_secs(600);

/// After a preparation, no changes are held for this long, so that no split waits for a large flush.
const WITHOUT_HOLDING: Duration = Duration::from_secs(60);

/// Changes that a preparation may leave to the split's own checkpoint. Scattered rows take many times their size in pages.
const UNSYNCED_BYTES_MAX: u64 = 256 << 10;

/// A split that is on disk, but not yet visible to readers. See [`Self::publish`].
pub struct Divided {
    shared: Arc<Shared>,
    /// The lower half first.
    halves: Vec<Reservation>,
}

/// The prepared splits, by the shard that splits.
#[derive(Debug, Default)]
pub(super) struct Preparations(BTreeMap<ShardId, Preparation>);

#[derive(Debug)]
struct Preparation {
    from: Prefix,
    /// Staged generations. They are not [`Reservation`]s, because those would keep the store alive.
    to: Vec<Prefix>,
    /// True once the upper half, which is copied last, has caught up.
    is_complete: bool,
    renewed: BootInstant,
}

/// Keeps a shard from taking changes while its rows are copied.
struct Frozen<'a> {
    shared: &'a Shared,
    shard: ShardId,
}

impl Store {
    /// Shortens a later [`Self::split`] of `shard` into `halves`: copies its outcomes and filters while it goes on taking
    /// changes, and runs a checkpoint if much is not durable yet. A cancelled or repeated call keeps what was copied. Copies
    /// that are not used within ten minutes are removed. It fails once the disk is down to its reserve.
    ///
    /// It does the same for the other shards of that count, which split next. Otherwise their copying would delay the splits
    /// that are under way by then, and the more so the more keys there are.
    pub async fn prepare_split(&self, shard: ShardId, halves: &[ShardId]) -> Result<(), Error> {
        let _turn = self.shared.preparing.lock().await;
        self.shared.queue.lock().pause_holding(self.shared.seams.clock.now() + WITHOUT_HOLDING);
        let held = self.shared.queue.lock().held_shards();
        for shard in held.into_iter().chain([shard]) {
            self.bring_to_file(shard).await?;
        }
        let (spawner, shared) = (self.shared.seams.spawner, self.shared.clone());
        let count = halves.iter().map(|half| half.0.saturating_sub(shard.0)).max().unwrap_or(0);
        let others = spawner.blocking(move || shared.unprepared_beside(shard, count)).await;
        let others = others.into_iter().flat_map(|other| [(other, other), (other, ShardId(other.0 + count))]);
        let mut unsynced = 0;
        for (shard, half) in others.chain(halves.iter().map(|half| (shard, *half))).collect::<Vec<_>>() {
            loop {
                let shared = self.shared.clone();
                let copied = spawner.blocking(move || shared.prepare_slice(shard, half)).await?;
                unsynced += copied.bytes;
                // One sync of all copies would keep the disk from the journal for a time that grows with the number of keys.
                if unsynced > UNSYNCED_BYTES_MAX {
                    self.checkpoint().await?;
                    unsynced = 0;
                }
                if !copied.has_more {
                    break;
                }
            }
        }
        // The checkpoints of other shards' splits would have to wait for this one, so it must be worth its syncs.
        if self.shared.queue.lock().unsynced_bytes() > UNSYNCED_BYTES_MAX {
            self.checkpoint().await?;
        }
        Ok(())
    }

    /// Splits the shard of `lower`, and returns when all halves are durable, which is after the journal has flushed everything it
    /// was given. Each head must have its `part`; the store sets `generation`, `shared`, and for the uppers `created` and
    /// `installed`. Entities that no half holds are removed in the background.
    ///
    /// Every half inherits the outcomes, the segments, and those rows of the agenda and of `derived` that belong to no entity,
    /// except that only the lower half inherits the messages to send. Its `Changes` are applied on top of these.
    ///
    /// Until [`Divided::publish`], the shard takes no changes. An error leaves it as it was, unless the store has stopped. If this
    /// future or its result is dropped, the halves may take no changes until the store is reopened.
    pub async fn split(&self, lower: Changes, uppers: Vec<Changes>) -> Result<Divided, Error> {
        let (shared, shard) = (&self.shared, lower.shard);
        let mut halves: Vec<Changes> = std::iter::once(lower).chain(uppers).collect();
        let parent = shared.queue.lock().freeze(shard)?;
        let _frozen = Frozen { shared, shard };
        check_halves(&parent, &halves)?;
        for half in &mut halves {
            layer::confine(half)?;
            layer::check(half, |_| None)?;
        }
        self.bring_to_file(shard).await?;

        let (place, copying) = (Place::of(shard, &parent), shared.clone());
        let shards: Vec<ShardId> = halves.iter().map(|half| half.shard).collect();
        // The closure holds the reservations: if this future is dropped, no rows may be written after they were cleared.
        let copy = move || {
            let reservations = reserve(&copying, place.own, &shards);
            reservations.iter().try_for_each(|half| inheritance::complete(&copying, place.own, half.prefix()))?;
            Ok::<_, Error>(reservations)
        };
        let reservations = shared.seams.spawner.blocking(copy).await?;

        let mut layer = Layer::default();
        for (mut half, reservation) in halves.into_iter().zip(&reservations) {
            let head = &mut half.head;
            (head.generation, head.shared) = (reservation.prefix().generation, Some(place.entities()));
            if half.shard != shard {
                (head.created, head.installed) = (head.applied.map(|applied| applied.index), head.applied);
            }
            layer.add(half);
        }
        let answer = shared.queue.lock().split(shard, &parent, layer)?;
        shared.work.notify_one();
        answer.await.unwrap_or_else(|_| Err(shared.stopped()))?;
        Ok(Divided { shared: shared.clone(), halves: reservations })
    }
}

impl Divided {
    /// Makes all halves visible at one moment, and accepts their changes. Returns their heads, the lower one first.
    ///
    /// Does not wait, so that a caller that keeps state of the shard in memory can switch both under one lock.
    pub fn publish(self) -> Vec<ShardHead> {
        let shards: Vec<ShardId> = self.halves.iter().map(|half| half.prefix().shard).collect();
        let heads = self.shared.queue.lock().publish_all(&shards);
        self.shared.work.notify_one();
        self.shared.progress.notify_waiters();
        heads
    }
}

/// Checks that the halves are distinct descendants of the parent at one count, and follow it.
fn check_halves(parent: &ShardHead, halves: &[Changes]) -> Result<(), SequenceError> {
    let refuse = |reason| Err(SequenceError::Split { shard: halves[0].shard, reason });
    let Some(lower) = halves[0].head.part else { return refuse("its lower half has no part") };
    let whole = parent.part.or_else(|| lower.lineage().last()).filter(|whole| whole.shard() == lower.shard());
    let Some(whole) = whole.filter(|whole| whole.count() < lower.count()) else {
        return refuse("its count does not grow");
    };
    for (place, Changes { shard, head, .. }) in halves.iter().enumerate() {
        if !head.part.is_some_and(|part| part.shard() == *shard && part.count() == lower.count() && whole.covers(part))
        {
            return refuse("a half is not one of its descendants at the new count");
        }
        if halves[..place].iter().any(|earlier| earlier.shard == *shard) {
            return refuse("a half is named twice");
        }
        if head.applied.is_none() || head.applied < parent.applied {
            return Err(SequenceError::Applied { before: parent.applied, after: head.applied });
        }
    }
    Ok(())
}

/// Reserves a generation for each half: the prepared one, if that is a copy of `from` and was not deleted.
fn reserve(shared: &Arc<Shared>, from: Prefix, halves: &[ShardId]) -> Vec<Reservation> {
    let preparation = shared.preparations.lock().0.remove(&from.shard);
    let is_current = preparation.as_ref().is_some_and(|preparation| preparation.from == from);
    let prepared = preparation.into_iter().flat_map(|preparation| preparation.to);
    let mut prepared: Vec<Reservation> = prepared.map(|prefix| Reservation::new(shared.clone(), prefix)).collect();
    let reserve = |half: &ShardId| {
        let mut queue = shared.queue.lock();
        let is_usable = |prefix: Prefix| is_current && prefix.shard == *half && !queue.is_revoked(prefix);
        match prepared.iter().position(|reservation| is_usable(reservation.prefix())) {
            Some(place) => prepared.swap_remove(place),
            None => Reservation::new(shared.clone(), queue.reserve_generation(*half)),
        }
    };
    halves.iter().map(reserve).collect()
}

impl Shared {
    /// Copies one slice for a half.
    fn prepare_slice(&self, shard: ShardId, half: ShardId) -> Result<Copied, Error> {
        self.check_room_for(Purpose::Growth)?;
        // Held throughout, so that no split takes a generation to which a slice is being written.
        let mut preparations = self.preparations.lock();
        let Some(Place { own: from, .. }) = self.queue.lock().place(shard) else { return Ok(Copied::default()) };
        preparations.discard(self, |preparation| preparation.from.shard == shard && preparation.from != from);
        let renewed = self.seams.clock.now();
        let new = Preparation { from, to: Vec::new(), is_complete: false, renewed };
        let preparation = preparations.0.entry(shard).or_insert(new);
        preparation.renewed = renewed;
        let to = preparation.to.iter().copied().find(|prefix| prefix.shard == half).unwrap_or_else(|| {
            let to = self.queue.lock().reserve_generation(half);
            preparation.to.push(to);
            to
        });
        let copied = inheritance::catch_up(self, from, to)?;
        preparation.is_complete |= !copied.has_more && half != shard;
        Ok(copied)
    }

    /// The other shards that are at `count` like `shard`, and whose split is not prepared. Blocks.
    fn unprepared_beside(&self, shard: ShardId, count: u16) -> Vec<ShardId> {
        let (preparations, queue) = (self.preparations.lock(), self.queue.lock());
        let count_of = |shard| queue.head(shard).and_then(|head| head.part).map(Part::count);
        let is_prepared = |other| preparations.0.get(&other).is_some_and(|preparation| preparation.is_complete);
        let mut shards = queue.shards();
        shards.retain(|&other| other != shard && other.0 < count && count_of(other) == count_of(shard));
        // A split that is under way has taken its preparation.
        shards.retain(|&other| !is_prepared(other) && queue.takes_changes(other));
        shards
    }

    /// Discards the preparations that no split has followed. Blocks.
    pub(super) fn expire_preparations(&self) {
        let now = self.seams.clock.now();
        self.preparations.lock().discard(self, |preparation| now.since(preparation.renewed) >= PREPARATION_LIFETIME);
    }
}

impl Preparations {
    fn discard(&mut self, shared: &Shared, is_useless: impl Fn(&Preparation) -> bool) {
        for (_, preparation) in self.0.extract_if(.., |_, preparation| is_useless(preparation)) {
            preparation.to.into_iter().for_each(|prefix| shared.queue.lock().end_generation(prefix));
            shared.work.notify_one();
        }
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        self.shared.queue.lock().thaw(self.shard);
    }
}

impl fmt::Debug for Divided {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.halves.iter().map(Reservation::prefix)).finish()
    }
}
