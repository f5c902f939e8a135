//! Writes the highest deployment that the node knows to its shard, and does the work that a deployment causes: its `start` entities, parked messages that the new code may handle, and the
//! passes that migrate all entities of a kind. Each step of a pass commits a [mark](crate::state::agenda::MigrationMark), from which the next owner continues.
//!
//! The executor migrates an entity at most once, so a step can be repeated.

use std::time::Duration;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use futures_util::future::join_all;

use super::{OutboxRelay, PAUSE_MAX, PAUSE_MIN};
use crate::reads::grounds::Migrations;
use crate::state::kinds::Kinds;

/// Entities per step.
pub(super) const ENTITIES_AT_ONCE: usize = 128;
/// Each step is followed by a pause of its own duration, and at most this long.
pub(super) const STEP_PAUSE_MAX: Duration = Duration::from_millis(100);

impl OutboxRelay {
    pub(super) async fn adopt_deployments(&self) {
        let mut newest = self.shard.state.program.watch_newest();
        while newest.wait_for(|newest| *newest > self.shard.deployment_id()).await.map(drop).is_ok() {
            // Until this node has stored the version, it could be replaced by a program that cannot read the row.
            self.internal.version.exceeds(ClusterVersion(ClusterVersion::SCRIPTS.0 - 1)).await;
            let kinds = self.shard.state.program.newest();
            if !self.internal.deploy(kinds.stored.clone(), kinds.id).await {
                self.seams().spawner.sleep(PAUSE_MIN).await;
            }
        }
    }

    pub(super) async fn follow_deployments(&self, part: Part) {
        let mut is_first = true;
        loop {
            let kinds = self.shard.kinds();
            let retries = !std::mem::take(&mut is_first);
            let work = async {
                let retry = async { retries && self.retry_each().await };
                tokio::join!(
                    self.start_all(part),
                    self.migrate_all(&kinds),
                    self.renew_scripts(&kinds),
                    self.claim_all(),
                    self.migrate_wanted(),
                    self.index_wanted(),
                    retry
                );
            };
            tokio::select! {
                biased;
                () = self.until(|_| self.shard.deployment_id() != kinds.id) => {}
                () = work => {}
            }
        }
    }

    async fn migrate_all(&self, kinds: &Kinds) {
        let migrated = kinds.migrated().filter(|_| self.internal.runs_kinds);
        let passes: Vec<_> =
            migrated.map(|(kind, version)| self.migrate_kind(kind, version, kinds.id.number)).collect();
        join_all(passes).await;
    }

    /// Migrates the entities whose states the rules of a read need, ahead of the passes. It never returns.
    async fn migrate_wanted(&self) {
        let migrations = &self.shard.reads.migrations;
        // New code may succeed where the former has failed.
        *migrations.lock() = Migrations::default();
        loop {
            self.until(|_| !migrations.lock().wanted.is_empty()).await;
            let keys = migrations.lock().wanted.clone();
            let results = join_all(keys.iter().map(|key| self.migrate(key))).await;
            let (now, mut migrations) = (self.seams().clock.now(), migrations.lock());
            for (key, is_migrated) in keys.into_iter().zip(results) {
                migrations.wanted.remove(&key);
                if !is_migrated {
                    migrations.note_failure(key, now);
                }
            }
        }
    }

    async fn migrate_kind(&self, kind: &str, state_version: u32, deployment: u64) {
        let mut mark = self.shard.machine().agenda.migration(kind, state_version);
        loop {
            mark = mark.under(deployment);
            let Some(after) = mark.after.clone() else { return self.recount_failures(kind, mark).await };
            let began = self.seams().clock.now();
            let (keys, more_after) = match self.shard.list_after(kind, after, ENTITIES_AT_ONCE).await {
                Ok(listed) => listed,
                Err(error) => {
                    tracing::warn!(kind, shard = %self.shard.id(), %error, "cannot list entities to migrate them; it is tried again");
                    self.seams().spawner.sleep(PAUSE_MAX).await;
                    continue;
                }
            };
            let results = join_all(keys.iter().map(|key| self.migrate(key))).await;
            let migrated = results.iter().filter(|is_migrated| **is_migrated).count();
            mark.migrated += migrated as u64;
            mark.failed += (results.len() - migrated) as u64;
            mark.after = more_after;
            self.commit_rows(vec![mark.row(kind)]).await;
            if mark.after.is_none() && mark.failed > 0 {
                let (shard, failed) = (self.shard.id(), mark.failed);
                tracing::warn!(kind, %shard, failed, "some entities cannot be migrated until the kind is repaired");
            }
            let took = self.seams().clock.now().since(began);
            self.seams().spawner.sleep(took.min(STEP_PAUSE_MAX)).await;
        }
    }

    /// Returns false if the kind's `migrate` fails. Waits for as long as anything else is in the way.
    pub(super) async fn migrate(&self, key: &EntityKey) -> bool {
        let mut pause = PAUSE_MIN;
        loop {
            if !self.shard.lacks_room()
                && let Some(is_migrated) = self.internal.migrate(key).await
            {
                return is_migrated;
            }
            self.seams().spawner.sleep(pause).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}
