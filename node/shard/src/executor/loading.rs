//! Reads from the store what a round of decisions needs, so that deciding itself never waits.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_node_entity::erased::Kind;
use berth_node_entity::family::Life;
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::idempotency_key::TARGETS_KIND;
use berth_shared::seam::BootInstant;
use bytes::Bytes;
use futures_util::future::try_join4;
use hashbrown::HashMap;

use super::Executor;
use crate::Shard;
use crate::executor::command::{Action, Command};
use crate::executor::decide::View;
use crate::executor::queued::Queued;
use crate::state::agenda::{CallKey, Erasure, Rows, is_backlogged};
use crate::state::allowance::{Allowance, LOADED_BYTES_MAX};
use crate::state::entities::Resident;
use crate::state::window::RowId;
use berth_node_storage::record::{KeyOrigin, Scope};
use berth_node_storage::store::keys::KeyRow;
use berth_node_storage::store::{self, OutcomeRow};

const UNREADABLE: &str = "the owner cannot read the entity's history, and nothing was written; its log has the \
                          cause. Finish a rolling update, if one is under way. Otherwise repair the kind, or erase the entity \
                          for good";

impl Executor {
    /// Returns the entity on which the next decision must be based; `None` if it is not in memory.
    pub(super) fn view(&self, command: &Command, loaded: &Loaded) -> Option<Result<View, &'static str>> {
        let key = &command.key;
        if let Some(view) = self.speculation.view(key).filter(|_| !planted::is(Bug::DropBaseVersionCheck)) {
            return Some(Ok(view.clone()));
        }
        let view = self.applied_view(key, &*command.kind, loaded)?;
        // An erasure needs no state, except for the generation of a replicated one.
        let needs_none = || matches!(command.action, Action::Erase) && !command.kind.is_replicated();
        Some(if view.is_readable || needs_none() { Ok(view) } else { Err(UNREADABLE) })
    }

    /// Returns `None` if the entity is not in memory, or it is not known whether its tombstone is an erasure.
    pub(super) fn applied_view(&self, key: &EntityKey, kind: &dyn Kind, loaded: &Loaded) -> Option<View> {
        let resident = self.shard.resident(key).or_else(|| loaded.entities.get(key).cloned())?;
        let retires = || self.families.has(key) || kind.access().is_some_and(|access| access.retires_ids());
        let tombstone = match resident.deleted && retires() && self.allows_families() {
            true => loaded.lives.get(key).filter(|(version, _)| *version == resident.version)?.1,
            false => Life::Deleted,
        };
        Some(View::of(resident, kind, tombstone))
    }

    /// The value of `@updated` that a migration passes on. `None` for any other command, and if the entity's last event is
    /// still in flight, so that its time is the present anyway.
    pub(super) fn kept_time(&self, view: &View, command: &Command, loaded: &Loaded) -> Option<u64> {
        if !command.is_migration() || !self.config.version.allows(ClusterVersion::MIGRATIONS_KEEP_TIMES) {
            return None;
        }
        let resident = self.shard.resident(&command.key).or_else(|| loaded.entities.get(&command.key).cloned())?;
        (resident.version == view.version && resident.updated_micros > 0).then_some(resident.updated_micros)
    }

    /// Puts a command back at the head of the queue, so that none overtakes it while its data is loaded.
    pub(super) fn load_first(&mut self, queued: Queued, missing: Missing) {
        self.queue.resume(queued);
        self.missing = Some(missing);
    }

    /// Reads from the store what the next `count` commands need and memory does not have.
    pub(super) async fn load(&mut self, count: usize) -> Result<Loaded, store::Error> {
        self.load_origin(count).await?;
        let mut keys: Vec<EntityKey> = Vec::new();
        let mut rows: Vec<RowId> = Vec::new();
        let mut senders: Vec<Bytes> = Vec::new();
        let lookup = {
            let machine = self.shard.machine();
            let commands = self.queue.upcoming(count).filter_map(Queued::command);
            let commands = commands.filter(|command| !machine.has_lost(&command.key));
            for command in commands.clone() {
                rows.extend(command.scopes().find_map(|scope| machine.window.get(&scope)));
                senders.extend(command.sequence.as_ref().map(|sequence| sequence.key.clone()));
                let is_missing =
                    |key: &EntityKey| self.speculation.view(key).is_none() && machine.entities.peek(key).is_none();
                if is_missing(&command.key) {
                    keys.push(command.key.clone());
                }
                if self.families.has(&command.key) {
                    let computed =
                        command.ahead.prepared.iter().flat_map(|prepared| &prepared.seen).map(|seen| seen.key.clone());
                    keys.extend(command.key.ancestors().chain(computed).filter(is_missing));
                }
            }
            let keyed = commands.filter(|command| command.request.origin != KeyOrigin::Internal);
            let scopes = keyed.flat_map(|command| command.scopes().map(|scope| (&command.key, scope)));
            machine.window.segments.lookup(scopes, machine.head().shard_time_micros)
        };
        let settled = self.queue.upcoming(count).filter_map(|queued| queued.internal()?.settles().cloned());
        // The keys of calls and backlogs are in memory.
        let settled: Vec<Bytes> = settled.filter(|key| CallKey::read(key).is_none() && !is_backlogged(key)).collect();
        let erases = self.queue.upcoming(count).filter_map(Queued::command).any(Command::may_erase);
        let has_due = erases && !self.shard.agenda(Rows::due(), 1).await?.is_empty();
        if keys.is_empty() && rows.is_empty() && lookup.names.is_empty() && settled.is_empty() && senders.is_empty() {
            let erased = self.load_erasures(count).await?;
            return Ok(Loaded { has_due, erased, ..Loaded::default() });
        }
        keys.sort_unstable();
        keys.dedup();
        let shard = &self.shard;
        let (outcomes, sequences) = (shard.outcomes(rows.clone()), shard.sequence_rows(senders));
        // A decision misses the entities that do not fit, which are then loaded one by one.
        let allowance = Allowance::for_entities(keys.len());
        let (entities, on_disk, outcomes, sequences) =
            try_join4(shard.load_within(keys, allowance), shard.keys(lookup), outcomes, sequences).await?;
        let agenda = if settled.is_empty() { HashMap::new() } else { self.shard.agenda_rows(settled).await? };
        let erased = self.load_erasures(count).await?;
        Ok(Loaded { entities, on_disk, rows, outcomes, agenda, has_due, erased, sequences, ..Loaded::default() })
    }

    async fn load_erasures(&mut self, count: usize) -> Result<HashMap<EntityKey, Erasure>, store::Error> {
        // An erasure's row stays until its messages are dropped. So for backlogs, one read replaces one per receiver.
        let has_backlogs =
            self.queue.upcoming(count).filter_map(|queued| queued.internal()?.settles()).any(|key| is_backlogged(key));
        let are_backlogs_clean = has_backlogs && self.shard.agenda(Rows::erased(), 1).await?.is_empty();

        let mut receivers = BTreeSet::new();
        for internal in self.queue.upcoming(count).filter_map(Queued::internal) {
            if !(are_backlogs_clean && internal.settles().is_some_and(|key| is_backlogged(key))) {
                receivers.extend(internal.retried_receiver().iter().flat_map(EntityKey::lineage));
            }
            receivers.extend(self.erasable_with(internal));
            // Most entities have not changed since they asked, which saves the read.
            let is_unchanged = |key: &EntityKey, asked: Version| {
                self.shard.resident(key).is_some_and(|resident| resident.version == asked && !resident.deleted)
            };
            receivers.extend(internal.asker().filter(|(key, asked)| !is_unchanged(key, *asked)).map(|(key, _)| key));
        }
        let mut erased = HashMap::new();
        for key in receivers.into_iter().filter(|key| !self.shard.has_lost(key)) {
            let erasure = match self.shard.last_erasure(&key).await? {
                None => self.shard.last_forgetting(&key).await?,
                erasure => erasure,
            };
            erased.extend(erasure.map(|erasure| (key, erasure)));
        }
        Ok(erased)
    }
}

impl View {
    /// `tombstone` is the entity's life if it is deleted.
    pub(super) fn of(resident: Resident, kind: &dyn Kind, tombstone: Life) -> Self {
        let Resident { version, deleted, state, json, .. } = resident;
        let life = match (version, deleted) {
            (0, _) => Life::Unused,
            (_, true) => tombstone,
            (_, false) => Life::Exists,
        };
        Self {
            version,
            deleted,
            life,
            // No registry has that kind, so its residents lack even the initial state.
            is_readable: state.is_some() || kind.name() == TARGETS_KIND,
            state: state.unwrap_or_else(|| kind.initial()),
            json,
        }
    }
}

/// Data that a decision needs, and memory does not have.
pub(super) enum Missing {
    Entity(EntityKey),
    /// The state of a deleted entity before the tombstone with this version.
    LastState(EntityKey, Version),
}

/// Data read from the store for one round of decisions. Entities are as new as the machine's at the time of the read, and
/// cannot have changed since: only this task proposes, and speculation has the changes in flight.
#[derive(Default)]
pub(super) struct Loaded {
    entities: HashMap<EntityKey, Resident>,
    /// The memory of those among them that were loaded one by one.
    missed_bytes: usize,
    /// The lives of deleted entities, each with the version of its tombstone.
    lives: HashMap<EntityKey, (Version, Life)>,
    /// The outcomes under the commands' keys on disk. A key that was applied since the lookup is still running, unless the result
    /// of its batch was unknown. In that case the machine drops the second record (rule W1).
    pub(super) on_disk: HashMap<Scope, KeyRow>,
    /// The requested outcomes of keys in memory; `outcomes` has those that were found.
    pub(super) rows: Vec<RowId>,
    pub(super) outcomes: Vec<OutcomeRow>,
    /// The rows of the agenda that commands settle, as far as they exist.
    pub(super) agenda: HashMap<Bytes, Bytes>,
    /// True if the due lane has rows. Read for erasures only.
    pub(super) has_due: bool,
    /// When the receivers of messages and their ancestors were erased, as far as that can drop a message.
    pub(super) erased: HashMap<EntityKey, Erasure>,
    /// The rows of the commands' senders. Each is current unless a record of its sender is under way.
    pub(super) sequences: HashMap<Bytes, Option<Bytes>>,
    /// The time until which this round may wait for last states, once it has needed one.
    pub(super) waits_until: Option<BootInstant>,
}

impl Loaded {
    /// True if the round holds so many states that the next one should load any others.
    pub(super) fn is_full(&self) -> bool {
        self.missed_bytes > LOADED_BYTES_MAX
    }

    /// Reads an entity that a decision has missed.
    pub(super) async fn add_missing(&mut self, shard: &Arc<Shard>, key: EntityKey) -> Result<(), store::Error> {
        let resident = match shard.resident(&key) {
            Some(resident) => Some(resident),
            None => shard.load(vec![key.clone()]).await?.remove(&key),
        };
        let Some(resident) = resident else { return Ok(()) };
        if resident.deleted {
            let (of, entity, version) = (shard.clone(), key.clone(), resident.version);
            let life = shard.blocking(move || of.life_after(&entity, version)).await?;
            self.lives.insert(key.clone(), (version, life));
        }
        self.missed_bytes += resident.state_bytes();
        self.entities.insert(key, resident);
        Ok(())
    }
}
