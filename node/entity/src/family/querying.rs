//! The driver's answer to a query. It sees the family as `read` does.
//!
//! The stored rows lag behind. So those of changed entities are replaced: first by what the source has ahead of its store, and then
//! by this command's own runs. Descendants of deleted entities are left out, because they stay until a sweep reaches them. The limit
//! applies last. A test runner stores nothing, and gives all its entities as changed ones.
//!
//! A query never leaves out an expired entity by the clock, because the next owner's clock may be behind. It stops instead, and runs
//! again once the source has deleted that entity.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use berth_types::ids::Version;
use berth_types::index::ELEMENTS_MAX;
use berth_types::index::row::{self, UNREADABLE};

use super::driver::{Driver, End, mistake};
use super::merge::Merge;
use super::plan::Plan;
use super::{Bug, Changed, Halt, Life, Member, Query, ROWS_RETURNED_MAX, ROWS_SCANNED_MAX, Row, Scan, Seen, Stopped};
use crate::EntityKey;
use crate::erased::{Error, Kind, State, check_size};
use crate::indexes::Indexes;

/// Limit on the states that are loaded before their size is checked.
const STATES_AT_ONCE: usize = 32;
/// Limit on the further matches that a query looks at once it has found an expired entity.
const LOOKAHEAD_ROWS_MAX: usize = 256;

/// What the queries of one command have used up, and what they have learned from the source.
#[derive(Default)]
pub(super) struct Queries {
    /// Rows that a changed entity has replaced do not count, so the number is the same whatever is stored already.
    scanned: usize,
    returned: usize,
    /// The size of the states that they have returned.
    pub(super) bytes: usize,
    /// By kind.
    ahead: BTreeMap<&'static str, Vec<Arc<Changed>>>,
    /// Whether each exists. The command's own entries take precedence.
    ancestors: BTreeMap<EntityKey, bool>,
}

/// The rows of one index that a query may see.
struct View<'a> {
    plan: &'a Plan<'a>,
    kind: &'static str,
    root: EntityKey,
    /// By id.
    changed: BTreeMap<&'a str, &'a Arc<Changed>>,
}

/// A row that matches.
struct Hit {
    key: EntityKey,
    row_key: Vec<u8>,
    version: Version,
    /// `None` for a stored row.
    changed: Option<Arc<Changed>>,
}

impl Driver<'_> {
    /// `asker` is the kind whose decision queries.
    pub(super) fn query(
        &mut self,
        asker: &'static str,
        kind: &Arc<dyn Kind>,
        query: &Query,
    ) -> Result<Vec<Row<Seen>>, End> {
        let (own, registry) = (&self.entries[0].key, self.registry);
        let root = own.ancestors().last().unwrap_or_else(|| own.clone());
        let plan = Plan::new((kind.name(), registry.indexes(kind.name()).map(Arc::as_ref)), query, &root);
        let Some(plan) = plan.map_err(|message| mistake(asker, message))? else { return Ok(Vec::new()) };
        let entities = self.changed(&root, &**kind, plan.indexes)?;
        let changed = entities.iter().map(|entity| (entity.key.id(), entity)).collect();
        let view = View { plan: &plan, kind: kind.name(), root, changed };

        if let Some(Hit { key, .. }) = self.search(&view, vec![plan.unreadable_range()], false, 1)?.pop() {
            return Err(self.unindexed(asker, key, &query.index));
        }
        // One row too many shows that the command is beyond its limit.
        let wanted = query.limit.unwrap_or(usize::MAX).min(ROWS_RETURNED_MAX + 1 - self.queries.returned);
        let hits = self.search(&view, plan.ranges.clone(), query.is_descending, wanted)?;
        self.queries.returned += hits.len();

        let mut rows = Vec::with_capacity(hits.len());
        for some in hits.chunks(STATES_AT_ONCE) {
            let states = self.states_of(&**kind, some)?;
            if self.has_expired(some, &states)? {
                // The query stops anyway, so a failure to look further does not matter.
                let _ = self.look_for_expired(&view, &**kind, query.is_descending, rows.len() + some.len());
                return Err(Stopped.into());
            }
            rows.extend(self.rows_of(&plan, &**kind, some, states)?);
        }
        // Checked last, because expired entities do not count.
        self.check_limit("the rows returned to a command", self.queries.returned, ROWS_RETURNED_MAX)?;
        Ok(rows)
    }

    /// Shows the source all these entities, and returns true if any of them has expired.
    fn has_expired(&mut self, hits: &[Hit], states: &[State]) -> Result<bool, Stopped> {
        let mut has_expired = false;
        for (hit, state) in hits.iter().zip(states) {
            has_expired |= self.source.has_expired(&hit.key, hit.version, state)?;
        }
        Ok(has_expired)
    }

    /// Shows the source the matches behind the first `known` ones, for as long as there are expired entities among them. Otherwise
    /// a query with a small limit would begin again for each of many entities that have expired together.
    fn look_for_expired(
        &mut self,
        view: &View<'_>,
        kind: &dyn Kind,
        is_descending: bool,
        known: usize,
    ) -> Result<(), End> {
        let hits = self.search(view, view.plan.ranges.clone(), is_descending, known + LOOKAHEAD_ROWS_MAX)?;
        for some in hits.get(known..).unwrap_or_default().chunks(STATES_AT_ONCE) {
            let states = self.states_of(kind, some)?;
            if !self.has_expired(some, &states)? {
                break;
            }
        }
        Ok(())
    }

    /// The entities whose stored rows do not count. Of two with the same key, the later one holds.
    fn changed(&mut self, root: &EntityKey, kind: &dyn Kind, indexes: &Indexes) -> Result<Vec<Arc<Changed>>, End> {
        if !self.queries.ahead.contains_key(kind.name()) {
            self.queries.ahead.insert(kind.name(), self.source.ahead(root, kind)?);
        }
        let mut all = self.queries.ahead[kind.name()].clone();
        let sees_runs = !self.has_bug(Bug::QuerySkipsOwnRuns);
        for (place, entry) in self.entries.iter_mut().enumerate() {
            // The source need not know of a migration that precedes the command.
            if entry.key.kind() == kind.name() && (place == 0 || (entry.changes.is_some() && sees_runs)) {
                all.push(entry.as_changed());
            }
        }
        for Changed { key, member: Member { version, life, state, .. }, rows } in all.iter().map(Arc::as_ref) {
            if *life == Life::Exists && rows.get().is_none() {
                let migration = self.migration(kind, key, state)?;
                let state = migration.as_ref().map_or(state, |migration| &migration.state);
                // No named index has the time of the last event.
                rows.get_or_init(|| indexes.rows(key.id(), *version, 0, Some(state)));
            }
        }
        Ok(all)
    }

    /// Returns the first `wanted` matches within the ranges. The row of an unreadable entity always matches.
    fn search(
        &mut self,
        View { plan, kind, root, changed: replaced }: &View<'_>,
        ranges: Vec<(Vec<u8>, Vec<u8>)>,
        is_descending: bool,
        mut wanted: usize,
    ) -> Result<Vec<Hit>, End> {
        let (index, from, to) = (plan.index.hash, Vec::new(), Vec::new());
        let scan = Scan { root: root.clone(), kind, index, from, to, is_descending, count: wanted };
        let mut merge = Merge::new(scan, ranges, plan.place, replaced.values().copied());
        let (mut hits, mut has_met_stored_orphans) = (Vec::new(), false);
        loop {
            let mut candidates = Vec::new();
            while hits.len() + candidates.len() < wanted
                && let Some((row, changed)) = merge.next(self.source)?
            {
                let (id, version, is_match) = read_row(plan, &row).ok_or_else(|| damaged(kind))?;
                if changed.is_none() && replaced.contains_key(id) {
                    wanted -= usize::from(is_match && self.has_bug(Bug::LimitBeforeMerge));
                    continue;
                }
                self.count_scanned(has_met_stored_orphans)?;
                if is_match {
                    let key = EntityKey::new(kind, id).map_err(|_| damaged(kind))?;
                    candidates.push(Hit { key, row_key: row.key, version, changed });
                }
            }
            if candidates.is_empty() {
                return Ok(hits);
            }
            has_met_stored_orphans |= self.look_up_ancestors(&candidates)?;
            hits.extend(candidates.into_iter().filter(|hit| !self.is_orphan(&hit.key)));
        }
    }

    fn count_scanned(&mut self, has_met_stored_orphans: bool) -> Result<(), End> {
        self.queries.scanned += 1;
        if self.queries.scanned > ROWS_SCANNED_MAX && has_met_stored_orphans {
            // The command may be within the limit once they are gone.
            return Err(End::Halt(Halt::Sweeping));
        }
        self.check_limit("the rows scanned by a command", self.queries.scanned, ROWS_SCANNED_MAX)
    }

    /// Asks the source about the ancestors that the command has not touched. Returns true if one of those is gone.
    fn look_up_ancestors(&mut self, hits: &[Hit]) -> Result<bool, End> {
        let mut untouched: BTreeSet<EntityKey> = hits.iter().flat_map(|hit| hit.key.ancestors()).collect();
        self.entries.iter().for_each(|entry| _ = untouched.remove(&entry.key));
        let known = &mut self.queries.ancestors;
        let unknown: Vec<_> = untouched.iter().filter(|key| !known.contains_key(*key)).cloned().collect();
        if !unknown.is_empty() {
            let answers = self.source.exist(&unknown)?;
            known.extend(unknown.into_iter().zip(answers));
        }
        Ok(untouched.iter().any(|key| known.get(key) != Some(&true)))
    }

    fn is_orphan(&self, key: &EntityKey) -> bool {
        let exists = |ancestor: EntityKey| match self.entries.iter().position(|entry| entry.key == ancestor) {
            Some(place) => self.may_have_children(place),
            None => self.queries.ancestors.get(&ancestor) == Some(&true),
        };
        !key.ancestors().all(exists) && !self.has_bug(Bug::QueryShowsOrphans)
    }

    fn states_of(&mut self, kind: &dyn Kind, hits: &[Hit]) -> Result<Vec<State>, End> {
        let stored = hits.iter().filter(|hit| hit.changed.is_none());
        let stored: Vec<_> = stored.map(|hit| (hit.key.clone(), hit.version)).collect();
        let mut states = if stored.is_empty() { Vec::new() } else { self.source.states(kind, &stored)? }.into_iter();
        let state_of = |hit: &Hit| hit.changed.as_ref().map(|it| it.member.state.clone()).or_else(|| states.next());
        hits.iter().map(state_of).collect::<Option<_>>().ok_or_else(|| damaged(kind.name()))
    }

    fn rows_of(
        &mut self,
        plan: &Plan<'_>,
        kind: &dyn Kind,
        hits: &[Hit],
        states: Vec<State>,
    ) -> Result<Vec<Row<Seen>>, End> {
        let mut rows = Vec::with_capacity(hits.len());
        for (Hit { key, row_key, .. }, state) in hits.iter().zip(states) {
            let position = plan.index.layout.position(row_key).ok_or_else(|| damaged(kind.name()))?;
            let state = self.seen(kind, key, state)?;
            self.queries.bytes += state.json.len();
            self.check_bytes()?;
            rows.push(Row { id: key.id().to_owned(), state, position });
        }
        Ok(rows)
    }

    /// The end of a query whose index lacks the values of this entity. Waiting cannot help if the command itself has changed it.
    fn unindexed(&self, asker: &'static str, key: EntityKey, index: &str) -> End {
        if !self.entries.iter().any(|entry| entry.key == key && entry.changes.is_some()) {
            return End::Halt(Halt::Unindexed(key));
        }
        let kind = key.kind();
        let cause = format!(
            "an indexed array has more than {ELEMENTS_MAX} distinct elements, or too many bytes, or an indexed value has the wrong type"
        );
        mistake(asker, format!("after a run of this command, the index {index} cannot hold a {kind}, because {cause}"))
    }

    fn check_limit(&self, what: &'static str, size: usize, size_max: usize) -> Result<(), End> {
        Ok(check_size(self.entries[0].kind.name(), what, size, size_max)?)
    }
}

impl From<Stopped> for End {
    fn from(_: Stopped) -> Self {
        Self::Halt(Halt::Stopped)
    }
}

/// Returns the id and the version of a row, and whether it matches. `None` if it is damaged.
fn read_row<'a>(plan: &Plan<'_>, row: &'a row::Row) -> Option<(&'a str, Version, bool)> {
    if let Some(id) = row.key.strip_prefix(&[UNREADABLE]) {
        return Some((std::str::from_utf8(id).ok()?, 0, true));
    }
    let parts = plan.index.layout.parts(&row.key, &row.value)?;
    Some((std::str::from_utf8(parts.id).ok()?, parts.version, plan.filter.matches(&parts)))
}

fn damaged(kind: &'static str) -> End {
    Error::StateUnreadable { kind, message: "a row of its index is damaged".to_owned() }.into()
}
