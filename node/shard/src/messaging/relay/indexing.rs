//! Gives the families for which a command or a query waits their index rows, ahead of all others: it builds the rows, and migrates the
//! entities that are then marked as unreadable. Families take turns, so a large one does not hold up the small ones.

use std::collections::BTreeMap;

use berth_node_storage::store;
use berth_shared::key::EntityKey;
use futures_util::future::join_all;

use super::{OutboxRelay, PAUSE_MAX};
use crate::maintenance::derived::family::Build;
use crate::state::derived::maintained::Generation;
use crate::state::derived::wanted::FamilyRows;

const FAMILIES_AT_ONCE: usize = 8;
/// Entities per step.
const ENTITIES_AT_ONCE: usize = 128;

/// The state of a family after its turn.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Turn {
    Unfinished,
    Done,
    /// An entity has remained unreadable.
    Failed,
}

/// The progress of one family from turn to turn.
struct Progress {
    /// The family starts over in any other generation.
    generation: Generation,
    build: Build,
    /// The unreadable entities up to this id have been tried.
    repaired: Option<String>,
}

impl OutboxRelay {
    /// Never returns.
    pub(super) async fn index_wanted(&self) {
        let (wanted, mut unfinished) = (&self.shard.state.wanted_families, BTreeMap::<_, Progress>::new());
        // New code may succeed where the former has failed.
        wanted.lock().clear();
        // Waiting queries then ask again.
        self.shard.state.agenda_changed.notify_waiters();
        loop {
            self.until(|_| !wanted.lock().is_empty()).await;
            let families = wanted.lock().next(FAMILIES_AT_ONCE);
            let generation = Generation::of(&self.shard.machine());
            let turns = families.into_iter().map(|family| {
                let known = unfinished.remove(&family).filter(|progress| progress.generation == generation);
                let mut progress = known.unwrap_or(Progress { generation, build: Build::default(), repaired: None });
                async move { (self.index_some(&family, &mut progress).await, family, progress) }
            });
            let mut has_paused = false;
            for (turn, family, progress) in join_all(turns).await {
                if let Err(error) = &turn
                    && !std::mem::replace(&mut has_paused, true)
                {
                    let (kind, shard) = (family.kind, self.shard.id());
                    tracing::warn!(kind, %shard, %error, "cannot build the index rows of a family; it is tried again");
                    self.seams().spawner.sleep(PAUSE_MAX).await;
                }
                let (turn, mut wanted) = (turn.unwrap_or(Turn::Unfinished), wanted.lock());
                wanted.end_turn(&family, turn != Turn::Unfinished);
                match turn {
                    Turn::Unfinished => drop(unfinished.insert(family, progress)),
                    Turn::Failed => wanted.note_failure(family, self.seams().clock.now()),
                    Turn::Done => {}
                }
            }
        }
    }

    async fn index_some(&self, family: &FamilyRows, progress: &mut Progress) -> Result<Turn, store::Error> {
        if !self.shard.build_family(family, &mut progress.build, ENTITIES_AT_ONCE).await? {
            return Ok(Turn::Unfinished);
        }

        // It goes on after a failure, because queries must find the later entities.
        let keys = self.shard.unindexed(family, progress.repaired.clone(), ENTITIES_AT_ONCE).await?;
        if let Some(last) = keys.last() {
            self.repair(family, &keys).await?;
            progress.repaired = Some(last.id().to_owned());
        }
        if keys.len() == ENTITIES_AT_ONCE {
            return Ok(Turn::Unfinished);
        }

        self.shard.state.wanted_families.lock().note_prepared(family, progress.generation);
        self.shard.state.agenda_changed.notify_waiters();

        let Some(omitted) = self.shard.unindexed(family, None, 1).await?.pop() else { return Ok(Turn::Done) };
        let (kind, id) = (omitted.kind(), omitted.id());
        tracing::warn!(kind, id, "an index omits this entity, so commands cannot query that index in its family");
        Ok(Turn::Failed)
    }

    /// A script's entity gets its rows with the event of its migration.
    async fn repair(&self, family: &FamilyRows, keys: &[EntityKey]) -> Result<(), store::Error> {
        if self.shard.registry().get(family.kind).is_none_or(|kind| kind.script().is_none()) {
            return self.shard.reindex(family, keys).await;
        }
        join_all(keys.iter().map(|key| self.migrate(key))).await;
        Ok(())
    }
}
