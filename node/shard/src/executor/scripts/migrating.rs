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
use berth_node_storage::record::{EventBody, Fingerprint, KeyOrigin, RequestKey, Scope};
use berth_shared::ids::{RequestId, Term, Version};
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Precondition;
use berth_shared::seam::{BootInstant, Clock, Seams};

use super::computing::Computed;
use super::migration_step::{SLICE_BYTES, SLICE_EVENTS, Step, replayable};
use super::replay_turns::ReplayTurns;
use crate::Shard;
use crate::executor::batching::{KIND_FAILED, Undecided};
use crate::executor::command::{Action, Ahead, Answer, Command};
use crate::executor::decide::View;
use crate::executor::facts::Fact;
use crate::executor::queued::Queued;
use crate::executor::speculation::BatchNumber;
use crate::executor::{Draft, Executor, Loaded};
use crate::reports::{MIGRATION, OpenReport};

/// Limit on the entities of a shard whose replay waits, runs or has just failed.
const REPLAYS_MAX: usize = 1024;
/// Time for which a replayed state waits for its decision.
const DECISION_TIME: Duration = Duration::from_secs(10);
/// Time for which an entity's commands fail after its replay has, before it is tried again.
const FAILURE_TIME: Duration = Duration::from_secs(10);
pub(in crate::executor) const REPLAYING: &str = "the entity's history is being folded with new code; try again";

/// The state that a replay has computed.
#[derive(Debug)]
pub struct Replayed {
    version: Version,
    code: u128,
    pub(in crate::executor) state: State,
    /// The executor starts no other replay of the entity while this exists.
    _claim: Arc<()>,
}

/// The replays of one shard.
pub(in crate::executor) struct Replays {
    /// The executor's own queue.
    queue: mpsc::WeakSender<Queued>,
    pub(in crate::executor) turns: Arc<ReplayTurns>,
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
    pub(in crate::executor) fn new(queue: mpsc::WeakSender<Queued>) -> Self {
        Self { queue, turns: Arc::default(), claims: BTreeMap::new(), failures: Arc::default() }
    }

    /// True if the entity's replay has just failed with the present code.
    pub(in crate::executor) fn has_failed(&self, key: &EntityKey, registry: &Registry, clock: &dyn Clock) -> bool {
        let code = registry.get(key.kind()).and_then(|kind| kind.script()).map(ScriptKind::code_id);
        let failures = self.failures.lock();
        failures.get(key).is_some_and(|failed| Some(failed.code) == code && clock.now() < failed.until)
    }

    /// Folds the entity's history, and queues `migration` again with the result.
    fn spawn(&self, shard: &Arc<Shard>, seams: &Seams, mut migration: Command, version: Version, claim: Arc<()>) {
        let (shard, spawner, seams) = (shard.clone(), seams.spawner, seams.clone());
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
    /// Migrates an entity of a script kind if it is outdated. The answer is `Executed` if it is not so afterwards, and a refusal with
    /// [`Code::Internal`] if the kind's `migrate` fails. After any other, it may be sent again.
    pub fn migration(key: EntityKey, kind: Arc<dyn Kind>, deadline: BootInstant, answer: Answer) -> Self {
        // Two migrations of an entity to one version are the same request.
        let seed = u64::from(kind.state_version());
        let id = xxhash_rust::xxh3::xxh3_128_with_seed(key.as_str().as_bytes(), seed);
        Self {
            key,
            kind,
            action: Action::Migrate(None),
            precondition: Precondition::None,
            principal: String::new(),
            client: None,
            request: RequestKey {
                scope: Scope(id.to_le_bytes()),
                fingerprint: Fingerprint([0; 16]),
                origin: KeyOrigin::Internal,
            },
            ahead: Ahead::default(),
            other_scope: None,
            other_fingerprint: None,
            request_id: RequestId(id),
            attempt: 1,
            wants_state: false,
            deadline,
            answer,
            internal: None,
            sequence: None,
        }
    }

    /// True if the entity's state is of an earlier version, and the command cannot do without a current one.
    pub(in crate::executor) fn needs_migration(&self, view: &View) -> bool {
        let needs_state = match self.action {
            Action::Erase | Action::PassTime(_) => false,
            Action::Delete => !self.is_forced() && !self.facts().is_unmigrated(&self.key),
            _ => true,
        };
        let is_outdated = |script: &ScriptKind| Step::of(script, &view.state) != Step::Keep;
        needs_state && view.exists() && self.kind.script().is_some_and(is_outdated)
    }

    /// The fate of the command if its migration has this one. A deletion goes on, unless a rule needs the state.
    fn without_migration(&self, fate: Undecided) -> Undecided {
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

    fn own_migration(&self) -> Self {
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

impl Executor {
    /// Records the migration that was computed for `command`. If it fails, so does the command.
    pub(in crate::executor) fn migrate_before(
        &mut self,
        (term, batch): (Term, BatchNumber),
        command: &Command,
        computed: Computed,
        loaded: &Loaded,
        draft: &mut Draft,
    ) -> Result<(), Undecided> {
        self.check_internal(command, loaded)?;
        let mut migration = command.own_migration();
        let decision =
            self.decision(&mut migration, Some(computed), loaded).map_err(|fate| command.without_migration(fate))?;
        self.record(term, batch, migration, decision, draft);
        Ok(())
    }

    /// Starts the replay that a command needs. A migration waits for it, and any other command is refused meanwhile. Returns a
    /// command that needs none.
    pub(in crate::executor) fn replay_before(
        &mut self,
        batch: BatchNumber,
        command: Command,
        loaded: &Loaded,
        draft: &mut Draft,
    ) -> Option<Command> {
        if command.kind.script().is_none_or(|script| script.definition().migrate != Migrate::Replay) {
            return Some(command);
        }
        let view = self.view(&command, loaded).and_then(Result::ok);
        let Some(view) = view.filter(|view| command.needs_replay(view)) else { return Some(command) };
        let undecided = match self.check_internal(&command, loaded).and_then(|()| self.claim_replay(&command)) {
            Ok(claim) if matches!(command.action, Action::Migrate(_)) => {
                self.replays.spawn(&self.shard, &self.seams, command, view.version, claim);
                return None;
            }
            Ok(claim) => {
                let migration = Command::separate_migration(
                    &self.shard,
                    command.key.clone(),
                    command.kind.clone(),
                    command.deadline,
                );
                self.replays.spawn(&self.shard, &self.seams, migration, view.version, claim);
                Undecided::Delayed(REPLAYING)
            }
            Err(undecided) => command.without_migration(undecided),
        };
        self.conclude(batch, command.into(), undecided, draft);
        None
    }

    fn claim_replay(&mut self, command: &Command) -> Result<Arc<()>, Undecided> {
        let (now, code) = (self.seams.clock.now(), command.kind.script().map(ScriptKind::code_id));
        let failure = {
            let mut failures = self.replays.failures.lock();
            failures.retain(|_, failed| now < failed.until);
            failures.get_mut(&command.key).filter(|failed| Some(failed.code) == code).map(|failed| failed.error.take())
        };
        match failure {
            Some(Some(error)) => return Err(self.failed(&command.own_migration(), error)),
            Some(None) => return Err(Undecided::Failed(Code::Internal, KIND_FAILED)),
            None => {}
        }
        let claims = &mut self.replays.claims;
        claims.retain(|_, claim| claim.strong_count() > 0);
        if claims.len() >= REPLAYS_MAX || claims.contains_key(&command.key) {
            return Err(Undecided::Delayed(REPLAYING));
        }
        let claim = Arc::new(());
        claims.insert(command.key.clone(), Arc::downgrade(&claim));
        Ok(claim)
    }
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
        let mut stored = page.map(|page| page.events).unwrap_or_default();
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
