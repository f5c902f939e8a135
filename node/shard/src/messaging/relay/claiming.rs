//! Claims the unique values of stored entities, whenever their kind has another declaration or state version. Each step
//! commits a [`ClaimMark`], from which the next owner continues. No entity gets an event or loses a value.
//!
//! A step ends only when its claims are answered. So a complete mark means that the values are protected, and nodes whose
//! code has no unique fields yet park only the claims of one step.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::uniqueness::UniqueFields;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use futures_util::future::{join_all, try_join_all};

use super::{COMMIT_PAUSE, OutboxRelay, PAUSE_MAX, PAUSE_MIN};
use crate::Shard;
use crate::state::agenda::ClaimMark;

/// Entities per step.
const ENTITIES_AT_ONCE: usize = 64;
/// Time after which an unanswered claim is repeated. It doubles each time. A claim gets no answer if its entity gives up
/// the value meanwhile, or if an operator drops the message.
const PATIENCE_FIRST: Duration = Duration::from_secs(10);
const PATIENCE_MAX: Duration = Duration::from_secs(600);
/// Interval at which the entities that a pass has left unclaimed are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

impl Shard {
    /// The progress of each kind that has unique fields.
    pub fn claim_marks(&self) -> Vec<(&'static str, ClaimMark)> {
        let registry = self.registry();
        let served = registry.iter().filter(|kind| kind.script().is_none_or(|script| !script.definition().is_removed));

        let mark_of = |kind: &'static str| {
            let declaration = registry.unique_fields(kind)?.declaration();
            let stored = self.machine().agenda.claim_mark(kind).filter(|mark| mark.declaration == declaration).cloned();
            let mut mark = stored.unwrap_or_else(|| ClaimMark::first(declaration));
            // Both halves of a split inherit all ids.
            mark.unclaimed.retain(|id| EntityKey::new(kind, id).is_ok_and(|key| !self.has_lost(&key)));
            Some((kind, mark))
        };
        served.filter_map(|kind| mark_of(kind.name())).collect()
    }

    /// The fields in which an entity of such a mark has the value of another one, as far as this owner has tried them.
    pub fn unclaimed_fields(&self, kind: &str, id: &str) -> Option<String> {
        Some(self.state.unclaimed_fields.lock().get(&EntityKey::new(kind, id).ok()?)?.join(" and "))
    }
}

/// The pass over one kind.
struct Pass<'a> {
    relay: &'a OutboxRelay,
    kind: &'static str,
    fields: Arc<UniqueFields>,
}

impl OutboxRelay {
    pub(super) async fn claim_all(&self) {
        if !self.internal.runs_kinds {
            return;
        }
        self.internal.version.exceeds(ClusterVersion(ClusterVersion::CLAIMS_OF_STORED_VALUES.0 - 1)).await;

        let (registry, mut passes) = (self.shard.registry(), Vec::new());
        for (kind, mark) in self.shard.claim_marks() {
            let fields = registry.unique_fields(kind).cloned();
            passes.extend(fields.map(|fields| Box::pin(Pass { relay: self, kind, fields }.run(mark))));
        }
        join_all(passes).await;
    }
}

impl Pass<'_> {
    /// Returns once all values are claimed.
    async fn run(self, mut mark: ClaimMark) {
        let (relay, seams) = (self.relay, self.relay.seams());
        // Applied before any progress, because until then the executor adds the first mark to its decisions.
        let is_outdated = relay.shard.machine().agenda.claim_mark(self.kind).is_some_and(|stored| *stored != mark);
        if is_outdated {
            relay.commit_rows(vec![mark.row(self.kind)]).await;
        }

        while mark.after.is_some() || mark.has_more || !mark.unclaimed.is_empty() {
            let began = seams.clock.now();
            let next = match mark.after.clone() {
                Some(after) => self.step(mark.clone(), after).await,
                None => self.retry(&mark).await,
            };
            let is_listed = |key: &EntityKey| key.kind() != self.kind || next.unclaimed.iter().any(|id| id == key.id());
            relay.shard.state.unclaimed_fields.lock().retain(|key, _| is_listed(key));
            if next != mark {
                mark = next;
                relay.commit_rows(vec![mark.row(self.kind)]).await;
            }

            let pause = seams.clock.now().since(began).clamp(PAUSE_MIN, PAUSE_MAX);
            seams.spawner.sleep(if mark.after.is_some() { pause } else { RETRY_INTERVAL }).await;
        }
    }

    async fn step(&self, mark: ClaimMark, after: String) -> ClaimMark {
        let (kind, shard) = (self.kind, &self.relay.shard);
        let (keys, more_after) = match shard.list_after(kind, after, ENTITIES_AT_ONCE).await {
            Ok(listed) => listed,
            Err(error) => {
                tracing::warn!(kind, shard = %shard.id(), %error, "cannot list entities to claim their values; it is tried again");
                shard.seams().spawner.sleep(PAUSE_MAX).await;
                return mark;
            }
        };

        let unclaimed = self.claim_each(&keys).await;
        for id in &unclaimed {
            tracing::warn!(
                kind,
                id,
                fields = shard.unclaimed_fields(kind, id),
                "this entity shares a unique value with another one, or cannot be read or migrated"
            );
        }
        mark.advanced(more_after, unclaimed)
    }

    async fn retry(&self, mark: &ClaimMark) -> ClaimMark {
        let keys: Vec<_> = mark.unclaimed.iter().filter_map(|id| EntityKey::new(self.kind, id).ok()).collect();
        mark.retried(self.claim_each(&keys).await)
    }

    /// Returns the ids of the entities that stay unclaimed, however long it takes to learn that.
    async fn claim_each(&self, keys: &[EntityKey]) -> Vec<String> {
        let results = join_all(keys.iter().map(|key| self.claim(key, PATIENCE_FIRST))).await;

        // Claims are repeated one at a time, because each may become another parked message.
        let mut unclaimed = Vec::new();
        for (key, mut result) in keys.iter().zip(results) {
            let mut patience = PATIENCE_FIRST;
            while result.is_none() {
                patience = (patience * 2).min(PATIENCE_MAX);
                result = self.claim(key, patience).await;
            }
            unclaimed.extend((result == Some(false)).then(|| key.id().to_owned()));
        }
        unclaimed
    }

    /// Returns whether the entity was granted all values that it holds, or `None` if it is to be tried again.
    async fn claim(&self, key: &EntityKey, patience: Duration) -> Option<bool> {
        let OutboxRelay { shard, internal, .. } = self.relay;
        let spawner = shard.seams().spawner;
        let may_be_outdated = shard.migrations().iter().any(|(kind, _)| kind == self.kind);
        if may_be_outdated && !self.relay.migrate(key).await {
            return Some(false);
        }

        let resident = match shard.load(vec![key.clone()]).await {
            Ok(mut loaded) => loaded.remove(key).filter(|resident| resident.version > 0 && !resident.deleted),
            Err(error) => {
                tracing::warn!(kind = self.kind, %error, "cannot read an entity to claim its values; it is tried again");
                spawner.sleep(PAUSE_MAX).await;
                return None;
            }
        };
        let Some(resident) = resident else { return Some(true) };
        let state = resident.state.as_ref();
        let Some(held) = state.and_then(|state| self.fields.held(key, state).ok()) else { return Some(false) };
        if held.is_empty() && self.fields.claims(key, state).is_ok_and(|all| all.is_empty()) {
            return Some(true);
        }
        drop(resident);

        // A value that is only wanted needs no protection yet, so its outcome is not awaited.
        let outcomes: Vec<_> =
            held.iter().map(|(_, value)| shard.executor.awaited_claims.outcome(key, *value)).collect();
        if shard.lacks_room() || !internal.claim(key).await {
            spawner.sleep(COMMIT_PAUSE).await;
            return None;
        }
        let grants = spawner.timeout(patience, try_join_all(outcomes)).await?.ok()?;
        let refused: Vec<_> =
            held.iter().zip(grants).filter(|(_, is_granted)| !is_granted).map(|((field, _), _)| *field).collect();
        if refused.is_empty() {
            return Some(true);
        }
        shard.state.unclaimed_fields.lock().insert(key.clone(), refused);
        Some(false)
    }
}
