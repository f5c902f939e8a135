//! Undoes deletions. Descendants return from the top down, and the named entity returns last. Until then they are orphans, so no
//! command sees half a family.
//!
//! The executor skips an entity that is back already. So no progress is stored, and a new owner begins again.

use std::time::Duration;

use berth_node_storage::record::AgendaChange;
use berth_node_storage::store;
use berth_shared::key::EntityKey;
use berth_shared::telemetry::AUDIT;
use futures_util::future::join_all;

use super::{CALLS_MAX, OutboxRelay};
use crate::executor::agenda::internal::DELAYED_TIMER_MICROS;
use crate::executor::family::revival::{Obstacle, Reviver};
use crate::messaging::undeleting::descendants::Standing;
use crate::state::agenda::{Rows, Undeletion, entity_of, read_due};

/// Pause before an undeletion is tried again.
const PAUSE: Duration = Duration::from_millis(250);
/// Pages are followed by a pause of their own duration, and at most this long.
const PAGE_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Rows per read of the due lane.
const DUE_PAGE_ROWS: usize = 512;

/// The result of one attempt at an undeletion.
enum Pass {
    /// The entity has returned, or the undeletion no longer counts.
    Ended,
    /// The entity cannot return, so its descendants must go again.
    Failed,
    Repeat,
}

impl OutboxRelay {
    pub(super) async fn undelete_all(&self) {
        loop {
            self.until(|agenda| !agenda.undeletions.is_empty()).await;
            let undeletions: Vec<_> = self.shard.machine().agenda.undeletions.values().cloned().collect();

            let mut has_ended_all = true;
            for undeletion in undeletions {
                let pass = Box::pin(self.pass(&undeletion)).await.unwrap_or_else(|error| {
                    tracing::warn!(shard = %self.shard.id(), %error, "cannot read a deleted family; it is tried again");
                    Pass::Repeat
                });
                let end = AgendaChange { key: undeletion.key(), row: None };
                has_ended_all &= match pass {
                    Pass::Ended => {
                        Box::pin(self.wake_descendants(&undeletion.entity)).await;
                        self.has_changed(vec![end]).await
                    }
                    Pass::Failed => self.has_changed(vec![end, undeletion.deletion().row()]).await,
                    Pass::Repeat => false,
                };
            }
            if !has_ended_all {
                self.seams().spawner.sleep(PAUSE).await;
            }
        }
    }

    async fn pass(&self, undeletion: &Undeletion) -> Result<Pass, store::Error> {
        let Undeletion { entity, version, principal, .. } = undeletion;
        let (reviver, mut after, mut is_complete) = (Reviver::new(&self.shard, undeletion), None, true);
        let is_being_swept = !self.shard.agenda_rows(vec![undeletion.deletion().row().key]).await?.is_empty();

        loop {
            if self.shard.last_event(entity).await?.is_none_or(|last| last.version != *version) {
                return Ok(Pass::Ended);
            }
            if is_being_swept || self.shard.lacks_room() {
                return Ok(Pass::Repeat);
            }

            let began = self.seams().clock.now();
            let (keys, next) = self.shard.descendants_after(entity, after).await?;
            let revivals: Vec<_> = keys.iter().map(|key| self.revive(&reviver, key, undeletion)).collect();
            is_complete &= !join_all(revivals).await.contains(&Err(Obstacle::Passing));

            after = next;
            if after.is_none() {
                break;
            }
            self.seams().spawner.sleep(self.seams().clock.now().since(began).min(PAGE_PAUSE_MAX)).await;
        }
        if !is_complete {
            return Ok(Pass::Repeat);
        }

        Ok(match self.revive(&reviver, entity, undeletion).await {
            Ok(()) => {
                // A removal may have come first.
                let is_back = self.shard.standing(entity, undeletion.since_micros).await? == Standing::Exists;
                tracing::info!(target: AUDIT, principal, entity = entity.as_str(), is_back, "undeletion ended");
                Pass::Ended
            }
            Err(Obstacle::Lasting(reason)) => {
                let (entity, reason) = (entity.as_str(), reason.text());
                tracing::warn!(entity, reason, "an entity cannot be undeleted, so its descendants are deleted again");
                Pass::Failed
            }
            Err(Obstacle::Passing) => Pass::Repeat,
        })
    }

    /// Runs the overdue timers of the descendants. Those that were tried before the entity returned have been put off, by up to two
    /// intervals. The executor leaves a timer alone that is not due yet.
    async fn wake_descendants(&self, entity: &EntityKey) {
        let has_descendants = self.shard.registry().descendant_kinds(entity).next().is_some();
        if !has_descendants || !self.internal.runs_kinds || self.shard.lacks_room() {
            return;
        }

        // All are listed first, so that a recurring timer rings only once.
        let until_micros = self.seams().clock.wall_micros() + 2 * DELAYED_TIMER_MICROS;
        let is_below = |key: &[u8]| entity_of(key).is_some_and(|owner| owner.ancestors().any(|it| it == *entity));
        let (mut lane, mut timers) = (Rows::due(), Vec::new());
        loop {
            let mut page = self.rows(lane.clone(), DUE_PAGE_ROWS).await;
            page.retain(|(key, _)| read_due(key).is_some_and(|at| at <= until_micros));
            let Some((last, _)) = page.last() else { break };
            lane.after = last.to_vec();
            timers.extend(page.into_iter().filter(|(key, row)| row.is_empty() && is_below(key)).map(|(key, _)| key));
        }

        // One that fails here still has its row.
        for some in timers.chunks(CALLS_MAX) {
            let calls: Vec<_> = some.iter().filter_map(|key| self.internal.wake(key)).collect();
            join_all(calls).await;
        }
    }

    async fn revive(&self, reviver: &Reviver<'_>, key: &EntityKey, undeletion: &Undeletion) -> Result<(), Obstacle> {
        match self.shard.standing(key, undeletion.since_micros).await.map_err(|_| Obstacle::Passing)? {
            Standing::Exists => Ok(()),
            Standing::Stays(reason) => Err(Obstacle::Lasting(reason)),
            Standing::Taken { tombstone, .. } => {
                self.internal.revive(key.clone(), reviver.load(key, tombstone).await?).await
            }
        }
    }
}
