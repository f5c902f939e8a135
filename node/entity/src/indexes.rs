//! The indexes of one kind, from its code and from the node's configuration: checks them against the state's schema, and makes an
//! entity's rows. Storing the rows is up to the shard.

use std::sync::Arc;

use smallvec::SmallVec;

use berth_types::ids::Version;
use berth_types::index::row::UNREADABLE;
use berth_types::index::{
    self, Condition, ELEMENTS_MAX, FIELDS_MAX, FieldError, INDEXES_MAX, Layout, Number, Operator, PARENT, Scalar,
    TENANT, TypedField, UPDATED, Value,
};
use berth_types::schema::Forms;

use super::erased::{self, ELEMENTS, INDEX_BYTES, Kind, State};
use super::extract::{Fields, Paths};
use super::index_flaws;
use super::misfits::{Checks, Misfit};

pub use berth_types::index::Definition;
pub use berth_types::index::row::Row;

/// Limit on the keys of one entity in one index. The keys of all its indexes are also stored as one row, which must fit into a
/// message of a snapshot.
const KEYS_BYTES_MAX: usize = 256 * 1024;
/// Limit on the values of `with` in one row. Only arrays reach it, or the next one.
const VALUE_BYTES_MAX: usize = 16 * 1024;
/// Limit on the values of `with` in all rows of one entity in one index.
const VALUES_BYTES_MAX: usize = 1024 * 1024;
/// Stands for `@updated` while rows are measured. No time before the year 4000 has a longer encoding.
const LONGEST_TIME_MICROS: u64 = (1 << 56) - 1;

/// The indexes of a kind, in the order of their declaration.
#[derive(Clone, Debug)]
pub struct Indexes {
    kind: Arc<dyn Kind>,
    declared: Vec<Declared>,
    /// The distinct fields of all indexes. Each is extracted once, into the slot with its position.
    fields: Vec<String>,
    /// Those of the fields that hold ids of relatives, each with their kind.
    references: Vec<(String, String)>,
    paths: Paths,
}

/// One index of a kind.
#[derive(Clone, Debug)]
pub struct Declared {
    pub definition: Definition,
    /// Set if decisions can query it. It is no part of the hash.
    pub name: Option<String>,
    /// The fields that its rows have.
    pub layout: Layout,
    /// See [`Definition::rows_hash`].
    pub hash: u64,
    /// The earliest state version whose states have rows. For a script, it may be below that of the kind, if the migrations
    /// since then keep all its fields.
    pub earliest_version: u32,
    /// The slot of each field.
    slots: Vec<usize>,
    /// The place of the array field in `on`.
    array: Option<usize>,
    /// The places of the array fields in `with`.
    lists: Vec<usize>,
    checks: Checks,
}

/// A limit that keeps an entity out of an index with arrays.
struct Excess {
    what: &'static str,
    size: usize,
    size_max: usize,
}

/// An index that is refused.
#[derive(Debug, thiserror::Error)]
#[error("the index {definition} of kind {kind} cannot be used: {cause}")]
pub struct Error {
    pub kind: String,
    pub definition: String,
    pub cause: Cause,
}

/// Reasons why a kind cannot have an index.
#[derive(Debug, thiserror::Error)]
pub enum Cause {
    #[error("there is no such kind; the kinds are {0}")]
    UnknownKind(String),
    #[error("the kind already has {INDEXES_MAX} indexes, which is the maximum")]
    TooMany,
    #[error(
        "the fields {0:?} and {1:?} both lead into arrays, but `on` has at most one such field; move one to `with`, where it is a filter"
    )]
    TwoArrays(String, String),
    #[error("the field {0:?} {1}")]
    Misleading(String, &'static str),
    /// No longer returned. Programs may name it.
    #[error("the array field {0:?} is in `with`")]
    ArrayInWith(String),
    #[error(transparent)]
    Definition(#[from] index::Error),
    #[error(transparent)]
    Field(#[from] FieldError),
}

impl Indexes {
    pub(super) fn new(kind: Arc<dyn Kind>) -> Self {
        Self { kind, declared: Vec::new(), fields: Vec::new(), references: Vec::new(), paths: Paths::default() }
    }

    /// The shape of the kind, on which the values in the rows depend.
    pub fn shape(&self) -> Option<super::shape::Shape> {
        self.kind.shape()
    }

    /// Adds an index. One that is already there is ignored, so that an index can move between configuration and code.
    /// Returns its place.
    pub(super) fn add(&mut self, definition: Definition) -> Result<usize, Cause> {
        definition.check()?;
        let layout = Layout::new(&definition, &|field| TypedField::new(self.kind.state_schema(), field))?;
        let definition = layout.declared().clone();
        // Two spellings may name one field.
        definition.check()?;
        if let Some(place) = self.declared.iter().position(|declared| declared.definition == definition) {
            return Ok(place);
        }
        if self.declared.len() == INDEXES_MAX {
            return Err(Cause::TooMany);
        }
        if self.kind.script().is_none() {
            check_rust_types(self.kind.state_schema(), &layout)?;
        }
        let (array, lists) = find_arrays(&layout)?;
        let slots: Vec<_> = layout.fields().iter().map(|field| self.slot(field)).collect();
        let state_version = self.earliest_version_of(layout.fields().iter().map(TypedField::name));
        // A new default changes the rows of entities without an event, so it makes another index.
        let defaults = self.kind.script().map_or_default(|script| script.defaults_in(&definition, state_version));
        let source = [self.kind.name(), &defaults].concat();
        let has_array = array.is_some() || !lists.is_empty();
        let has_other_types = |field: &TypedField| self.kind.script().is_some_and(|it| it.has_other_types(field));
        let checks = Checks::new(layout.fields(), &slots, &has_other_types);
        let source = source + &Checks::describe(layout.fields(), &has_other_types);
        let hash = match has_array {
            false => layout.stored().rows_hash(&source, state_version),
            true => layout.stored().array_rows_hash(&source, state_version),
        };
        let declared = Declared {
            definition,
            name: None,
            hash,
            earliest_version: state_version,
            layout,
            slots,
            array,
            lists,
            checks,
        };
        self.declared.push(declared);
        Ok(self.declared.len() - 1)
    }

    /// The earliest state version whose states have the present values of all these fields.
    pub fn earliest_version_of<'a>(&self, fields: impl IntoIterator<Item = &'a str>) -> u32 {
        let of_script = self.kind.script().map(|script| script.definition().earliest_version_of(fields));
        of_script.unwrap_or_else(|| self.kind.state_version())
    }

    /// The indexed fields that have the same values before and after a migration.
    pub fn kept_fields(&self, stored: &State, migrated: &State) -> Vec<&str> {
        let [Some(old), Some(new)] = [stored, migrated].map(|state| self.extract_any("", 0, state)) else {
            return Vec::new();
        };
        let is_kept = |slot: usize| old.get(slot) == new.get(slot) && old.elements(slot) == new.elements(slot);
        self.fields.iter().enumerate().filter(|(slot, _)| is_kept(*slot)).map(|(_, field)| field.as_str()).collect()
    }

    /// Names the index at this place. The error is a sentence for the kind's author.
    pub(super) fn name(&mut self, place: usize, name: &str) -> Result<(), String> {
        if let Some(earlier) = &self.declared[place].name {
            return Err(format!("it is named {earlier:?} already"));
        }
        if self.named(name).is_some() {
            return Err("another index has that name".to_owned());
        }
        self.declared[place].name = Some(name.to_owned());
        Ok(())
    }

    /// The index with this name, and its place in [`Self::iter`].
    pub fn named(&self, name: &str) -> Option<(usize, &Declared)> {
        self.declared.iter().enumerate().find(|(_, declared)| declared.name.as_deref() == Some(name))
    }

    /// The indexed fields that hold ids of relatives, each with their kind.
    pub fn references(&self) -> impl Iterator<Item = (&str, &str)> {
        self.references.iter().map(|(field, kind)| (field.as_str(), kind.as_str()))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Declared> {
        self.declared.iter()
    }

    /// Returns an entity's rows, each with the place of its index in [`Self::iter`]. `updated_micros` is the value of `@updated`.
    ///
    /// This never fails: without a state, or if its serialization fails or panics, the rows mark the entity as
    /// unreadable. An array that is too large does so only in its own indexes, and so does a value of the wrong type.
    pub fn rows(&self, id: &str, version: Version, updated_micros: u64, state: Option<&State>) -> Vec<(usize, Row)> {
        let outdated = state.filter(|state| self.is_outdated(state)).map(|state| self.kind.version_of(state));
        let has_rows = |declared: &Declared| {
            outdated.is_none_or(|version| (declared.earliest_version..self.kind.state_version()).contains(&version))
        };
        let state = state.filter(|_| self.declared.iter().any(has_rows));
        let Some(fields) = state.and_then(|state| self.extract_any(id, updated_micros, state)) else {
            return (0..self.declared.len()).map(|place| (place, Row::unreadable(id, version))).collect();
        };
        let mut rows = Vec::with_capacity(self.declared.len());
        for (place, declared) in self.declared.iter().enumerate() {
            let misfit = declared.checks.find(&fields);
            let is_unreadable = if misfit == Some(Misfit::LeftOut) || !has_rows(declared) {
                true
            } else if !declared.has_arrays() {
                rows.push((place, declared.layout.row(&declared.values(&fields), id, version)));
                misfit.is_some()
            } else if let Ok(own) = declared.array_rows(&fields, id, version) {
                rows.extend(own.into_iter().map(|row| (place, row)));
                misfit.is_some()
            } else {
                true
            };
            if is_unreadable {
                rows.push((place, Row::unreadable(id, version)));
            }
        }
        rows
    }

    /// The indexes that would mark this entity as unreadable, so that the queries fail which it might match.
    pub fn omitting(&self, id: &str, state: Option<&State>) -> Vec<&Declared> {
        if !self.declared.iter().any(Declared::needs_trial) {
            return Vec::new();
        }

        let marks = self.rows(id, 0, 0, state).into_iter().filter(|(_, row)| row.key.first() == Some(&UNREADABLE));
        marks.map(|(place, _)| &self.declared[place]).collect()
    }

    /// The field for whose value an index marks this entity as unreadable. If its rows are too large, that is its longest array.
    pub fn faulty_field(&self, id: &str, state: &State) -> Option<&str> {
        let fields = self.extract(id, LONGEST_TIME_MICROS, state)?;
        let slot = self.declared.iter().find_map(|index| {
            let arrays = index.array.iter().chain(&index.lists).map(|place| index.slots[*place]);
            let longest = arrays.max_by_key(|slot| fields.elements(*slot).len());
            index.checks.faulty_slot(&fields).or(longest.filter(|_| index.array_rows(&fields, id, 0).is_err()))
        })?;
        Some(&self.fields[slot])
    }

    /// Refuses a decision that makes its entity too large for an index. An entity that the index omits already may
    /// still change, so that it can shrink in several steps. Replicas never check this when they apply a record.
    pub fn check_write(&self, id: &str, before: &State, after: &State) -> Result<(), erased::Error> {
        let mut checked = self.declared.iter().filter(|index| index.has_arrays()).peekable();
        if checked.peek().is_none() || before.is_same(after) {
            return Ok(());
        }

        let extract = |state| self.extract(id, LONGEST_TIME_MICROS, state);
        let Some(fields) = extract(after) else { return Ok(()) };
        for index in checked {
            if let Err(Excess { what, size, size_max }) = index.array_rows(&fields, id, 0)
                && extract(before).is_some_and(|old| index.array_rows(&old, id, 0).is_ok())
            {
                return Err(erased::Error::TooLarge { kind: self.kind.name(), what, size, size_max });
            }
        }
        Ok(())
    }

    /// A script's entity keeps its old shape until it is migrated.
    fn is_outdated(&self, state: &State) -> bool {
        self.kind.script().is_some_and(|script| script.is_outdated(state))
    }

    /// The values of all indexed fields; `None` if the state is unreadable or outdated.
    fn extract(&self, id: &str, updated_micros: u64, state: &State) -> Option<Fields> {
        if self.is_outdated(state) { None } else { self.extract_any(id, updated_micros, state) }
    }

    /// The same for a state of any version.
    fn extract_any(&self, id: &str, updated_micros: u64, state: &State) -> Option<Fields> {
        let mut fields = Fields::new(self.fields.len());
        self.kind.extract(state, &self.paths, &mut fields).ok()?;
        for (slot, field) in self.fields.iter().enumerate() {
            let value = match field.as_str() {
                UPDATED => Some(Scalar::Number(Number::Integer(updated_micros.into()))),
                TENANT => index::tenant(id).map(|tenant| Scalar::Text(tenant.into())),
                PARENT => index::parent(id).map(|parent| Scalar::Text(parent.into())),
                _ => None,
            };
            if let Some(value) = value {
                fields.set(slot, &value);
            }
        }
        Some(fields)
    }

    fn slot(&mut self, field: &TypedField) -> usize {
        let name = field.name();
        if let Some(slot) = self.fields.iter().position(|known| known == name) {
            return slot;
        }
        if !index::is_built_in(name) {
            self.paths.add(&field.path.steps().collect::<Vec<_>>(), self.fields.len());
            self.references.extend(field.referred_kind.clone().map(|kind| (name.to_owned(), kind)));
        }
        self.fields.push(name.to_owned());
        self.fields.len() - 1
    }
}

fn check_rust_types(state_schema: &serde_json::Value, layout: &Layout) -> Result<(), Cause> {
    let state = Forms::new(state_schema);
    let mut fields = layout.fields().iter().filter(|field| !index::is_built_in(field.name()));
    let flawed = fields.find_map(|field| Some((field.name(), index_flaws::find(&state, &field.path)?)));
    flawed.map_or(Ok(()), |(field, flaw)| Err(Cause::Misleading(field.to_owned(), flaw)))
}

/// Returns the places of an index's array fields: in `on`, and in `with`.
fn find_arrays(layout: &Layout) -> Result<(Option<usize>, Vec<usize>), Cause> {
    let sorted_by = &layout.declared().on;
    let arrays = layout.fields().iter().enumerate().filter(|(_, field)| field.path.is_array());
    let (on, with): (Vec<usize>, _) = arrays.map(|(place, _)| place).partition(|place| *place < sorted_by.len());
    match on[..] {
        [one, other, ..] => Err(Cause::TwoArrays(sorted_by[one].clone(), sorted_by[other].clone())),
        _ => Ok((on.first().copied(), with)),
    }
}

impl Declared {
    /// The field of `on` that leads into an array, if there is one. An entity then has any number of rows, and otherwise one with
    /// its values, one that marks it as unreadable, or both.
    pub fn array_field(&self) -> Option<&str> {
        self.array.map(|place| self.definition.on[place].as_str())
    }

    /// The fields of `with` that lead into arrays.
    pub fn list_fields(&self) -> impl Iterator<Item = &str> {
        self.lists.iter().map(|place| self.definition.with[place - self.definition.on.len()].as_str())
    }

    /// True if an answer may lack or misjudge an entity that this index marks as unreadable. `state` is in the present state
    /// version. The `conditions` and the `totalled` fields name stored fields. Conditions on built-in fields count as met.
    pub fn may_miss(&self, state: &serde_json::Value, conditions: &[Condition], totalled: &[String]) -> bool {
        let mut worst = None;
        let mut compares_misfit = false;
        for (place, field) in self.layout.fields().iter().enumerate().filter(|(_, it)| !index::is_built_in(it.name())) {
            let is_own = |stored: &str| index::declared_field(stored) == field.name();
            let own: Vec<_> = conditions.iter().filter(|condition| is_own(&condition.field)).collect();
            let value = Value::in_state(&field.path, state);

            if let Some(misfit) = self.checks.of_value(self.slots[place], &value) {
                worst = worst.max(Some(misfit));
                compares_misfit |= own.iter().any(|it| it.operator.is_bound()) || totalled.iter().any(|it| is_own(it));
            } else if !self.meets(place, &value, &own) {
                return false;
            }
        }

        // Only an entity that surely has its rows is found by the queries that take its wrong value as it is.
        worst != Some(Misfit::Kept) || self.has_arrays() || compares_misfit
    }

    /// True if the value of the field at this place may meet these conditions, which are on it or on its collated form.
    fn meets(&self, place: usize, value: &Value, conditions: &[&Condition]) -> bool {
        let field = &self.layout.fields()[place];
        // An array in `on` has a row for each element, and so meets `ne` with any other one.
        let decided = conditions.iter().filter(|it| self.array != Some(place) || it.operator != Operator::Ne);
        let (plain, collated): (Vec<_>, Vec<_>) =
            decided.map(|it| (*it).clone()).partition(|it| it.field == field.name());

        Condition::all_hold(&plain, value)
            && field.collation().is_none_or(|it| Condition::all_hold(&collated, &it.apply(value.as_bytes())))
    }

    /// False if it has rows for every readable state, and no decision queries it.
    pub fn needs_trial(&self) -> bool {
        self.name.is_some() || self.has_arrays() || !self.checks.is_empty()
    }

    /// Its name, or else the fields of `on`, as in `status+tags`.
    pub fn label(&self) -> String {
        self.name.clone().unwrap_or_else(|| self.definition.on.join("+").replace("[]", ""))
    }

    fn has_arrays(&self) -> bool {
        self.array.is_some() || !self.lists.is_empty()
    }

    fn values<'a>(&self, fields: &'a Fields) -> SmallVec<&'a [u8], FIELDS_MAX> {
        self.slots.iter().map(|slot| fields.get(*slot)).collect()
    }

    /// The rows of an index with array fields. Fails if one has too many distinct values, or the rows are too large.
    fn array_rows(&self, fields: &Fields, id: &str, version: Version) -> Result<Vec<Row>, Excess> {
        let check = |what, size, size_max| if size <= size_max { Ok(()) } else { Err(Excess { what, size, size_max }) };
        let elements = |place: usize| {
            let all = fields.elements(self.slots[place]);
            check(ELEMENTS, all.len(), ELEMENTS_MAX).map(|()| all)
        };
        let lists = self.lists.iter().map(|place| elements(*place).map(|all| Value::list(&all)));
        let lists = lists.collect::<Result<Vec<_>, _>>()?;
        let mut values = self.values(fields);
        for (place, list) in self.lists.iter().zip(&lists) {
            values[*place] = list.as_bytes();
        }
        let value_bytes: usize = values[self.definition.on.len()..].iter().map(|value| value.len()).sum();
        check(INDEX_BYTES, value_bytes, VALUE_BYTES_MAX)?;
        let Some(array) = self.array else { return Ok(vec![self.layout.row(&values, id, version)]) };
        let row = |element| {
            values[array] = element;
            self.layout.row(&values, id, version)
        };
        let elements = elements(array)?;
        check(INDEX_BYTES, elements.len() * value_bytes, VALUES_BYTES_MAX)?;
        let mut rows: Vec<Row> = elements.into_iter().map(row).collect();
        if self.layout.is_collated() {
            // Several elements may spell one time or decimal.
            rows.sort_by(|one, other| one.key.cmp(&other.key));
            rows.dedup_by(|one, other| one.key == other.key);
        }
        check(INDEX_BYTES, rows.iter().map(|row| row.key.len()).sum(), KEYS_BYTES_MAX)?;
        Ok(rows)
    }
}
