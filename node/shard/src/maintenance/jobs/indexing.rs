//! Gives the families for which a command or a query waits their index rows, ahead of all others: it builds the rows, and migrates the
//! entities that are then marked as unreadable. Families take turns, so a large one does not hold up the small ones.

use std::collections::BTreeMap;

use berth_node_storage::store;
use berth_shared::key::EntityKey;
use futures_util::future::join_all;

use super::Owner;
use super::migrating::migrate;
use crate::maintenance::derived::family::{Build, build_family, reindex, unindexed};
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Pass, Room, Stepped, Wait};
use crate::state::derived::maintained::Generation;
use crate::state::derived::wanted::FamilyRows;

const FAMILIES_AT_ONCE: usize = 8;
/// Entities per step.
const ENTITIES_AT_ONCE: usize = 128;

/// Never returns.
pub(super) async fn run(owner: &Owner) {
    let (shard, mut unfinished) = (&owner.shard, BTreeMap::<FamilyRows, Pass<Indexing>>::new());
    let wanted = &shard.state.wanted_families;
    // New code may succeed where the former has failed.
    wanted.lock().clear();
    // Waiting queries then ask again.
    shard.state.agenda_changed.notify_waiters();

    loop {
        shard.until_agenda(|_| !wanted.lock().is_empty()).await;
        let families = wanted.lock().next(FAMILIES_AT_ONCE);
        let generation = Generation::of(&shard.machine());
        let mut turns = Vec::new();
        for family in families {
            let known = unfinished.remove(&family).filter(|pass| pass.job.generation == generation);
            let mut pass = known.unwrap_or_else(|| Indexing::pass(owner, family, generation));
            turns.push(async move { (pass.step().await, pass) });
        }

        let turns = join_all(turns).await;
        let pause = turns.iter().map(|(_, pass)| pass.pause()).min().unwrap_or_default();
        for (stepped, pass) in turns {
            let (family, mut wanted) = (pass.job.family.clone(), wanted.lock());
            wanted.end_turn(&family, stepped == Stepped::Ended);
            if stepped != Stepped::Ended {
                unfinished.insert(family, pass);
            } else if pass.job.has_failed {
                wanted.note_failure(family, shard.seams().clock.now());
            }
        }
        if !pause.is_zero() {
            shard.seams().spawner.sleep(pause).await;
        }
    }
}

struct Indexing {
    owner: Owner,
    family: FamilyRows,
    /// The family starts over in any other generation.
    generation: Generation,
    build: Build,
    /// True if an entity has remained unreadable.
    has_failed: bool,
}

impl Job for Indexing {
    /// The unreadable entities up to this id have been tried.
    type Cursor = Option<String>;

    /// The family may have all its rows already, so the step checks the room only when it builds some.
    fn room(&self) -> Room {
        Room::Unchecked
    }

    fn pace(&self) -> Pace {
        Pace::Awaited
    }

    async fn step(&mut self, repaired: Option<String>, _: &AgreedClock) -> Result<Next<Option<String>>, Wait> {
        let (shard, family) = (&self.owner.shard, &self.family);
        if !build_family(shard, family, &mut self.build, ENTITIES_AT_ONCE).await? {
            return Ok(Next::At(repaired));
        }

        // It goes on after a failure, because queries must find the later entities.
        let keys = unindexed(shard, family, repaired, ENTITIES_AT_ONCE).await?;
        if let Some(last) = keys.last() {
            self.repair(&keys).await?;
            if keys.len() == ENTITIES_AT_ONCE {
                return Ok(Next::At(Some(last.id().to_owned())));
            }
        }

        shard.state.wanted_families.lock().note_prepared(family, self.generation);
        shard.state.agenda_changed.notify_waiters();

        if let Some(omitted) = unindexed(shard, family, None, 1).await?.pop() {
            let (kind, id) = (omitted.kind(), omitted.id());
            tracing::warn!(kind, id, "an index omits this entity, so commands cannot query that index in its family");
            self.has_failed = true;
        }
        Ok(Next::End)
    }
}

impl Indexing {
    fn pass(owner: &Owner, family: FamilyRows, generation: Generation) -> Pass<Self> {
        let kind = family.kind;
        let job = Self { owner: owner.clone(), family, generation, build: Build::default(), has_failed: false };
        owner.pass(Name::Backfilling, kind, job)
    }

    /// A script's entity gets its rows with the event of its migration.
    async fn repair(&self, keys: &[EntityKey]) -> Result<(), store::Error> {
        let Self { owner, family, .. } = self;
        if owner.shard.registry().get(family.kind).is_none_or(|kind| kind.script().is_none()) {
            return reindex(&owner.shard, family, keys).await;
        }
        migrate(owner, family.kind, keys.to_vec()).await;
        Ok(())
    }
}
