//! Brings a script's entity to the state version of its kind, with an event of its own: before the entity's next command, or when
//! the background pass asks for it. A replay reads the whole history, so a task of its own computes that state.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::mpsc;

use berth_node_entity::Registry;
use berth_node_entity::access::Audience;
use berth_node_entity::erased::{self, Kind, State};
use berth_node_entity::script::{Attempt, Host, Migrate, Pace, ScriptKind};
use berth_node_storage::record::EventBody;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::seam::{BootInstant, Clock, Seams};

use crate::Shard;
use crate::executor::agenda::internal::check_internal;
use crate::executor::ahead::Replayed;
use crate::executor::basis::Basis;
use crate::executor::command::{Action, Answer, Command};
use crate::executor::facts::Fact;
use crate::executor::failures::script_failed;
use crate::executor::loading::Loaded;
use crate::executor::migration_step::{SLICE_BYTES, SLICE_EVENTS, replayable};
use crate::executor::queued::Queued;
use crate::executor::scripts::replay_turns::ReplayTurns;
use crate::executor::undecided::{KIND_FAILED, Undecided};
use crate::executor::verdict::View;
use crate::reports::{MIGRATION, OpenReport};

/// Limit on the entities of a shard whose replay waits, runs or has just failed.
const REPLAYS_MAX: usize = 1024;
/// Time for which a replayed state waits for its decision.
const DECISION_TIME: Duration = Duration::from_secs(10);
/// Time for which an entity's commands fail after its replay has, before it is tried again.
const FAILURE_TIME: Duration = Duration::from_secs(10);
pub(in crate::executor) const REPLAYING: &str = "the entity's history is being folded with new code; try again";

/// The replays of one shard.
pub(in crate::executor) struct Replays {
    /// The executor's own queue.
    queue: mpsc::WeakSender<Queued>,
    turns: Arc<ReplayTurns>,
    claims: BTreeMap<EntityKey, Weak<()>>,
    failures: Arc<parking_lot::Mutex<BTreeMap<EntityKey, Failed>>>,
}

struct Failed {
    code: u128,
    until: BootInstant,
    /// Taken when it is reported.
    error: Option<erased::Error>,
}

impl Replays {
    pub(in crate::executor) fn new(queue: mpsc::WeakSender<Queued>, turns: Arc<ReplayTurns>) -> Self {
        Self { queue, turns, claims: BTreeMap::new(), failures: Arc::default() }
    }

    /// True if the entity's replay has just failed with the present code.
    pub(in crate::executor) fn has_failed(&self, key: &EntityKey, registry: &Registry, clock: &dyn Clock) -> bool {
        let code = registry.get(key.kind()).and_then(|kind| kind.script()).map(ScriptKind::code_id);
        let failures = self.failures.lock();
        failures.get(key).is_some_and(|failed| Some(failed.code) == code && clock.now() < failed.until)
    }

    /// Starts the replay that a command needs. A migration waits for it. Any other command is returned with its fate.
    pub(in crate::executor) fn start(
        &mut self,
        command: Command,
        version: Version,
        basis: &Basis,
        loaded: &Loaded,
    ) -> Option<(Command, Undecided)> {
        let fate = match check_internal(basis, &command, loaded).and_then(|()| self.claim(basis, &command)) {
            Ok(claim) if command.is_migration() => {
                self.spawn(basis, command, version, claim);
                return None;
            }
            Ok(claim) => {
                let (key, kind) = (command.key.clone(), command.kind.clone());
                self.spawn(
                    basis,
                    Command::separate_migration(&basis.shard, key, kind, command.deadline),
                    version,
                    claim,
                );
                Undecided::Delayed(REPLAYING)
            }
            Err(undecided) => command.without_migration(undecided),
        };
        Some((command, fate))
    }

    fn claim(&mut self, basis: &Basis, command: &Command) -> Result<Arc<()>, Undecided> {
        let (now, code) = (basis.seams.clock.now(), command.kind.script().map(ScriptKind::code_id));
        let failure = {
            let mut failures = self.failures.lock();
            failures.retain(|_, failed| now < failed.until);
            failures.get_mut(&command.key).filter(|failed| Some(failed.code) == code).map(|failed| failed.error.take())
        };
        match failure {
            Some(Some(error)) => return Err(script_failed(basis, &command.own_migration(), error)),
            Some(None) => return Err(Undecided::Failed(Code::Internal, KIND_FAILED)),
            None => {}
        }

        let claims = &mut self.claims;
        claims.retain(|_, claim| claim.strong_count() > 0);
        if claims.len() >= REPLAYS_MAX || claims.contains_key(&command.key) {
            return Err(Undecided::Delayed(REPLAYING));
        }
        let claim = Arc::new(());
        claims.insert(command.key.clone(), Arc::downgrade(&claim));
        Ok(claim)
    }

    /// Folds the entity's history, and queues `migration` again with the result.
    fn spawn(&self, basis: &Basis, mut migration: Command, version: Version, claim: Arc<()>) {
        let (shard, spawner, seams) = (basis.shard.clone(), basis.seams.spawner, basis.seams.clone());
        let (queue, turns, failures) = (self.queue.clone(), self.turns.clone(), self.failures.clone());
        let code = migration.kind.script().map_or(0, ScriptKind::code_id);
        spawner.spawn(async move {
            let _turn = turns.begin(version).await;
            match replay(&shard, &seams, &turns, migration.key.clone(), migration.kind.clone(), version).await {
                Ok(Some(state)) => {
                    migration.action =
                        Action::Migrate(Some(Arc::new(Replayed { version, code, state, _claim: claim })));
                }
                Err(error) if !error.is_passing() => {
                    let mut failures = failures.lock();
                    if failures.len() >= REPLAYS_MAX {
                        failures.pop_first();
                    }
                    let until = seams.clock.now() + FAILURE_TIME;
                    failures.insert(migration.key.clone(), Failed { code, until, error: Some(error) });
                }
                _ => return migration.answer.refuse(Code::Unavailable, "the entity's history cannot be folded now"),
            }
            migration.deadline = seams.clock.now() + DECISION_TIME;
            if let Some(queue) = queue.upgrade() {
                // If the executor has ended, the caller learns that from the dropped answer.
                let _ = queue.send(migration.into()).await;
            }
        });
    }
}

impl Command {
    /// The fate of the command if its migration has this one. A deletion goes on, unless a rule needs the state.
    pub(in crate::executor) fn without_migration(&self, fate: Undecided) -> Undecided {
        let audience = self.client.as_ref().and_then(|client| client.audience.as_ref());
        let can_go_on = matches!(self.action, Action::Delete) && !audience.is_some_and(Audience::names_own_field);
        match fate {
            Undecided::Failed(Code::Internal, _) if can_go_on => Undecided::Lacks(Fact::Unmigrated(self.key.clone())),
            fate => fate,
        }
    }

    /// True if that migration is a replay, whose result the command does not bring.
    pub(in crate::executor) fn needs_replay(&self, view: &View) -> bool {
        let Some(script) = self.kind.script().filter(|script| script.definition().migrate == Migrate::Replay) else {
            return false;
        };
        let is_fresh = |replayed: &Replayed| replayed.version == view.version && replayed.code == script.code_id();
        self.needs_migration(view) && !matches!(&self.action, Action::Migrate(Some(replayed)) if is_fresh(replayed))
    }

    pub(in crate::executor) fn own_migration(&self) -> Self {
        Self::migration(self.key.clone(), self.kind.clone(), self.deadline, self.answer.stand_in())
    }

    /// A migration that outlasts the command which needs it, and thus has its own report.
    pub(in crate::executor) fn separate_migration(
        shard: &Arc<Shard>,
        key: EntityKey,
        kind: Arc<dyn Kind>,
        deadline: BootInstant,
    ) -> Self {
        let report = OpenReport::of_maintenance(shard, &key, &*kind, MIGRATION);
        Self::migration(key, kind, deadline, Answer::new(|_| {}).reported(report))
    }
}

/// The version up to which the command's entity must be replayed first; `None` if it needs no replay.
pub(in crate::executor) fn version_to_replay(basis: &Basis, command: &Command, loaded: &Loaded) -> Option<Version> {
    command.kind.script().filter(|script| script.definition().migrate == Migrate::Replay)?;
    let view = basis.view(command, loaded)?.ok()?;
    command.needs_replay(&view).then_some(view.version)
}

/// The state after all events up to `version`, by the kind's `evolve`. `None` if they cannot be read now.
pub(in crate::executor) async fn replay(
    shard: &Shard,
    seams: &Seams,
    turns: &ReplayTurns,
    key: EntityKey,
    kind: Arc<dyn Kind>,
    version: Version,
) -> Result<Option<State>, erased::Error> {
    let (mut state, mut folded) = (kind.initial(), 0);
    while folded < version {
        let _turn = turns.fold().await;
        let count = SLICE_EVENTS.min(usize::try_from(version - folded).unwrap_or(usize::MAX));
        let page = shard.events_within(&key, folded, count, SLICE_BYTES).await;
        let page = page.inspect_err(|error| tracing::error!(%error, "cannot read the store")).ok().flatten();
        let mut stored = page.map_or_default(|page| page.events);
        // A history that begins late has fewer events up to that version.
        stored.retain(|event| event.version <= version);
        let Some(last) = stored.last() else { return Ok(None) };
        folded = last.version;
        let events = replayable(&*kind, &stored)?;
        let (kind, key, time_micros) = (kind.clone(), key.clone(), seams.clock.wall_micros());
        state = seams.spawner.blocking(move || fold(&*kind, &key, &state, &events, time_micros)).await?;
    }
    // Here, a failure is remembered. After one in the decision, each command would start the replay again.
    let check = move || kind.script().map_or(Ok(()), |script| script.check_state(&state)).map(|()| Some(state));
    seams.spawner.blocking(check).await
}

/// Blocks. It counts as slow work, so it leaves a worker to commands.
fn fold(
    kind: &dyn Kind,
    key: &EntityKey,
    state: &State,
    events: &[EventBody],
    time_micros: u64,
) -> Result<State, erased::Error> {
    let script = kind.script().ok_or(erased::Error::Foreign(kind.name()))?;
    let (state, spent) = Host::measure(Pace::Slow, || script.replay(state, events));
    if let Some(host) = script.host() {
        let attempt = Attempt { code: script.code_id(), kind: key.kind(), id: key.id(), action: "replay" };
        host.charge(attempt, spent, time_micros);
    }
    state
}
