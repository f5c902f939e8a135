//! Undoes deletions. Descendants return from the top down, and the named entity returns last. Until then they are orphans, so no
//! command sees half a family.
//!
//! The executor skips an entity that is back already. So no progress is stored, and a new owner begins again.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_node_storage::record::AgendaChange;
use berth_node_storage::store::Purpose;
use berth_shared::key::EntityKey;
use berth_shared::telemetry::AUDIT;
use bytes::Bytes;
use futures_util::future::join_all;

use super::Owner;
use crate::executor::agenda::internal::DELAYED_TIMER_MICROS;
use crate::executor::family::revival::{Obstacle, Reviver};
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Pass, Room, Stepped, Wait};
use crate::maintenance::undeleting::descendants::{Standing, descendants_after, last_event, standing};
use crate::state::agenda::{Rows, Undeletion, entity_of, read_due};

/// Timers that are woken at once.
const TIMERS_AT_ONCE: usize = 64;
/// Rows per read of the due lane.
const DUE_PAGE_ROWS: usize = 512;

/// Never returns.
pub(super) async fn run(owner: &Owner) {
    // By the keys of their rows, and so bounded by those.
    let (shard, mut waiting) = (&owner.shard, BTreeMap::<Bytes, Pass<Undeleting>>::new());
    loop {
        let mut earlier = std::mem::take(&mut waiting);
        let undeletions: Vec<_> = shard.machine().agenda.undeletions.values().cloned().collect();
        for undeletion in undeletions {
            let key = undeletion.key();
            let mut pass = earlier.remove(&key).unwrap_or_else(|| Undeleting::pass(owner, undeletion));
            let mut stepped = Stepped::Advanced;
            while stepped == Stepped::Advanced {
                stepped = pass.step().await;
            }
            waiting.extend((stepped == Stepped::Waits).then_some((key, pass)));
        }
        drop(earlier);

        let pause = waiting.values().map(Pass::pause).min();
        match pause {
            Some(pause) => shard.seams().spawner.sleep(pause).await,
            None => shard.until_agenda(|agenda| !agenda.undeletions.is_empty()).await,
        }
    }
}

struct Undeleting {
    owner: Owner,
    undeletion: Undeletion,
}

/// How far one undeletion has come.
#[derive(Clone, Default)]
struct Progress {
    after: Option<EntityKey>,
    /// True if a descendant could not return yet.
    has_skipped: bool,
}

impl Job for Undeleting {
    type Cursor = Progress;

    const RETRY_PAUSE_MAX: Duration = Duration::from_millis(250);

    /// An undeletion that no longer counts can end without room for growth.
    fn room(&self) -> Room {
        Room::Log(Purpose::Removal)
    }

    fn pace(&self) -> Pace {
        Pace::Brisk
    }

    async fn step(&mut self, progress: Progress, _: &AgreedClock) -> Result<Next<Progress>, Wait> {
        let (shard, undeletion) = (&self.owner.shard, &self.undeletion);
        let Undeletion { entity, version, principal, .. } = undeletion;
        if last_event(shard, entity).await?.is_none_or(|last| last.version != *version) {
            return self.end().await;
        }
        if !shard.agenda_rows(vec![undeletion.deletion().row().key]).await?.is_empty() {
            return Err(Wait::Sweep);
        }
        if shard.lacks_room() {
            return Err(Wait::Room);
        }

        let reviver = Reviver::new(shard, undeletion);
        let (keys, after) = descendants_after(shard, entity, progress.after).await?;
        let revivals: Vec<_> = keys.iter().map(|key| self.revive(&reviver, key, undeletion)).collect();
        let has_skipped = join_all(revivals).await.contains(&Err(Obstacle::Passing)) || progress.has_skipped;
        if after.is_some() {
            return Ok(Next::At(Progress { after, has_skipped }));
        }
        if has_skipped {
            return Ok(Next::Again(Wait::Commit));
        }

        match self.revive(&reviver, entity, undeletion).await {
            Ok(()) => {
                // A removal may have come first.
                let is_back = standing(shard, entity, undeletion.since_micros).await? == Standing::Exists;
                tracing::info!(target: AUDIT, principal, entity = entity.as_str(), is_back, "undeletion ended");
                self.end().await
            }
            Err(Obstacle::Lasting(reason)) => {
                let (entity, reason) = (entity.as_str(), reason.text());
                tracing::warn!(entity, reason, "an entity cannot be undeleted, so its descendants are deleted again");
                let rows = vec![AgendaChange { key: undeletion.key(), row: None }, undeletion.deletion().row()];
                Ok(self.owner.change(rows).await.map_or_else(Next::Again, |()| Next::End))
            }
            Err(Obstacle::Passing) => Ok(Next::Again(Wait::Commit)),
        }
    }
}

impl Undeleting {
    fn pass(owner: &Owner, undeletion: Undeletion) -> Pass<Self> {
        let entity = undeletion.entity.clone();
        owner.pass(Name::Undeleting, entity.kind(), Self { owner: owner.clone(), undeletion })
    }

    /// The entity has returned, or the undeletion no longer counts.
    async fn end(&self) -> Result<Next<Progress>, Wait> {
        self.ring_overdue(&self.undeletion.entity).await;
        self.owner.change(vec![AgendaChange { key: self.undeletion.key(), row: None }]).await.map(|()| Next::End)
    }

    /// Runs the overdue timers of the entity and its descendants, so that the report knows which are deleted again.
    /// Those that were tried before the entity returned have been put off, by up to two intervals. The executor leaves
    /// a timer alone that is not due yet.
    async fn ring_overdue(&self, entity: &EntityKey) {
        if !self.owner.internal.runs_kinds || self.owner.shard.lacks_room() {
            return;
        }

        // All are listed first, so that a recurring timer rings only once.
        let until_micros = self.owner.shard.seams().clock.wall_micros() + 2 * DELAYED_TIMER_MICROS;
        let has_returned = |key: &[u8]| entity_of(key).is_some_and(|owner| owner.lineage().any(|it| it == *entity));
        let (mut lane, mut timers) = (Rows::due(), Vec::new());
        loop {
            let mut page = self.owner.shard.agenda_page(lane.clone(), DUE_PAGE_ROWS).await;
            page.retain(|(key, _)| read_due(key).is_some_and(|at| at <= until_micros));
            let Some((last, _)) = page.last() else { break };
            lane.after = last.to_vec();
            timers
                .extend(page.into_iter().filter(|(key, row)| row.is_empty() && has_returned(key)).map(|(key, _)| key));
        }

        // One that fails here still has its row.
        for some in timers.chunks(TIMERS_AT_ONCE) {
            let calls: Vec<_> = some.iter().filter_map(|key| self.owner.internal.wake(key)).collect();
            join_all(calls).await;
        }
    }

    async fn revive(&self, reviver: &Reviver<'_>, key: &EntityKey, undeletion: &Undeletion) -> Result<(), Obstacle> {
        match standing(&self.owner.shard, key, undeletion.since_micros).await.map_err(|_| Obstacle::Passing)? {
            Standing::Exists => Ok(()),
            Standing::Stays(reason) => Err(Obstacle::Lasting(reason)),
            Standing::Taken { tombstone, .. } => {
                self.owner.internal.revive(key.clone(), reviver.load(key, tombstone).await?).await
            }
        }
    }
}
