//! Decisions of the owner that are not applied yet: entities ahead of the machine, running idempotency keys, and batches in
//! flight. Pure; owned by the executor's task.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use hashbrown::HashMap;

use berth_node_entity::family::Life;
use berth_node_entity::uniqueness::WantedSince;
use berth_node_storage::record::{AgendaChange, Fingerprint, MessageNumber, Received, RowSort, Scope};
use berth_shared::ids::{RequestId, Version};
use berth_shared::key::EntityKey;
use berth_shared::part::PartId;
use berth_shared::planted::{self, Bug};

use super::command::Command;
use super::queried::Queried;
use super::removal_times::RemovalTimes;
use super::verdict::View;
use crate::state::agenda::{self, Agenda};

/// Limit on attempts that wait for one running request.
pub(super) const JOINED_MAX: usize = 64;

/// Number of a batch, counted from 1 over the life of the executor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct BatchNumber(pub u64);

#[derive(Debug, Default)]
pub struct Speculation {
    /// Entities as they will be once everything in flight is applied, each with the last batch that changes it.
    ahead: HashMap<EntityKey, (BatchNumber, View)>,
    /// The version of each entity's last erasure in flight. Its view may be of the next life already.
    erasures: HashMap<EntityKey, (BatchNumber, Version)>,
    /// Likewise for its last tombstone of any sort.
    deletions: HashMap<EntityKey, (BatchNumber, Version)>,
    /// Bounded by batches in flight × records per batch.
    running: HashMap<Scope, Running>,
    in_flight: VecDeque<BatchNumber>,
    /// The last message of each part that is decided and not applied yet.
    received: HashMap<PartId, (BatchNumber, MessageNumber)>,
    /// Parked, due and call rows of the agenda that are changed in flight: the last batch that does so, and whether they exist then.
    rows: BTreeMap<Bytes, (BatchNumber, bool)>,
    /// The unique values that entities are claiming. It outlasts batches, and is voided with the decisions.
    pub(super) wanted_since: WantedSince,
    pub(super) queried: Queried,
    /// It outlasts batches and voided decisions.
    pub(super) removal_times: RemovalTimes,
    /// Keys of each batch in flight, to be released together.
    keys: HashMap<BatchNumber, Vec<(Scope, EntityKey)>>,
}

/// A request whose record is in a batch that has not ended. That batch may not have been proposed yet.
#[derive(Debug)]
pub struct Running {
    pub fingerprint: Fingerprint,
    pub request_id: RequestId,
    /// Later attempts of the same request, which are answered after it. Bounded per request.
    pub joined: Vec<Command>,
}

impl Speculation {
    pub fn view(&self, key: &EntityKey) -> Option<&View> {
        self.ahead.get(key).map(|(_, view)| view)
    }

    pub(super) fn views(&self) -> impl Iterator<Item = (&EntityKey, &View)> {
        self.ahead.iter().map(|(key, (_, view))| (key, view))
    }

    /// The batch on which an outcome decided on this entity rests.
    pub fn rests_on(&self, key: &EntityKey) -> Option<BatchNumber> {
        self.ahead.get(key).map(|(batch, _)| *batch)
    }

    pub fn running(&mut self, scope: &Scope) -> Option<&mut Running> {
        self.running.get_mut(scope)
    }

    pub fn running_len(&self) -> usize {
        self.running.len()
    }

    pub fn in_flight_len(&self) -> usize {
        self.in_flight.len()
    }

    /// The last message of `from` that is decided ahead.
    pub fn received(&self, from: PartId) -> Option<MessageNumber> {
        self.received.get(&from).map(|(_, number)| *number)
    }

    /// Notes that `batch` changes these rows of the agenda.
    pub fn change_rows(&mut self, batch: BatchNumber, rows: &[AgendaChange]) {
        let own = rows.iter().filter(|change| !change.is_sequence() && agenda::read_sent(&change.key).is_none());
        self.rows.extend(own.map(|change| (change.key.clone(), (batch, change.row.is_some()))));
    }

    /// The time of the entity's last erasure in flight.
    pub fn erased_micros(&self, entity: &EntityKey) -> Option<u64> {
        let end = [RowSort::Erasure.lane() + 1];
        let lane = (Bound::Included(RowSort::Erasure.prefix()), Bound::Excluded(&end[..]));
        let mut erasures = self.rows.range::<[u8], _>(lane).rev().filter_map(|(key, _)| agenda::read_erasure(key));
        erasures.find(|(erased, _)| erased == entity).map(|(_, micros)| micros)
    }

    /// The version of the entity's last erasure in flight.
    pub(super) fn erased_version(&self, entity: &EntityKey) -> Option<Version> {
        self.erasures.get(entity).map(|(_, version)| *version)
    }

    /// The version of the entity's last tombstone in flight.
    pub(super) fn deleted_version(&self, entity: &EntityKey) -> Option<Version> {
        self.deletions.get(entity).map(|(_, version)| *version)
    }

    pub fn changes_rows(&self) -> bool {
        !self.rows.is_empty()
    }

    /// Whether a row exists once everything in flight is applied; `None` if nothing in flight changes it.
    pub fn has_row(&self, key: &[u8]) -> Option<bool> {
        self.rows.get(key).map(|(_, exists)| *exists)
    }

    /// The first key with this prefix of a parked message that holds up others, once everything in flight is applied.
    pub fn first_parked(&self, applied: &Agenda, prefix: &[u8]) -> Option<Bytes> {
        let is_message = |key: &&Bytes| agenda::is_in_order(key);
        let kept = applied.parked_under(prefix).filter(is_message).find(|key| self.has_row(key) != Some(false));
        kept.into_iter().chain(self.rows_under(prefix).find(is_message)).min().cloned()
    }

    /// The keys that begin with `prefix`, of the rows that are written in flight.
    pub fn rows_under<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = &'a Bytes> {
        let ahead = self.rows.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        ahead.take_while(move |(key, _)| key.starts_with(prefix)).filter(|(_, (_, exists))| *exists).map(|(key, _)| key)
    }

    /// Records a decision in `batch`: later decisions see `view`, and later attempts see the key as running.
    pub fn record(&mut self, batch: BatchNumber, command: &Command, view: Option<View>) {
        if let Some(view) = view {
            self.set_view(batch, command.key.clone(), view);
        }
        self.receive(batch, command.received());

        let request = &command.request;
        let running = Running { fingerprint: request.fingerprint, request_id: command.request_id, joined: Vec::new() };
        self.running.insert(request.scope, running);
        self.keys.entry(batch).or_default().push((request.scope, command.key.clone()));
    }

    /// Records that `command` also changes another entity.
    pub(super) fn change_relative(&mut self, batch: BatchNumber, command: &Command, key: EntityKey, view: View) {
        self.set_view(batch, key.clone(), view);
        self.keys.entry(batch).or_default().push((command.request.scope, key));
    }

    fn set_view(&mut self, batch: BatchNumber, key: EntityKey, view: View) {
        if matches!(view.life, Life::Erased | Life::Sweeping) {
            self.erasures.insert(key.clone(), (batch, view.version));
        }
        if view.deleted {
            self.deletions.insert(key.clone(), (batch, view.version));
        }
        self.ahead.insert(key, (batch, view));
    }

    /// Notes that `batch` receives this message, if it is one.
    pub fn receive(&mut self, batch: BatchNumber, received: Option<Received>) {
        self.received.extend(received.map(|Received { from, number, .. }| (from, (batch, number))));
    }

    pub fn proposed(&mut self, batch: BatchNumber) {
        self.in_flight.push_back(batch);
    }

    /// Removes a batch that has ended, with a known result or not. Returns the attempts that had joined its requests.
    pub fn finished(&mut self, batch: BatchNumber) -> Vec<Command> {
        self.in_flight.retain(|b| *b != batch);
        self.received.retain(|_, (last, _)| *last != batch);
        self.rows.retain(|_, (last, _)| *last != batch);
        self.erasures.retain(|_, (last, _)| *last != batch);
        self.deletions.retain(|_, (last, _)| *last != batch);

        // An entity that a later batch changes too stays ahead of the machine.
        let mut joined = Vec::new();
        for (scope, key) in self.keys.remove(&batch).unwrap_or_default() {
            if let Some(running) = self.running.remove(&scope) {
                joined.extend(running.joined);
            }
            if self.ahead.get(&key).is_some_and(|(last, _)| *last == batch) {
                self.ahead.remove(&key);
            }
        }

        self.prune_queried();
        joined
    }

    pub(super) fn prune_queried(&mut self) {
        if !self.queried.is_empty() {
            self.queried.prune(|key| self.ahead.contains_key(key));
        }
    }

    /// Voids everything decided ahead (rule W2). Running keys and rows stay, because their records may still be applied.
    pub fn discard_views(&mut self) {
        self.ahead.clear();
        self.erasures.clear();
        self.deletions.clear();
        self.wanted_since.clear();
        self.queried.clear();
        self.received.clear();
    }

    /// Removes and returns the joined attempts. The requests that they had joined keep running.
    pub fn part_joined(&mut self) -> Vec<Command> {
        self.running.values_mut().flat_map(|running| running.joined.drain(..)).collect()
    }

    /// Called once everything proposed in earlier terms is applied or truncated. Returns the joined attempts.
    pub fn settle_all(&mut self) -> Vec<Command> {
        if !planted::is(Bug::DecideOnLeftovers) {
            self.discard_views();
        }
        self.in_flight.clear();
        self.keys.clear();
        self.rows.clear();
        self.running.drain().flat_map(|(_, running)| running.joined).collect()
    }
}
