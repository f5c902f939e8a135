//! Asks the guards of all descendants of an entity before its removal. There may be millions, so a task of its own does it, while the
//! family goes on working. The executor waits only briefly, and a later attempt finds the result. Nothing is stored.
//!
//! A *survey* walks through the descendants in passes, and each pass ends with the first page on which a guard does not agree. Such
//! entities are *suspects*, and so are all that change meanwhile. The next pass asks them again before it walks on. The removal's own
//! decision asks the suspects that are left at the end, and rests on them like on any relative that it has read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;

use berth_node_entity::Registry;
use berth_node_entity::family::ENTITIES_MAX;
use berth_node_storage::store::{self, Span};
use berth_shared::ids::Term;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::running;
use berth_shared::seam::BootInstant;

use crate::Shard;
use crate::executor::facts::Fact;
use crate::executor::loading::Loaded;
use crate::executor::migration_step::Step;
use crate::executor::speculation::Speculation;
use crate::executor::undecided::Undecided;
use crate::state::entities::Resident;
use crate::state::kinds::penalties::note_reading;

/// Limit on the surveys of a shard. The one that was used longest ago gives way.
const SURVEYS_MAX: usize = 2 * ENTITIES_MAX;
/// Limit on the changed entities of one survey. Beyond it, the survey begins again.
const CHANGED_MAX: usize = 65_536;
/// Descendants whose states a pass holds at a time.
const PAGE_ENTITIES: usize = 32;
/// Limit on the time for which one batch waits for surveys.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// Time for which a survey is kept after its last use.
const KEPT_TIME: Duration = Duration::from_mins(10);

pub(super) const ASKING: &str =
    "the descendants of an entity are being asked whether they are deletable, and nothing was written; try again";

#[derive(Default)]
pub(in crate::executor) struct Surveys {
    /// They hold only for this term, because they must see every change, and only for this code.
    term: Option<Term>,
    registry: Arc<Registry>,
    by_entity: BTreeMap<EntityKey, Survey>,
}

/// Invariant: unless a pass runs, each descendant before `rest` is among the suspects, or its guard agrees in its newest state.
struct Survey {
    /// Those that have objected in the last pass, or could not answer.
    objectors: Vec<EntityKey>,
    /// Those that were in flight when the last pass began, or have changed since.
    changed: BTreeSet<EntityKey>,
    rest: Rest,
    pass: Option<oneshot::Receiver<Result<Found, store::Error>>>,
    used: BootInstant,
}

/// The descendants that a survey has not reached.
#[derive(Clone)]
struct Rest {
    /// The present one comes last.
    kinds: Vec<&'static str>,
    /// The id after which the present kind continues.
    after: String,
}

struct Found {
    objectors: Vec<EntityKey>,
    rest: Rest,
}

struct Pass {
    shard: Arc<Shard>,
    registry: Arc<Registry>,
    entity: EntityKey,
}

/// The kinds of the entity's descendants that have a guard.
pub(in crate::executor) fn guarded_kinds<'a>(
    registry: &'a Registry,
    key: &'a EntityKey,
) -> impl Iterator<Item = &'static str> {
    let guarded = registry.descendant_kinds(key).filter(|kind| kind.has_guard());
    guarded.filter(|_| !planted::is(Bug::DescendantsNotAsked)).map(|kind| kind.name())
}

pub(in crate::executor) fn is_below(key: &EntityKey, top: &EntityKey) -> bool {
    key.ancestor(top.kind()).is_some_and(|ancestor| ancestor == *top)
}

impl Surveys {
    /// Drops the surveys that no longer hold, or that nobody uses.
    pub(in crate::executor) fn follow(&mut self, term: Term, registry: &Arc<Registry>, now: BootInstant) {
        if self.term != Some(term) || !Arc::ptr_eq(&self.registry, registry) {
            *self = Self { term: Some(term), registry: registry.clone(), by_entity: BTreeMap::new() };
        }
        self.by_entity.retain(|_, survey| now < survey.used + KEPT_TIME && survey.changed.len() <= CHANGED_MAX);
    }

    /// Notes a decided change of any entity.
    pub(in crate::executor) fn note_change(&mut self, key: &EntityKey, is_removal: bool) {
        if self.by_entity.is_empty() {
            return;
        }
        if is_removal {
            self.by_entity.remove(key);
        }

        for ancestor in key.ancestors() {
            if let Some(survey) = self.by_entity.get_mut(&ancestor)
                && self.registry.get(key.kind()).is_some_and(|kind| kind.has_guard())
            {
                survey.changed.insert(key.clone());
            }
        }
    }

    /// The first suspects below the entity, beginning with those that have objected.
    pub(in crate::executor) fn suspects(&self, entity: &EntityKey) -> Vec<EntityKey> {
        self.by_entity.get(entity).map_or_default(|survey| survey.suspects().take(ENTITIES_MAX).cloned().collect())
    }

    /// The entities that have a survey.
    pub(in crate::executor) fn entities(&self) -> impl Iterator<Item = &EntityKey> {
        self.by_entity.keys()
    }

    /// A descendant that has objected to the entity's removal in the last pass.
    pub(in crate::executor) fn objector(&self, entity: &EntityKey) -> Option<&EntityKey> {
        self.by_entity.get(entity)?.objectors.first()
    }

    /// True if the entity's survey has reached its end, and a decision has asked all suspects.
    pub(super) fn is_settled(&self, entity: &EntityKey, is_asked: impl Fn(&EntityKey) -> bool) -> bool {
        let survey = self.by_entity.get(entity);
        survey.is_some_and(|it| it.pass.is_none() && it.rest.kinds.is_empty() && it.suspects().all(is_asked))
    }

    /// Starts a pass for each of these entities, unless one runs already.
    pub(in crate::executor) fn start(&mut self, entities: &[EntityKey], shard: &Arc<Shard>, speculation: &Speculation) {
        let now = shard.seams.clock.now();
        for entity in entities {
            let guarded: Vec<_> = guarded_kinds(&self.registry, entity).collect();
            let mut survey = self.by_entity.remove(entity).unwrap_or_else(|| Survey::new(guarded.clone(), now));
            survey.used = now;

            if survey.pass.is_none() {
                let pass = Pass { shard: shard.clone(), registry: self.registry.clone(), entity: entity.clone() };
                survey.pass = Some(pass.spawn(survey.suspects().cloned().collect(), survey.rest.clone()));

                let in_flight = speculation.views().map(|(key, _)| key);
                survey.changed =
                    in_flight.filter(|key| guarded.contains(&key.kind()) && is_below(key, entity)).cloned().collect();
            }

            if self.by_entity.len() >= SURVEYS_MAX
                && let Some((_, oldest)) = self.by_entity.iter().map(|(key, it)| (it.used, key.clone())).min()
            {
                self.by_entity.remove(&oldest);
            }
            self.by_entity.insert(entity.clone(), survey);
        }
    }

    /// Waits briefly for the passes of these entities, and returns the fate of the command that needs them.
    pub(in crate::executor) async fn finish(
        &mut self,
        entities: &[EntityKey],
        shard: &Shard,
        loaded: &mut Loaded,
    ) -> Undecided {
        let clock = &shard.seams.clock;
        let until = *loaded.waits_until.get_or_insert(clock.now() + WAIT_MAX);

        for entity in entities {
            let Some(survey) = self.by_entity.get_mut(entity) else { continue };
            let Some(pass) = &mut survey.pass else { continue };
            match shard.seams.spawner.timeout(until.since(clock.now()), pass).await {
                Some(Ok(Ok(Found { objectors, rest }))) => {
                    survey.objectors = objectors;
                    survey.rest = rest;
                    survey.pass = None;
                }
                Some(failed) => {
                    if let Ok(Err(error)) = failed {
                        tracing::error!(shard = %shard.id(), %error, "cannot read the store");
                    }
                    self.by_entity.remove(entity);
                    return Undecided::Delayed(ASKING);
                }
                None => return Undecided::Delayed(ASKING),
            }
        }
        Undecided::Lacks(Fact::Surveyed)
    }
}

impl Survey {
    fn new(kinds: Vec<&'static str>, now: BootInstant) -> Self {
        let rest = Rest { kinds, after: String::new() };
        Self { objectors: Vec::new(), changed: BTreeSet::new(), rest, pass: None, used: now }
    }

    fn suspects(&self) -> impl Iterator<Item = &EntityKey> {
        self.objectors.iter().chain(&self.changed)
    }
}

impl Pass {
    /// The pass ends early if its result is no longer wanted.
    fn spawn(self, suspects: BTreeSet<EntityKey>, rest: Rest) -> oneshot::Receiver<Result<Found, store::Error>> {
        let (mut sender, receiver) = oneshot::channel();
        let spawner = self.shard.seams.spawner;
        spawner.spawn(async move {
            let found = tokio::select! {
                biased;
                () = sender.closed() => return,
                found = self.run(Vec::from_iter(suspects), rest) => found,
            };
            drop(sender.send(found));
        });
        receiver
    }

    async fn run(&self, suspects: Vec<EntityKey>, mut rest: Rest) -> Result<Found, store::Error> {
        let mut objectors = Vec::new();
        for keys in suspects.chunks(PAGE_ENTITIES) {
            objectors.extend(self.objectors_among(keys.to_vec()).await?);
        }

        let known = objectors.len();
        while let Some(&kind) = rest.kinds.last().filter(|_| objectors.len() == known) {
            let span = Span { kind: kind.to_owned(), prefix: format!("{}/", self.entity.id()) };
            let after = std::mem::take(&mut rest.after);
            let pages = self.shard.read_store(move |store, id| store.list(&span, &[(id, after)], PAGE_ENTITIES)).await;
            let page = pages?.pop().unwrap_or_default();

            let keys = page.entities.iter().filter_map(|(id, _)| EntityKey::new(kind, id).ok()).collect();
            objectors.extend(self.objectors_among(keys).await?);
            match page.more_after {
                Some(after) => rest.after = after,
                None => _ = rest.kinds.pop(),
            }
        }
        Ok(Found { objectors, rest })
    }

    async fn objectors_among(&self, mut keys: Vec<EntityKey>) -> Result<Vec<EntityKey>, store::Error> {
        let residents = self.shard.load(keys.clone()).await?;
        let registry = self.registry.clone();
        let ask = move || {
            keys.retain(|key| residents.get(key).is_none_or(|resident| !agrees(&registry, key, resident)));
            keys
        };
        Ok(self.shard.seams.spawner.blocking(ask).await)
    }
}

/// False in any doubt, which the removal's decision then settles. Blocks for a script.
fn agrees(registry: &Registry, key: &EntityKey, resident: &Resident) -> bool {
    let Some(kind) = registry.get(key.kind()) else { return false };
    match (&resident.state, kind.script()) {
        _ if resident.version == 0 || resident.deleted => true,
        (None, script) => script.is_none(),
        (Some(state), Some(script)) if Step::of(script, state) == Step::Replay => false,
        (Some(state), _) => {
            let _note = note_reading(key);
            matches!(running::within(key, || kind.deletable(state)), Ok(true))
        }
    }
}
