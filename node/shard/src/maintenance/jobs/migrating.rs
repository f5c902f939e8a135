//! Migrates all entities of a kind after a deployment. Each step commits a [`MigrationMark`], from which the next owner
//! continues.
//!
//! The executor migrates an entity at most once, so a step can be repeated.

use berth_node_storage::store::Purpose;
use berth_shared::key::EntityKey;
use futures_util::future::join_all;

use super::{Owner, left_behind};
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Room, Wait};
use crate::reads::grounds::Migrations;
use crate::state::agenda::MigrationMark;
use crate::state::kinds::Kinds;

/// Entities per step.
const ENTITIES_AT_ONCE: usize = 128;

pub(super) async fn run(owner: &Owner, kinds: &Kinds, found: &left_behind::Found) {
    let migrated = kinds.migrated().filter(|_| owner.internal.runs_kinds);
    let passes = migrated.map(|(kind, version)| async move {
        let mark = migrate_kind(owner, kind, version, kinds.last_change(kind).number).await;
        left_behind::run(owner, kind, mark, found.clone()).await;
    });
    let passes: Vec<_> = passes.collect();
    join_all(passes).await;
}

/// Migrates the entities whose states the rules of a read need, ahead of the passes. It never returns.
pub(super) async fn run_for_reads(owner: &Owner) {
    let migrations = &owner.shard.reads.migrations;
    // New code may succeed where the former has failed.
    *migrations.lock() = Migrations::default();
    loop {
        owner.shard.until_agenda(|_| !migrations.lock().wanted.is_empty()).await;
        let keys: Vec<EntityKey> = migrations.lock().wanted.iter().cloned().collect();
        let failed = migrate(owner, "", keys.clone()).await;

        let (now, mut migrations) = (owner.shard.seams().clock.now(), migrations.lock());
        for key in &keys {
            migrations.wanted.remove(key);
        }
        for key in failed {
            migrations.note_failure(key, now);
        }
    }
}

/// Returns the entities for which the kind's `migrate` fails. Waits for as long as anything else is in the way.
pub(super) async fn migrate(owner: &Owner, kind: &str, keys: Vec<EntityKey>) -> Vec<EntityKey> {
    let batch = Batch { owner: owner.clone(), pending: keys, failed: Vec::new() };
    owner.pass(Name::Migrating, kind, batch).finish().await.failed
}

/// Returns the mark of the finished pass.
async fn migrate_kind(owner: &Owner, kind: &str, state_version: u32, deployment: u64) -> MigrationMark {
    let mut mark = owner.shard.machine().agenda.migration(kind, state_version).under(deployment);
    if let Some(after) = mark.after.clone() {
        let job = Migrating { owner: owner.clone(), kind: kind.to_owned(), deployment, mark };
        mark = owner.pass(Name::Migrating, kind, job).at(after).finish().await.mark;
    }
    mark
}

struct Migrating {
    owner: Owner,
    kind: String,
    deployment: u64,
    mark: MigrationMark,
}

impl Job for Migrating {
    type Cursor = String;

    fn room(&self) -> Room {
        Room::Log(Purpose::Growth)
    }

    fn pace(&self) -> Pace {
        Pace::Brisk
    }

    async fn step(&mut self, after: String, _: &AgreedClock) -> Result<Next<String>, Wait> {
        let (owner, kind, mut mark) = (&self.owner, self.kind.as_str(), self.mark.clone());
        let (keys, more_after) = owner.shard.list_after(kind, after, ENTITIES_AT_ONCE).await?;
        let listed = keys.len() as u64;
        let failed = migrate(owner, kind, keys).await.len() as u64;

        mark.migrated += listed - failed;
        mark.failed += failed;
        mark.after = more_after;
        owner.commit(Name::Migrating, kind, vec![mark.row(kind)]).await;
        if mark.after.is_none() && mark.failed > 0 {
            let (shard, failed) = (owner.shard.id(), mark.failed);
            tracing::warn!(kind, %shard, failed, "some entities cannot be migrated until the kind is repaired");
        }

        self.mark = mark.under(self.deployment);
        Ok(self.mark.after.clone().into())
    }
}

/// Entities that are migrated together. A retry leaves out those that have a result.
struct Batch {
    owner: Owner,
    pending: Vec<EntityKey>,
    failed: Vec<EntityKey>,
}

impl Job for Batch {
    type Cursor = ();

    fn room(&self) -> Room {
        Room::Log(Purpose::Growth)
    }

    fn pace(&self) -> Pace {
        Pace::Awaited
    }

    async fn step(&mut self, (): (), _: &AgreedClock) -> Result<Next<()>, Wait> {
        let keys = std::mem::take(&mut self.pending);
        let migrations: Vec<_> = keys.iter().map(|key| self.owner.internal.migrate(key)).collect();
        let results = join_all(migrations).await;
        let has_advanced = results.iter().any(Option::is_some);

        for (key, is_migrated) in keys.into_iter().zip(results) {
            match is_migrated {
                Some(true) => {}
                Some(false) => self.failed.push(key),
                None => self.pending.push(key),
            }
        }
        match self.pending.is_empty() {
            true => Ok(Next::End),
            false if has_advanced => Ok(Next::At(())),
            false => Err(Wait::Commit),
        }
    }
}
