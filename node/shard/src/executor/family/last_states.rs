//! Loads the state that a deleted entity had before its tombstone, for an erasing command or for access rules. That may take a fold of
//! its whole history, so a task of its own does it. The executor waits only briefly, and a later attempt finds the result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use berth_node_entity::Registry;
use berth_node_entity::erased::{self, Kind};
use berth_node_entity::family::{ENTITIES_MAX, LastState};
use berth_node_entity::script::ScriptKind;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::Moment;
use berth_shared::seam::{BootInstant, Seams};

use crate::Shard;
use crate::executor::facts::Fact;
use crate::executor::loading::Loaded;
use crate::executor::migration_step::Step;
use crate::executor::scripts::migrating::replay;
use crate::executor::scripts::replay_turns::ReplayTurns;
use crate::executor::undecided::Undecided;
use crate::state::history::Past;

/// Limit on the loads of a shard that run or are kept.
const LOADS_MAX: usize = 2 * ENTITIES_MAX;
/// Limit on the time for which one batch waits for loads.
const WAIT_MAX: Duration = Duration::from_millis(50);
/// Limit on the time of one fold. The next one continues from the snapshots that it leaves.
const FOLD_TIME_MAX: Duration = Duration::from_secs(60);
/// Time for which a result is kept. It outlasts the pause of a timer that is put off.
const KEPT_TIME: Duration = Duration::from_secs(150);

const LOADING: &str = "the last state of a deleted entity is being read, and nothing was written; try again";
const UNMIGRATED: &str = "the command may erase a deleted entity, whose last state cannot be migrated, and nothing was written; \
                          ask an operator to repair the migrate of its kind, or to erase the entity for good";

pub(in crate::executor) struct LastStates {
    shard: Arc<Shard>,
    seams: Seams,
    /// Shared with the replays of migrations.
    turns: Arc<ReplayTurns>,
    loads: BTreeMap<EntityKey, Load>,
}

struct Load {
    /// The version of the tombstone, and the code of a script kind.
    basis: (Version, Option<u128>),
    result: watch::Receiver<Option<(Found, BootInstant)>>,
    /// When a command has last got the result. It is kept, because that command may have to wait for another entity.
    used: Option<BootInstant>,
}

#[derive(Clone)]
enum Found {
    State(LastState),
    Unmigrated,
    /// Another load may succeed.
    NotNow,
}

impl LastStates {
    pub(in crate::executor) fn new(shard: Arc<Shard>, seams: Seams, turns: Arc<ReplayTurns>) -> Self {
        Self { shard, seams, turns, loads: BTreeMap::new() }
    }

    /// Returns the fate of a command that has missed this last state.
    pub(in crate::executor) async fn fetch(
        &mut self,
        registry: &Registry,
        key: EntityKey,
        tombstone: Version,
        is_for_rules: bool,
        loaded: &mut Loaded,
    ) -> Undecided {
        let Some(kind) = registry.get(key.kind()).cloned() else {
            return Undecided::Lacks(Fact::LastState(key, tombstone, LastState::Lost));
        };

        let (now, basis) = (self.seams.clock.now(), (tombstone, kind.script().map(ScriptKind::code_id)));
        if self.loads.get(&key).is_none_or(|load| load.basis != basis) && self.make_room() {
            let mut result = self.spawn_load(key.clone(), kind, tombstone);
            self.loads.insert(key.clone(), Load { basis, result: result.clone(), used: None });
            let (spawner, until) = (self.seams.spawner, *loaded.waits_until.get_or_insert(now + WAIT_MAX));
            spawner.timeout(until.since(now), result.changed()).await;
        }

        let found = self.loads.get_mut(&key).filter(|load| load.basis == basis).and_then(|load| {
            let (found, _) = load.result.borrow().clone()?;
            load.used = Some(now);
            Some(found)
        });
        match found {
            Some(Found::State(last)) => return Undecided::Lacks(Fact::LastState(key, tombstone, last)),
            // The caller may be a stranger, who must not learn of a failed migration.
            Some(Found::Unmigrated) if is_for_rules => {
                return Undecided::Lacks(Fact::LastState(key, tombstone, LastState::Lost));
            }
            Some(Found::Unmigrated) => return Undecided::Unmigrated(UNMIGRATED),
            Some(Found::NotNow) => self.forget(&key),
            None => {}
        }
        Undecided::Delayed(LOADING)
    }

    pub(in crate::executor) fn forget(&mut self, key: &EntityKey) {
        self.loads.remove(key);
    }

    pub(in crate::executor) fn expire(&mut self) {
        let now = || self.seams.clock.now();
        self.loads.retain(|_, load| load.result.borrow().as_ref().is_none_or(|(_, ended)| now() < *ended + KEPT_TIME));
    }

    fn spawn_load(
        &self,
        key: EntityKey,
        kind: Arc<dyn Kind>,
        tombstone: Version,
    ) -> watch::Receiver<Option<(Found, BootInstant)>> {
        let (sender, result) = watch::channel(None);
        let (shard, seams, turns) = (self.shard.clone(), self.seams.clone(), self.turns.clone());
        self.seams.spawner.spawn(async move {
            let name = kind.name();
            let found = match load(&shard, &seams, &turns, key, kind, tombstone.saturating_sub(1)).await {
                Ok(last) => last.map_or(Found::NotNow, Found::State),
                Err(error) if error.is_passing() => Found::NotNow,
                // The error may quote the entity's data.
                Err(_) => {
                    tracing::warn!(
                        kind = name,
                        "the last state of a deleted entity cannot be migrated, so no command can erase it, and it cannot be undeleted"
                    );
                    Found::Unmigrated
                }
            };
            sender.send_replace(Some((found, seams.clock.now())));
        });
        result
    }

    /// Returns false if all loads still run, or wait for their commands.
    fn make_room(&mut self) -> bool {
        if self.loads.len() < LOADS_MAX {
            return true;
        }
        let oldest = self.loads.iter().filter_map(|(key, load)| Some((load.used?, key.clone()))).min();
        oldest.is_some_and(|(_, key)| self.loads.remove(&key).is_some())
    }
}

/// The state at `version`, migrated for the kind's present code. `None` if it cannot be read now.
pub(super) async fn load(
    shard: &Shard,
    seams: &Seams,
    turns: &ReplayTurns,
    key: EntityKey,
    kind: Arc<dyn Kind>,
    version: Version,
) -> Result<Option<LastState>, erased::Error> {
    let past = shard.past(&key, Moment::Version(version), seams.clock.now() + FOLD_TIME_MAX).await;
    let stored = match past.inspect_err(|error| tracing::error!(%error, "cannot read the store")) {
        Ok(Past::State { json, state_version: Some(stored), .. }) => kind.upcast_state(stored, &json).ok(),
        Ok(Past::State { json, .. }) => kind.state_from_json(&json).ok(),
        // The last events may still be in flight.
        Ok(Past::NotYet | Past::Late) | Err(_) if version > 0 => return Ok(None),
        _ => None,
    };
    let Some(stored) = stored else { return Ok(Some(LastState::Lost)) };
    let state = match kind.script().map_or(Step::Keep, |script| Step::of(script, &stored)) {
        // A removed kind keeps its outdated states.
        Step::Keep if kind.version_of(&stored) != kind.state_version() => return Ok(Some(LastState::Lost)),
        Step::Keep => Some(stored),
        Step::Convert => {
            let convert = move || kind.script().map(|script| script.migrate(&stored)).transpose();
            seams.spawner.blocking(convert).await?.map(|migration| migration.state)
        }
        Step::Replay => {
            let _turn = turns.begin(version).await;
            replay(shard, seams, turns, key, kind, version).await?
        }
    };
    Ok(state.map(LastState::Known))
}
