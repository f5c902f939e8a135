//! Prepares a selection for this node's indexes, and visits the rows that it selects in a view. For a while after a split,
//! some rows are among those of the other half.

use std::ops::ControlFlow;
use std::sync::Arc;

use berth_node_entity::Registry;
use berth_node_entity::indexes::{Declared, Indexes};
use berth_node_storage::store::{self, Direction, RowError, Table};
use berth_shared::entity_permits::root_of;
use berth_shared::key::{self, EntityKey};
use berth_shared::protocol::query::row::{Parts, Row};
use berth_shared::protocol::query::{
    self, Condition, Definition, Filter, Includes, Operator, STORED_FIELDS_MAX, Selection,
};

use super::long_texts::{LongTexts, ROWS_PER_STATE};
use super::{Error, Viewers};
use crate::reads::end_user::EndUser;
use crate::reads::in_view::{Existing, States};
use crate::state::derived::differences::Subject;
use crate::state::derived::wanted::FamilyRows;
use crate::state::derived::{HeldView, IndexRange, View};

/// A selection, checked and prepared for this node.
#[derive(Debug)]
pub struct Plan {
    pub(super) kind: String,
    /// The index as the gateway has named it.
    pub(super) index: Definition,
    /// The indexes that cover it. There is at least one. Several exist while one replaces another with more fields.
    pub(super) scans: Vec<Scan>,
    /// The index's array field, unless `eq` fixes it. An entity may then have several matching rows.
    open_array: Option<String>,
    /// The index's array fields in `with`.
    lists: Vec<String>,
    /// Set if the kind's rules apply. The user gets only the shown fields of states.
    pub user: Option<EndUser>,
    /// True if that user, or one of the viewers, may read only some entities of the kind.
    pub has_member: bool,
    /// Set if other users are to get the same answer.
    pub viewers: Option<Arc<Viewers>>,
    /// Set if the query has a single shard, and reads it in this view.
    pub view: Option<HeldView>,
    /// True if totals are asked for again after each change, so that shards should follow them.
    pub is_live: bool,
    pub(super) includes: Option<Includes>,
    /// The state version of a deployed kind, to which a shard must have migrated its entities.
    pub(super) migrated_to: Option<u32>,
    /// Set if all selected entities are in one family, so that the query need not wait for the others.
    pub(super) family: Option<FamilyRows>,
    pub(super) prefix: String,
    pub(super) conditions: Vec<Condition>,
    /// The fields whose values are added up or compared by totals.
    pub(super) totalled: Vec<String>,
    /// All indexes of the kind.
    pub(super) indexes: Arc<Indexes>,
}

/// A selection, prepared for one stored index.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) hash: u64,
    /// The index has the rows of entities from this state version on.
    pub(super) earliest_version: u32,
    pub(super) filter: Filter,
    /// For each field of the requested index, its place in a stored row.
    pub(super) places: Vec<usize>,
    on: usize,
    with: usize,
    kind: String,
    prefix: String,
    /// The nearest ancestor that all selected entities share.
    ancestor: Option<EntityKey>,
    /// True if the selected entities have parents, and not all the same.
    has_many_parents: bool,
    /// Set if a condition searches for words.
    long_texts: Option<LongTexts>,
}

/// What a scan has found in a row.
#[derive(Clone, Copy)]
pub(super) enum Visited<'a> {
    Match(&'a Parts<'a>),
    Mismatch,
    /// The row meets the conditions, but an ancestor does not exist, or the rest of a long text lacks the words.
    Excluded,
    /// The row belongs to another shard, which shares its rows with this one since a split.
    Foreign,
}

impl Plan {
    /// It ignores the selection's parts.
    pub fn new(registry: &Registry, selection: &Selection) -> Result<Self, Error> {
        let Selection { kind, index, conditions, prefix, .. } = selection;
        index.as_declared().check().map_err(|error| Error::Invalid(format!("the index cannot be used: {error}")))?;
        if index.fields().count() > STORED_FIELDS_MAX {
            return Err(Error::Invalid(format!("a row has at most {STORED_FIELDS_MAX} fields")));
        }
        Filter::new(index, conditions).map_err(Error::Invalid)?;
        let indexes = registry.indexes(kind).ok_or_else(|| Error::NoIndex(index.to_string()))?;
        let covering: Vec<_> = indexes.iter().filter(|declared| declared.layout.stored().covers(index)).collect();
        let array = covering.first().and_then(|declared| declared.array_field());
        let array = index.on.iter().map(String::as_str).find(|field| Some(query::declared_field(field)) == array);
        let scans = covering.iter().map(|declared| Scan::new(declared, selection)).collect::<Result<Vec<_>, _>>()?;
        if scans.is_empty() {
            return Err(Error::NoIndex(index.to_string()));
        }
        let lists = covering.iter().take(1).flat_map(|declared| declared.list_fields());
        let lists = lists.filter(|list| index.fields().any(|field| query::declared_field(field) == *list));
        let lists: Vec<_> = lists.map(str::to_owned).collect();
        let is_fixed = |field: &str| conditions.iter().any(|c| c.field == field && c.operator == Operator::Eq);
        let script = registry.get(kind).and_then(|kind| Some(kind.script()?.definition()));
        let root = scans[0].ancestor.as_ref().map(root_of);
        Ok(Self {
            family: root.zip(registry.get(kind)).map(|(root, kind)| FamilyRows { root, kind: kind.name() }),
            kind: kind.clone(),
            index: index.clone(),
            scans,
            open_array: array.filter(|field| !is_fixed(field)).map(str::to_owned),
            lists,
            user: None,
            has_member: false,
            viewers: None,
            view: None,
            is_live: false,
            includes: None,
            migrated_to: script.filter(|kind| !kind.is_removed).map(|kind| kind.state_version),
            prefix: prefix.clone(),
            conditions: conditions.clone(),
            totalled: Vec::new(),
            indexes: indexes.clone(),
        })
    }

    /// The state version that the answer names. Answers of nodes fit together if they name the same one, so without states
    /// it is the earliest that has the values of the requested fields. It is 0 unless the kind is deployed.
    pub fn deployed_version(&self, has_states: bool) -> u32 {
        let earliest = || self.indexes.earliest_version_of(self.index.fields().map(query::declared_field));
        self.migrated_to.map_or(0, |version| if has_states { version } else { earliest() })
    }

    /// The indexes whose rows the kind's migration leaves as they are.
    pub(super) fn kept_scans(&self) -> impl Iterator<Item = &Scan> {
        self.scans.iter().filter(|scan| Some(scan.earliest_version) < self.migrated_to)
    }

    /// Makes pages have the relatives to which they refer.
    pub fn include(&mut self, registry: &Registry, includes: Includes) -> Result<(), Error> {
        for query::Reference { field, kind, .. } in &includes.references {
            let mut declared = registry.indexes(&self.kind).into_iter().flat_map(|indexes| indexes.references());
            if self.index.position(field).is_none() || !declared.any(|it| it == (field.as_str(), kind.as_str())) {
                return Err(Error::NoIndex(self.index.to_string()));
            }
        }
        self.includes = Some(includes);
        Ok(())
    }

    /// True if a row has all elements of this array field.
    pub(super) fn is_list(&self, field: &str) -> bool {
        self.lists.iter().any(|list| list == query::declared_field(field))
    }

    /// Checks that no entity counts twice in a page, or in a group of totals by the fields `group`. A gateway that knows no arrays
    /// may choose such an index for any query, and tries its next one after this error.
    pub fn check_distinct(&self, group: &[String]) -> Result<(), Error> {
        match self.open_array.as_ref().filter(|field| !group.contains(field)) {
            Some(field) => Err(Error::OpenArray(field.clone())),
            None => Ok(()),
        }
    }
}

impl Scan {
    fn new(declared: &Declared, selection: &Selection) -> Result<Self, Error> {
        let stored = declared.layout.stored();
        let searches = selection.conditions.iter().any(|condition| condition.operator.finds_words());
        let ancestor = query::ancestor_of(&selection.kind, &selection.conditions);
        let parent = key::parent_kind(&selection.kind);
        Ok(Self {
            hash: declared.hash,
            earliest_version: declared.earliest_version,
            filter: Filter::new(stored, &selection.conditions).map_err(Error::Invalid)?,
            places: selection.index.fields().filter_map(|field| stored.position(field)).collect(),
            on: stored.on.len(),
            with: stored.with.len(),
            kind: selection.kind.clone(),
            prefix: selection.prefix.clone(),
            has_many_parents: parent.is_some() && parent != ancestor.as_ref().map(EntityKey::kind),
            ancestor,
            long_texts: searches.then(|| LongTexts::new(&declared.layout)),
        })
    }

    /// Visits the rows of one range with keys in `from..to`, until `visit` breaks. It gets each row's key and value, and the
    /// number of rows as which it counts. A row below a deleted ancestor does not match. `states` must be of the same view. Blocks.
    pub(super) fn visit(
        &self,
        (view, states): (&View, &mut States<'_>),
        range: IndexRange,
        (from, to): (&[u8], &[u8]),
        direction: Direction,
        mut visit: impl FnMut(&[u8], &[u8], Visited<'_>, usize) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let (mut damage, mut existing) = (None, Existing::new(view));
        if !self.has_ancestor(&mut existing)? {
            return Ok(());
        }
        let mut visit_row = |key: &[u8], value: &[u8]| {
            let Some(parts) = Parts::of(key, value, self.on, self.with) else {
                damage = Some(Error::from(damaged(key)));
                return ControlFlow::Break(());
            };
            if range.is_shared && !view.store().holds(self.kind.as_bytes(), parts.id) {
                return visit(key, value, Visited::Foreign, 1);
            }
            match self.judge(&parts, &mut existing, states) {
                Ok((visited, rows)) => visit(key, value, visited, rows),
                Err(error) => {
                    damage = Some(error);
                    ControlFlow::Break(())
                }
            }
        };
        let (mut keys, mut flow) = (self.filter.ranges_within(from, to), ControlFlow::Continue(()));
        while flow.is_continue()
            && let Some((from, to)) = if direction == Direction::Ascending { keys.next() } else { keys.next_back() }
        {
            view.scan_index(range, from, Some(to), direction, &mut |key, value| {
                flow = visit_row(key, value);
                flow
            })?;
        }
        damage.map_or(Ok(()), Err)
    }

    /// False if the ancestor that all selected entities share does not exist. Blocks.
    pub(super) fn has_ancestor(&self, existing: &mut Existing<'_>) -> Result<bool, store::Error> {
        self.ancestor.as_ref().map_or(Ok(true), |ancestor| existing.has(ancestor))
    }

    /// True if a row meets the conditions, as far as its own values tell.
    #[inline]
    pub(super) fn selects(&self, row: &Parts<'_>) -> bool {
        row.id.starts_with(self.prefix.as_bytes()) && self.filter.matches(row)
    }

    /// Tells whether a row of this shard matches, and the number of rows as which it counts. Blocks.
    #[inline]
    pub(super) fn judge<'r>(
        &self,
        row: &'r Parts<'r>,
        existing: &mut Existing<'_>,
        states: &mut States<'_>,
    ) -> Result<(Visited<'r>, usize), Error> {
        if !self.selects(row) {
            return Ok((Visited::Mismatch, 1));
        }
        if self.has_many_parents && !existing.has_parent_of(&self.kind, row.id)? {
            return Ok((Visited::Excluded, 1));
        }
        let Some(long_texts) = &self.long_texts else { return Ok((Visited::Match(row), 1)) };
        Ok(match long_texts.finish(&self.filter, &self.kind, row, states)? {
            None => (Visited::Match(row), 1),
            Some(true) => (Visited::Match(row), ROWS_PER_STATE),
            Some(false) => (Visited::Excluded, ROWS_PER_STATE),
        })
    }

    pub(super) fn parts<'r>(&self, key: &'r [u8], value: &'r [u8]) -> Result<Parts<'r>, store::Error> {
        Parts::of(key, value, self.on, self.with).ok_or_else(|| damaged(key))
    }

    pub(super) fn kind(&self) -> &str {
        &self.kind
    }

    /// Describes the selected rows, for a log of their differences.
    pub(super) fn subject(&self) -> Subject {
        Subject {
            kind: self.kind.clone(),
            hash: self.hash,
            filter: self.filter.clone(),
            on: self.on,
            with: self.with,
            ancestor: self.ancestor.clone(),
        }
    }

    /// Decodes a row that was visited, with the fields of the requested index.
    pub(super) fn decode(&self, row: Row) -> Result<query::Match, store::Error> {
        let decoded = Parts::of(&row.key, &row.value, self.on, self.with).and_then(|parts| {
            let fields = self.places.iter().map(|place| parts.value(*place));
            Some((std::str::from_utf8(parts.id).ok()?.to_owned(), parts.version, fields.collect()))
        });
        let (id, version, fields) = decoded.ok_or_else(|| damaged(&row.key))?;
        Ok(query::Match { key: row.key, id, version, fields, state: None })
    }
}

pub(super) fn damaged(key: &[u8]) -> store::Error {
    store::Error::damaged(Table::Derived.name(), key, RowError::Field("the values of an index"))
}
