//! Supplies the family's driver with the relatives and rows that one decision asks for, and measures that work. Long work must not
//! hold up other tenants, so it moves from the executor's task to a job, and from the quick job to the slow one.

use std::collections::BTreeMap;
use std::sync::Arc;

use berth_node_entity::erased::{Kind, State};
use berth_node_entity::family::{self, Changed, Life, Member, Scan, Stopped};
use berth_node_entity::indexes::Row;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};

use crate::executor::command::Command;
use crate::executor::expiry::may_expire;
use crate::executor::family::kin::Kin;
use crate::executor::family::scanning::Scanner;
use crate::executor::undecided::Stop;
use crate::executor::verdict::View;

/// A decision is heavy beyond any of these.
const LIGHT_RELATIVES_MAX: usize = 32;
const LIGHT_CALLS_MAX: usize = 128;
const LIGHT_ROWS_MAX: usize = 2048;
const LIGHT_STATES_MAX: usize = 128;

/// The work of one command's decision.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::executor) struct Effort {
    pub(in crate::executor) has_queried: bool,
    pub(in crate::executor) relatives: usize,
    calls: usize,
    rows: usize,
    states: usize,
}

pub(in crate::executor) struct Supplier<'a, 'k> {
    kin: &'a mut Kin<'k>,
    command: &'a Command,
    /// The reason why the driver was stopped.
    stop: Option<Stop>,
    /// The expired entities that a query has met.
    expired: Vec<(EntityKey, Version)>,
    /// Whether each ancestor of the queries' rows has expired.
    ancestors: BTreeMap<EntityKey, bool>,
}

impl Effort {
    pub(in crate::executor) fn is_heavy(&self) -> bool {
        self.relatives > LIGHT_RELATIVES_MAX
            || self.calls > LIGHT_CALLS_MAX
            || self.rows > LIGHT_ROWS_MAX
            || self.states > LIGHT_STATES_MAX
    }

    pub(in crate::executor) fn has_asked(&self) -> bool {
        self.calls > 0
    }

    /// True if its queries have read about as many rows as they may.
    pub(in crate::executor) fn has_scanned_most(&self) -> bool {
        self.rows > family::ROWS_SCANNED_MAX / 2
    }
}

impl<'a, 'k> Supplier<'a, 'k> {
    pub(super) fn new(kin: &'a mut Kin<'k>, command: &'a Command) -> Self {
        Self { kin, command, stop: None, expired: Vec::new(), ancestors: BTreeMap::new() }
    }

    /// The reason why the driver was stopped.
    pub(super) fn into_stop(self) -> Option<Stop> {
        if self.expired.is_empty() { self.stop } else { Some(Stop::Expired(self.expired)) }
    }

    /// True if this entity of a query, or one of its ancestors, has expired.
    fn is_expired_row(&mut self, key: &EntityKey, view: View) -> Result<bool, Stop> {
        let mut has_expired = self.note_if_expired(key, Some(view))?;
        for ancestor in key.ancestors() {
            let known = self.ancestors.get(&ancestor).copied();
            let is_expired = known.map_or_else(|| self.note_if_expired(&ancestor, None), Ok)?;
            self.ancestors.insert(ancestor, is_expired);
            has_expired |= is_expired;
        }
        Ok(has_expired)
    }

    /// Returns true if the entity has expired. Without a `view`, it is loaded.
    fn note_if_expired(&mut self, key: &EntityKey, view: Option<View>) -> Result<bool, Stop> {
        let Some(kind) = self.kin.registry.get(key.kind()).filter(|kind| may_expire(&***kind)) else {
            return Ok(false);
        };
        // The entities that the command has run or read are checked in their states before it.
        if *key == self.command.key || self.kin.seen.iter().any(|seen| seen.key == *key) {
            return Ok(false);
        }

        self.kin.effort.states += usize::from(view.is_none());
        let view = view.or_else(|| (self.kin.source)(key, &**kind)).ok_or_else(|| Stop::Missing(key.clone()))?;
        let has_expired = self.kin.has_expired((key, &**kind, &view), self.command)?;
        self.expired.extend(has_expired.then(|| (key.clone(), view.version)));
        Ok(has_expired)
    }

    fn scan<T>(&mut self, read: impl FnOnce(&mut Scanner<'_>) -> Result<T, Stop>) -> Result<T, Stopped> {
        self.kin.effort.has_queried = true;
        let result = self.kin.scanner.as_mut().map_or(Err(Stop::NeedsJob), read);
        result.map_err(|stop| self.stop_for(stop))
    }

    fn note_found<'s>(&mut self, kind: &dyn Kind, states: impl Iterator<Item = &'s State>) {
        if kind.script().is_some() && self.command.needs_rule() {
            self.kin.found.extend(states.map(|state| (kind.name(), state.clone())));
        }
    }

    fn stop_for(&mut self, stop: Stop) -> Stopped {
        self.stop = Some(stop);
        Stopped
    }
}

impl family::Source for Supplier<'_, '_> {
    fn member(&mut self, key: &EntityKey) -> Option<Member> {
        let member = self.kin.look(key).map(|seen| seen.view.member(key, self.command));
        member.map_err(|stop| self.stop_for(stop)).ok()
    }

    fn note_call(&mut self) -> Result<(), Stopped> {
        self.kin.effort.calls += 1;
        self.kin.check_effort().map_err(|stop| self.stop_for(stop))
    }

    fn ahead(&mut self, _root: &EntityKey, kind: &dyn Kind) -> Result<Vec<Arc<Changed>>, Stopped> {
        let ahead = self.scan(|scanner| Ok(scanner.ahead(kind.name())))?;
        self.note_found(kind, ahead.iter().map(|changed| &changed.member.state));
        Ok(ahead)
    }

    fn rows(&mut self, scan: &Scan) -> Result<Vec<Row>, Stopped> {
        let rows = self.scan(|scanner| scanner.rows(scan))?;
        self.kin.effort.rows += rows.len();
        Ok(rows)
    }

    fn exist(&mut self, ancestors: &[EntityKey]) -> Result<Vec<bool>, Stopped> {
        self.scan(|scanner| ancestors.iter().map(|key| scanner.exists(key)).collect())
    }

    fn states(&mut self, kind: &dyn Kind, rows: &[(EntityKey, Version)]) -> Result<Vec<State>, Stopped> {
        self.kin.effort.states += rows.len();
        let states: Vec<State> =
            self.scan(|scanner| rows.iter().map(|(key, version)| scanner.state(key, *version)).collect())?;
        self.note_found(kind, states.iter());
        Ok(states)
    }

    fn has_expired(&mut self, key: &EntityKey, version: Version, state: &State) -> Result<bool, Stopped> {
        let view =
            View { version, deleted: false, life: Life::Exists, state: state.clone(), json: None, is_readable: true };
        self.is_expired_row(key, view).map_err(|stop| self.stop_for(stop))
    }

    fn has_bug(&self, bug: family::Bug) -> bool {
        planted::is(match bug {
            family::Bug::QuerySkipsOwnRuns => Bug::QuerySkipsOwnRuns,
            family::Bug::LimitBeforeMerge => Bug::LimitBeforeMerge,
            family::Bug::QueryShowsOrphans => Bug::QueryShowsOrphans,
            family::Bug::TryRunKeepsWrites => Bug::TryRunKeepsWrites,
            family::Bug::TryRunForgetsReads => Bug::TryRunForgetsReads,
        })
    }
}
