//! The executor's knowledge of which kinds form families, and its access to the relatives of a command's entity.
//!
//! A family with only Rust kinds is decided on the executor's task. If it has a script kind, all its commands are computed in
//! [jobs](crate::executor::scripts::computing), because any of them may run a script. A command in Rust moves to a job once it queries or asks for
//! much, and the family's commands behind it follow.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use berth_node_entity::Registry;
use berth_node_entity::erased::{self, Kind};
use berth_node_entity::family::{ENTITIES_MAX, Life};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::entity_permits::root_of;
use berth_shared::key::{EntityKey, root_kind};
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::protocol::query::ELEMENTS_MAX;

use super::kin::{Kin, Relative, Seen, Stop};
use super::queried::Overlay;
use super::scanning::Scanner;
use crate::Shard;
use crate::executor::batching::{KIND_FAILED, Undecided};
use crate::executor::command::Command;
use crate::executor::decide::{Verdict, View};
use crate::executor::expiry::NOT_DELETED;
use crate::executor::facts::Fact;
use crate::executor::loading::Missing;
use crate::executor::scripts::migrating::REPLAYING;
use crate::executor::speculation::Speculation;
use crate::executor::{Executor, Loaded};
use crate::reports::failure_of;
use crate::state::derived::wanted::FamilyRows;
use crate::state::kinds::stored;

pub(in crate::executor) const NOT_YET: &str = "kinds with a parent, and commands that erase their entity, work once all nodes and gateways run \
                                  release 0.3.0 or later and the cluster version has risen; nothing was written";
const UNREADABLE: &str = "the owner cannot read the history of a relative, and nothing was written; its log has the cause. Repair \
                          the kind, or erase that entity for good";

const UNMIGRATED: &str = "the migration of an ancestor or another relative has failed, and nothing was written; repair the migrate of \
                          its kind, which berth status names, and deploy again";

const SWEEPING: &str = "the entity is being erased, and its id can be used again once its children are gone; nothing was written, \
                        so try again";

const TOO_MANY_WAITING: &str = "too many of the entities that this would remove wait for the results of calls, and nothing was \
                                written; try again later, or have an admin send DELETE with force=true";

const BUILDING: &str =
    "the command queries its family, whose entities are being migrated or indexed, and nothing was written; try again";

const CROWDED: &str = "a query of the command meets too many descendants of a deleted entity, which are being removed, and nothing \
                       was written; try again";

/// Limit on the heavy families that a shard remembers. At the limit, it forgets all.
const HEAVY_MAX: usize = 4096;

/// The families of one registry.
#[derive(Default)]
pub(in crate::executor) struct Families {
    pub(in crate::executor) registry: Arc<Registry>,
    /// The kinds of the roots, each with whether its family has a script kind.
    roots: HashMap<&'static str, bool>,
    /// Those whose family has a named index.
    queried: HashSet<&'static str>,
    /// The roots of the families whose last decision in a job was heavy.
    heavy: HashSet<EntityKey>,
}

impl Families {
    /// Returns true if the registry is another one.
    pub(in crate::executor) fn follow(&mut self, registry: Arc<Registry>) -> bool {
        if Arc::ptr_eq(&self.registry, &registry) {
            return false;
        }
        self.roots.clear();
        self.queried.clear();
        for kind in registry.iter().filter(|kind| registry.is_in_family(kind.name())) {
            *self.roots.entry(root_kind(kind.name())).or_default() |= kind.script().is_some();
            if registry.indexes(kind.name()).is_some_and(|indexes| indexes.iter().any(|index| index.name.is_some())) {
                self.queried.insert(root_kind(kind.name()));
            }
        }
        self.registry = registry;
        true
    }

    pub(in crate::executor) fn is_empty(&self) -> bool {
        self.roots.is_empty()
    }

    pub(in crate::executor) fn has(&self, key: &EntityKey) -> bool {
        !self.is_empty() && self.roots.contains_key(key.root().0)
    }

    pub(in crate::executor) fn needs_job(&self, command: &Command) -> bool {
        command.kind.script().is_some()
            || (!self.is_empty() && self.roots.get(command.key.root().0) == Some(&true))
            || command.facts().needs_job()
    }

    pub(in crate::executor) fn may_query(&self, key: &EntityKey) -> bool {
        !self.queried.is_empty() && self.queried.contains(key.root().0)
    }

    pub(in crate::executor) fn is_heavy(&self, key: &EntityKey) -> bool {
        !self.heavy.is_empty() && self.heavy.contains(&root_of(key))
    }

    pub(in crate::executor) fn note_effort(&mut self, key: &EntityKey, is_heavy: bool) {
        if self.heavy.len() == HEAVY_MAX {
            self.heavy.clear();
        }
        if is_heavy {
            self.heavy.insert(root_of(key));
        } else if !self.heavy.is_empty() {
            self.heavy.remove(&root_of(key));
        }
    }
}

/// Explains why a query has no answer. `entity` is `None` for an end user, who may have no right to know its id.
pub(in crate::executor) fn unindexed_detail(entity: Option<&EntityKey>) -> String {
    let entity = entity.map_or("an entity that the owner's log names", EntityKey::as_str);
    format!(
        "the command queries an index that omits {entity}, and nothing was written. If that entity has an indexed value of the \
         wrong type, or an indexed array with over {ELEMENTS_MAX} distinct elements or too many bytes, correct that with a command \
         that does not query. If it cannot be migrated or read, repair its kind. Erasing the entity also helps, but destroys its data \
         for good"
    )
}

/// Gives a job the entities besides those of its commands. They may change meanwhile, so the executor checks those that were used.
pub(in crate::executor) struct Relatives {
    pub(in crate::executor) registry: Arc<Registry>,
    shard: Arc<Shard>,
    /// The entities of the turn's families that were ahead of the machine at its start.
    ahead: Arc<HashMap<EntityKey, View>>,
    /// By the roots of the job's families that may query.
    overlays: HashMap<EntityKey, Overlay>,
}

impl Relatives {
    /// For a turn whose commands have these entities.
    pub(in crate::executor) fn new(
        keys: &[&EntityKey],
        shard: &Arc<Shard>,
        families: &Families,
        speculation: &mut Speculation,
    ) -> Self {
        let roots: HashSet<_> = keys.iter().copied().filter(|key| families.has(key)).map(EntityKey::root).collect();
        let mut ahead = HashMap::new();
        if !roots.is_empty() && !planted::is(Bug::OmitReadRecord) {
            let related = speculation.views().filter(|(key, _)| roots.contains(&key.root()));
            ahead.extend(related.map(|(key, view)| (key.clone(), view.clone())));
        }

        let overlays = overlays_for(keys.iter().copied().filter(|key| families.may_query(key)), &ahead, speculation);
        Self { registry: families.registry.clone(), shard: shard.clone(), ahead: Arc::new(ahead), overlays }
    }

    /// Takes out the part for one job of the turn. No other job has a command of the same families.
    pub(in crate::executor) fn split_off(&mut self, commands: &[(Command, View)]) -> Self {
        let mut overlays = HashMap::new();
        if !self.overlays.is_empty() {
            let roots = commands.iter().map(|(command, _)| root_of(&command.key));
            overlays.extend(roots.filter_map(|root| self.overlays.remove_entry(&root)));
        }
        Self { registry: self.registry.clone(), shard: self.shard.clone(), ahead: self.ahead.clone(), overlays }
    }

    pub(in crate::executor) fn scanner(&self, key: &EntityKey) -> Option<Scanner<'_>> {
        let overlay = if self.overlays.is_empty() { None } else { self.overlays.get(&root_of(key)) };
        Some(Scanner::new(&self.shard, overlay?))
    }

    pub(in crate::executor) fn overlay(&mut self, key: &EntityKey) -> Option<&mut Overlay> {
        if self.overlays.is_empty() { None } else { self.overlays.get_mut(&root_of(key)) }
    }

    /// Blocks.
    pub(in crate::executor) fn has_descendants(&self, key: &EntityKey) -> Option<bool> {
        let found = stored::has_descendants(&self.shard.store, self.shard.id, &self.registry, key);
        found.inspect_err(|error| tracing::error!(%error, "cannot read the store")).ok()
    }

    /// Blocks.
    pub(in crate::executor) fn view(&self, key: &EntityKey, kind: &dyn Kind) -> Option<View> {
        if let Some(view) = self.ahead.get(key) {
            return Some(view.clone());
        }
        let resident = self.shard.glance(key)?;
        let tombstone =
            if resident.deleted { self.shard.life_after(key, resident.version).ok()? } else { Life::Deleted };
        Some(View::of(resident, kind, tombstone))
    }
}

/// Begins a job for the families of these entities, and returns their overlays by their roots.
fn overlays_for<'a>(
    keys: impl Iterator<Item = &'a EntityKey>,
    ahead: &'a HashMap<EntityKey, View>,
    speculation: &mut Speculation,
) -> HashMap<EntityKey, Overlay> {
    let mut families: HashMap<_, _> = keys.map(|key| (key.root(), (key, Vec::new()))).collect();
    if families.is_empty() {
        return HashMap::new();
    }
    for (key, view) in ahead {
        families.entry(key.root()).and_modify(|(_, in_flight)| in_flight.push((key, view)));
    }

    speculation.prune_queried();
    let queried = &mut speculation.queried;
    families.into_values().map(|(key, ahead)| (root_of(key), queried.begin_job(root_of(key), &ahead))).collect()
}

impl Executor {
    /// Adds the [witnesses](super::queried) of a decision that has queried. If they do not fit, it waits until they are applied.
    pub(in crate::executor) fn add_witnesses(
        &self,
        command: &Command,
        relatives: &mut Vec<Relative>,
    ) -> Result<(), Undecided> {
        for key in self.speculation.queried.witnesses(&command.key).iter().filter(|_| !planted::is(Bug::OmitWitness)) {
            let has_record = *key == command.key || relatives.iter().any(|relative| relative.seen.key == *key);
            let Some(view) = self.speculation.view(key).filter(|_| !has_record) else { continue };
            let kind = self.families.registry.get(key.kind()).filter(|_| 1 + relatives.len() < ENTITIES_MAX);
            let seen = Seen { key: key.clone(), kind: kind.ok_or(Undecided::Unsettled)?.clone(), view: view.clone() };
            relatives.push(Relative { seen, change: None, timers: None });
        }
        Ok(())
    }

    /// Decides a command of a family that has only Rust kinds.
    pub(in crate::executor) fn decide_with_kin(
        &self,
        view: &View,
        command: &Command,
        time_micros: u64,
        loaded: &Loaded,
    ) -> Result<Verdict, Stop> {
        let source = |key: &EntityKey, kind: &dyn Kind| self.view_of_relative(key, kind, loaded);
        let mut kin = Kin::new(&self.families.registry, &source, false);
        let decided = kin.decide(view, command, time_micros, None);
        kin.unless_expired(decided, command, self.present(time_micros))
    }

    /// Returns `None` if the entity is not in memory.
    pub(in crate::executor) fn view_of_relative(
        &self,
        key: &EntityKey,
        kind: &dyn Kind,
        loaded: &Loaded,
    ) -> Option<View> {
        if let Some(view) = self.speculation.view(key).filter(|_| !planted::is(Bug::OmitReadRecord)) {
            return Some(view.clone());
        }
        let mut view = self.applied_view(key, kind, loaded)?;
        // Rules read an ancestor's JSON for every command of its descendants.
        if view.json.is_none() && view.exists() && self.families.registry.has_children(key.kind()) {
            view.json = kind.state_json(&view.state).ok().inspect(|json| self.shard.keep_json(key, view.version, json));
        }
        Some(view)
    }

    /// Refuses a decision that a node of an earlier release could not apply or deliver.
    pub(in crate::executor) fn check_family_version(
        &self,
        command: &Command,
        verdict: &Verdict,
    ) -> Result<(), Undecided> {
        let is_new = !verdict.relatives.is_empty()
            || (verdict.deleted && command.is_run() && verdict.erases())
            || verdict.messages.iter().any(|message| message.kind.contains('.'));
        if is_new && !self.allows_families() { Err(Undecided::Failed(Code::NeedsUpdate, NOT_YET)) } else { Ok(()) }
    }

    pub(in crate::executor) fn allows_families(&self) -> bool {
        self.config.version.allows(ClusterVersion::FAMILIES)
    }

    /// The pass reports the failure under the relative's own name, so the command's kind is not blamed.
    fn unmigrated(&self, command: &Command, error: erased::Error) -> Undecided {
        if error.is_passing() { self.failed(command, error) } else { Undecided::Unmigrated(UNMIGRATED) }
    }

    /// Has a job build the family's rows of this kind before any others.
    fn want_rows(&self, family: FamilyRows) -> Undecided {
        self.shard.want_family(family);
        Undecided::Delayed(BUILDING)
    }

    /// The fate of a command that has no verdict.
    pub(in crate::executor) fn stopped(&mut self, command: &Command, stop: Stop) -> Undecided {
        match stop {
            Stop::Missing(key) => Undecided::Missing(Missing::Entity(key)),
            Stop::MissingLastState(key, tombstone) => Undecided::Missing(Missing::LastState(key, tombstone)),
            Stop::NeedsJob => Undecided::Lacks(Fact::NeedsJob),
            Stop::Building(kind) => self.want_rows(FamilyRows { root: root_of(&command.key), kind }),
            Stop::Unindexed(key) => {
                let kind = self.families.registry.get(key.kind()).map_or("", |kind| kind.name());
                let family = FamilyRows { root: root_of(&command.key), kind };
                let has_failed = self.shard.state.wanted_families.lock().has_failed(&family, self.seams.clock.now());
                if has_failed { Undecided::Unindexed(key) } else { self.want_rows(family) }
            }
            Stop::Expired(expired) if expired.iter().any(|it| command.facts().has_met_expired(it)) => {
                Undecided::Delayed(NOT_DELETED)
            }
            Stop::Expired(expired) => Undecided::Lacks(Fact::Expired(expired)),
            Stop::Crowded => Undecided::Delayed(CROWDED),
            Stop::Unreadable => Undecided::Failed(Code::Unavailable, UNREADABLE),
            Stop::GuardOutdated(key) if self.replays.has_failed(&key, &self.families.registry, &*self.seams.clock) => {
                Undecided::Lacks(Fact::Unmigrated(key))
            }
            Stop::Outdated(key) if self.replays.has_failed(&key, &self.families.registry, &*self.seams.clock) => {
                Undecided::Unmigrated(UNMIGRATED)
            }
            Stop::Outdated(key) | Stop::GuardOutdated(key) => {
                if let Some(kind) = self.families.registry.get(key.kind()).cloned() {
                    let migration = Command::separate_migration(&self.shard, key, kind, command.deadline);
                    self.queue.arrive([migration]);
                }
                Undecided::Delayed(REPLAYING)
            }
            Stop::Unmigrated(error) => self.unmigrated(command, error),
            Stop::Sweeping if command.internal.is_some() => Undecided::Delayed(SWEEPING),
            Stop::Sweeping => Undecided::Penalized(SWEEPING),
            Stop::TooManyWaiting => Undecided::Penalized(TOO_MANY_WAITING),
            Stop::Guarded => {
                let to = command.key.as_str();
                tracing::warn!(
                    to,
                    "a message is parked, because it would remove an entity that waits for a call and is not deletable"
                );
                Undecided::Failed(Code::Unavailable, "an entity that it would remove is not deletable")
            }
            Stop::Waits => self.ring_again(command),
            Stop::Failed(erased::Error::Invalid { detail, .. })
                if command.envelope().is_some_and(|envelope| envelope.hears_if_invalid) =>
            {
                Undecided::Invalid(detail)
            }
            // A script's message may quote hidden fields, which the log must not get.
            Stop::Failed(error) if command.kind.script().is_some() || matches!(error, erased::Error::Script { .. }) => {
                self.failed(command, error)
            }
            Stop::Failed(error) => {
                command.answer.note_failure(failure_of(&error));
                Undecided::Failed(Code::Internal, KIND_FAILED)
            }
        }
    }
}
