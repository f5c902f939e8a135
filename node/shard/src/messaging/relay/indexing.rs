//! Gives the families whose commands wait for a query their index rows, ahead of all others: it builds the rows, and migrates the
//! entities that are then marked as unreadable. Families take turns, so a large one does not hold up the small ones.

use std::collections::BTreeMap;

use berth_node_storage::store;
use berth_shared::key::EntityKey;
use futures_util::future::join_all;

use super::{OutboxRelay, PAUSE_MAX};
use crate::maintenance::derived::family::Build;
use crate::state::derived::wanted::{FamilyRows, Wanted};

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

impl OutboxRelay {
    /// Never returns.
    pub(super) async fn index_wanted(&self) {
        let (wanted, mut builds) = (&self.shard.state.wanted_families, BTreeMap::new());
        // New code may succeed where the former has failed.
        *wanted.lock() = Wanted::default();
        loop {
            self.until(|_| !wanted.lock().is_empty()).await;
            let families = wanted.lock().next(FAMILIES_AT_ONCE);
            let turns = families.into_iter().map(|family| {
                let mut build: Build = builds.remove(&family).unwrap_or_default();
                async move { (self.index_some(&family, &mut build).await, family, build) }
            });
            let mut has_paused = false;
            for (turn, family, build) in join_all(turns).await {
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
                    Turn::Unfinished => drop(builds.insert(family, build)),
                    Turn::Failed => wanted.note_failure(family, self.seams().clock.now()),
                    Turn::Done => {}
                }
            }
        }
    }

    async fn index_some(&self, family: &FamilyRows, build: &mut Build) -> Result<Turn, store::Error> {
        if !self.shard.build_family(family, build, ENTITIES_AT_ONCE).await? {
            return Ok(Turn::Unfinished);
        }
        let keys = self.shard.unindexed(family, ENTITIES_AT_ONCE).await?;
        if keys.is_empty() {
            return Ok(Turn::Done);
        }
        self.repair(family, &keys).await?;
        Ok(match self.shard.unindexed(family, 1).await?.first() {
            None => Turn::Done,
            Some(first) if keys.contains(first) => {
                let (kind, id) = (first.kind(), first.id());
                tracing::warn!(kind, id, "commands cannot query this entity's family, because it has no index rows");
                Turn::Failed
            }
            Some(_) => Turn::Unfinished,
        })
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
