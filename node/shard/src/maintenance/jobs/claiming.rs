//! Claims the unique values of stored entities, whenever their kind has another declaration or state version, and after a
//! recovery of any shard. Each step commits a [`ClaimMark`], from which the next owner continues. No entity gets an
//! event or loses a value.
//!
//! A step ends only when its claims are answered. So a complete mark means that the values are protected, and nodes whose
//! code has no unique fields yet park only the claims of one step.

use std::sync::Arc;
use std::time::Duration;

use berth_node_entity::uniqueness::UniqueFields;
use berth_node_storage::store::Purpose;
use berth_shared::backoff::Backoff;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::key::EntityKey;
use futures_util::future::{join_all, try_join_all};

use super::Owner;
use super::migrating::migrate;
use crate::Shard;
use crate::maintenance::driver::{AgreedClock, Job, Name, Next, Pace, Room, Wait};
use crate::state::agenda::ClaimMark;

/// Entities per step.
const ENTITIES_AT_ONCE: usize = 64;
/// Time after which an unanswered claim is repeated. It doubles each time. A claim gets no answer if its entity gives up
/// the value meanwhile, or if an operator drops the message.
const PATIENCE_FIRST: Duration = Duration::from_secs(10);
const PATIENCE_MAX: Duration = Duration::from_secs(600);
/// Interval at which the entities that a pass has left unclaimed are tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The progress of each kind that has unique fields.
pub fn claim_marks(shard: &Shard) -> Vec<(&'static str, ClaimMark)> {
    let registry = shard.registry();
    let served = registry.iter().filter(|kind| kind.script().is_none_or(|script| !script.definition().is_removed));

    let mark_of = |kind: &'static str| {
        let declaration = shard.claimed_declaration(&registry, kind)?;
        let stored = shard.machine().agenda.claim_mark(kind).filter(|mark| mark.declaration == declaration).cloned();
        let mut mark = stored.unwrap_or_else(|| ClaimMark::first(declaration));
        // Both halves of a split inherit all ids.
        mark.unclaimed.retain(|id| EntityKey::new(kind, id).is_ok_and(|key| !shard.has_lost(&key)));
        Some((kind, mark))
    };
    served.filter_map(|kind| mark_of(kind.name())).collect()
}

/// The fields in which an entity of such a mark has the value of another one, as far as this owner has tried them.
pub fn unclaimed_fields(shard: &Shard, kind: &str, id: &str) -> Option<String> {
    Some(shard.state.unclaimed_fields.lock().get(&EntityKey::new(kind, id).ok()?)?.join(" and "))
}

pub(super) async fn run(owner: &Owner) {
    if !owner.internal.runs_kinds {
        return;
    }

    // The declarations of times change with the cluster's version.
    let version = owner.shard.state.program.version();
    let earlier = version.get();
    if earlier < ClusterVersion::UNIQUE_INSTANTS {
        tokio::select! {
            biased;
            () = version.exceeds(earlier) => {}
            () = claim_kinds(owner) => version.exceeds(earlier).await,
        }
    }

    let mut recoveries = owner.shard.state.program.recoveries().subscribe();
    loop {
        tokio::select! {
            biased;
            _ = recoveries.changed() => {}
            () = claim_kinds(owner) => drop(recoveries.changed().await),
        }
    }
}

async fn claim_kinds(owner: &Owner) {
    let (registry, mut passes) = (owner.shard.registry(), Vec::new());
    for (kind, mark) in claim_marks(&owner.shard) {
        let fields = owner.shard.unique_fields(&registry, kind);
        passes.extend(fields.map(|fields| claim_kind(owner, Claiming { owner: owner.clone(), kind, fields, mark })));
    }
    join_all(passes).await;
}

/// Returns once all values are claimed.
async fn claim_kind(owner: &Owner, mut job: Claiming) {
    let kind = job.kind;
    // Applied before any progress, because until then the executor adds the first mark to its decisions.
    let is_outdated = owner.shard.machine().agenda.claim_mark(kind).is_some_and(|stored| *stored != job.mark);
    if is_outdated {
        owner.commit(Name::Claiming, kind, vec![job.mark.row(kind)]).await;
    }

    while job.mark.after.is_some() || job.mark.has_more || !job.mark.unclaimed.is_empty() {
        let after = job.mark.after.clone();
        job = owner.pass(Name::Claiming, kind, job).at(after).finish().await;
        owner.shard.seams().spawner.sleep(RETRY_INTERVAL).await;
    }
}

struct Claiming {
    owner: Owner,
    kind: &'static str,
    fields: Arc<UniqueFields>,
    mark: ClaimMark,
}

impl Job for Claiming {
    /// `None` stands for the entities that an earlier pass has left unclaimed.
    type Cursor = Option<String>;

    fn room(&self) -> Room {
        Room::Log(Purpose::Growth)
    }

    fn pace(&self) -> Pace {
        Pace::Gentle
    }

    async fn step(&mut self, after: Option<String>, _: &AgreedClock) -> Result<Next<Option<String>>, Wait> {
        let kind = self.kind;
        let next = match after {
            Some(after) => self.claim_page(after).await?,
            None => self.retry().await,
        };
        let is_listed = |key: &EntityKey| key.kind() != kind || next.unclaimed.iter().any(|id| id == key.id());
        self.owner.shard.state.unclaimed_fields.lock().retain(|key, _| is_listed(key));

        if next != self.mark {
            self.owner.commit(Name::Claiming, kind, vec![next.row(kind)]).await;
            self.mark = next;
        }
        Ok(self.mark.after.clone().map_or(Next::End, |after| Next::At(Some(after))))
    }
}

impl Claiming {
    async fn claim_page(&self, after: String) -> Result<ClaimMark, Wait> {
        let (kind, shard) = (self.kind, &self.owner.shard);
        let (keys, more_after) = shard.list_after(kind, after, ENTITIES_AT_ONCE).await?;

        let unclaimed = self.claim_each(keys).await;
        for id in &unclaimed {
            tracing::warn!(
                kind,
                id,
                fields = unclaimed_fields(shard, kind, id),
                "this entity shares a unique value with another one, or cannot be read or migrated"
            );
        }
        Ok(self.mark.clone().advanced(more_after, unclaimed))
    }

    async fn retry(&self) -> ClaimMark {
        let keys: Vec<_> = self.mark.unclaimed.iter().filter_map(|id| EntityKey::new(self.kind, id).ok()).collect();
        self.mark.retried(self.claim_each(keys).await)
    }

    /// Returns the ids of the entities that stay unclaimed, however long it takes to learn that.
    async fn claim_each(&self, keys: Vec<EntityKey>) -> Vec<String> {
        let mut claims = Vec::with_capacity(keys.len());
        for key in keys {
            let (owner, fields) = (self.owner.clone(), self.fields.clone());
            claims.push(Claim {
                owner,
                fields,
                key,
                patience: Backoff::new(PATIENCE_FIRST, PATIENCE_MAX),
                is_granted: false,
            });
        }
        let attempts: Vec<_> = claims.iter().map(Claim::attempt).collect();
        let results = join_all(attempts).await;

        // Claims are repeated one at a time, because each may become another parked message.
        let mut unclaimed = Vec::new();
        for (claim, result) in claims.into_iter().zip(results) {
            let id = claim.key.id().to_owned();
            let is_granted = match result {
                Ok(is_granted) => is_granted,
                Err(_) => self.owner.pass(Name::Claiming, self.kind, claim).finish().await.is_granted,
            };
            unclaimed.extend((!is_granted).then_some(id));
        }
        unclaimed
    }
}

/// The claim of one entity's values.
struct Claim {
    owner: Owner,
    fields: Arc<UniqueFields>,
    key: EntityKey,
    patience: Backoff,
    is_granted: bool,
}

impl Job for Claim {
    type Cursor = ();

    fn room(&self) -> Room {
        Room::Log(Purpose::Growth)
    }

    fn pace(&self) -> Pace {
        Pace::Awaited
    }

    async fn step(&mut self, (): (), _: &AgreedClock) -> Result<Next<()>, Wait> {
        self.patience.step();
        self.is_granted = self.attempt().await?;
        Ok(Next::End)
    }
}

impl Claim {
    /// Returns whether the entity was granted all values that it holds.
    async fn attempt(&self) -> Result<bool, Wait> {
        let (Owner { shard, internal, .. }, key) = (&self.owner, &self.key);
        let may_be_outdated = shard.migrations().iter().any(|(kind, _)| kind == key.kind());
        if may_be_outdated && !migrate(&self.owner, key.kind(), vec![key.clone()]).await.is_empty() {
            return Ok(false);
        }

        let resident = shard.load(vec![key.clone()]).await?.remove(key);
        let Some(resident) = resident.filter(|it| it.version > 0 && !it.deleted) else { return Ok(true) };
        let state = resident.state.as_ref();
        let Some(held) = state.and_then(|state| self.fields.held(key, state).ok()) else { return Ok(false) };
        if held.is_empty() && self.fields.claims(key, state).is_ok_and(|all| all.is_empty()) {
            return Ok(true);
        }
        drop(resident);

        // A value that is only wanted needs no protection yet, so its outcome is not awaited.
        let outcomes: Vec<_> = held.iter().map(|(_, value)| shard.awaited_claims.outcome(key, *value)).collect();
        if !internal.claim(key).await {
            return Err(Wait::Commit);
        }
        let grants = shard.seams().spawner.timeout(self.patience.pause(), try_join_all(outcomes)).await;
        let grants = grants.and_then(Result::ok).ok_or(Wait::Answers)?;

        let refused: Vec<_> =
            held.iter().zip(grants).filter(|(_, is_granted)| !is_granted).map(|((field, _), _)| *field).collect();
        if refused.is_empty() {
            return Ok(true);
        }
        shard.state.unclaimed_fields.lock().insert(key.clone(), refused);
        Ok(false)
    }
}
