//! The indexes of one kind, from its code and from the node's configuration: checks them against the state's schema, and makes an
//! entity's rows. Storing the rows is up to the shard.

use std::sync::Arc;

use smallvec::SmallVec;

use berth_types::ids::Version;
use berth_types::index::{
    self, ELEMENTS_MAX, FIELDS_MAX, INDEXES_MAX, Number, PARENT, Scalar, TENANT, UPDATED, Value, schema,
};

use super::erased::{Kind, State};
use super::extract::{Fields, Paths};

pub use berth_types::index::Definition;
pub use berth_types::index::row::Row;

/// Limit on the keys of one entity in one index. The keys of all its indexes are also stored as one row, which must fit into a
/// message of a snapshot.
const KEYS_BYTES_MAX: usize = 256 * 1024;
/// Limit on the values of `with` in one row. Only arrays reach it, or the next one.
const VALUE_BYTES_MAX: usize = 16 * 1024;
/// Limit on the values of `with` in all rows of one entity in one index.
const VALUES_BYTES_MAX: usize = 1024 * 1024;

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
    /// See [`Definition::rows_hash`].
    pub hash: u64,
    /// The slot of each field.
    slots: Vec<usize>,
    /// The place of the array field in `on`.
    array: Option<usize>,
    /// The places of the array fields in `with`.
    lists: Vec<usize>,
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
    /// No longer returned. Programs may name it.
    #[error("the array field {0:?} is in `with`")]
    ArrayInWith(String),
    #[error(transparent)]
    Definition(#[from] index::Error),
    #[error(transparent)]
    Field(#[from] schema::Error),
}

impl Indexes {
    pub(super) fn new(kind: Arc<dyn Kind>) -> Self {
        Self { kind, declared: Vec::new(), fields: Vec::new(), references: Vec::new(), paths: Paths::default() }
    }

    /// Adds an index. One that is already there is ignored, so that an index can move between configuration and code.
    pub(super) fn add(&mut self, definition: Definition) -> Result<(), Cause> {
        definition.check()?;
        if self.declared.iter().any(|declared| declared.definition == definition) {
            return Ok(());
        }
        if self.declared.len() == INDEXES_MAX {
            return Err(Cause::TooMany);
        }
        for field in definition.fields() {
            schema::types(self.kind.state_schema(), field)?;
        }
        let (array, lists) = self.find_arrays(&definition)?;
        let slots = definition.fields().map(|field| self.slot(field)).collect();
        // A new default changes the rows of entities without an event, so it makes another index.
        let defaults = self.kind.script().map(|script| script.defaults_in(&definition)).unwrap_or_default();
        let source = [self.kind.name(), &defaults].concat();
        let hash = match array.is_some() || !lists.is_empty() {
            false => definition.rows_hash(&source, self.kind.state_version()),
            true => definition.array_rows_hash(&source, self.kind.state_version()),
        };
        self.declared.push(Declared { definition, hash, slots, array, lists });
        Ok(())
    }

    /// Returns the places of the index's array fields: in `on`, and in `with`.
    fn find_arrays(&self, definition: &Definition) -> Result<(Option<usize>, Vec<usize>), Cause> {
        let arrays =
            definition.fields().enumerate().filter(|(_, field)| schema::is_array(self.kind.state_schema(), field));
        let (on, with): (Vec<usize>, _) =
            arrays.map(|(place, _)| place).partition(|place| *place < definition.on.len());
        match on[..] {
            [one, other, ..] => Err(Cause::TwoArrays(definition.on[one].clone(), definition.on[other].clone())),
            _ => Ok((on.first().copied(), with)),
        }
    }

    /// The indexed fields that hold ids of relatives, each with their kind.
    pub fn references(&self) -> impl Iterator<Item = (&str, &str)> {
        self.references.iter().map(|(field, kind)| (field.as_str(), kind.as_str()))
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Declared> {
        self.declared.iter()
    }

    /// Returns an entity's rows, each with the place of its index in [`Self::iter`]. `updated_micros` is the time of its last event.
    ///
    /// An index never refuses a command: without a state, or if its serialization fails or panics, the rows mark the entity as
    /// unreadable. An array that is too large does so only in its own indexes.
    pub fn rows(&self, id: &str, version: Version, updated_micros: u64, state: Option<&State>) -> Vec<(usize, Row)> {
        let mut fields = Fields::new(self.fields.len());
        // A script's entity keeps its old shape until it is migrated.
        let state = state.filter(|state| self.kind.script().is_none_or(|script| !script.is_outdated(state)));
        if state.is_none_or(|state| self.kind.extract(state, &self.paths, &mut fields).is_err()) {
            return (0..self.declared.len()).map(|place| (place, Row::unreadable(id, version))).collect();
        }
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
        let mut rows = Vec::with_capacity(self.declared.len());
        for (place, declared) in self.declared.iter().enumerate() {
            if declared.array.is_none() && declared.lists.is_empty() {
                rows.push((place, declared.row(&declared.values(&fields), id, version)));
            } else {
                let own =
                    declared.array_rows(&fields, id, version).unwrap_or_else(|| vec![Row::unreadable(id, version)]);
                rows.extend(own.into_iter().map(|row| (place, row)));
            }
        }
        rows
    }

    fn slot(&mut self, field: &str) -> usize {
        if let Some(slot) = self.fields.iter().position(|known| known == field) {
            return slot;
        }
        if !index::is_built_in(field) {
            let state = self.kind.state_schema();
            self.paths.add(&schema::path(state, field), self.fields.len());
            self.references.extend(schema::referred_kind(state, field).map(|kind| (field.to_owned(), kind)));
        }
        self.fields.push(field.to_owned());
        self.fields.len() - 1
    }
}

impl Declared {
    /// The field of `on` that leads into an array, if there is one. An entity then has any number of rows, and otherwise exactly one.
    pub fn array_field(&self) -> Option<&str> {
        self.array.map(|place| self.definition.on[place].as_str())
    }

    /// The fields of `with` that lead into arrays.
    pub fn list_fields(&self) -> impl Iterator<Item = &str> {
        self.lists.iter().map(|place| self.definition.with[place - self.definition.on.len()].as_str())
    }

    fn values<'a>(&self, fields: &'a Fields) -> SmallVec<[&'a [u8]; FIELDS_MAX]> {
        self.slots.iter().map(|slot| fields.get(*slot)).collect()
    }

    fn row(&self, values: &[&[u8]], id: &str, version: Version) -> Row {
        let (on, with) = values.split_at(self.definition.on.len());
        Row::new(on, with, id, version)
    }

    /// The rows of an index with array fields. `None` if one has too many distinct values, or the rows are too large.
    fn array_rows(&self, fields: &Fields, id: &str, version: Version) -> Option<Vec<Row>> {
        let elements = |place: usize| Some(fields.elements(self.slots[place])).filter(|all| all.len() <= ELEMENTS_MAX);
        let lists = self.lists.iter().map(|place| Some(Value::list(&elements(*place)?))).collect::<Option<Vec<_>>>()?;
        let mut values = self.values(fields);
        for (place, list) in self.lists.iter().zip(&lists) {
            values[*place] = list.as_bytes();
        }
        let value_bytes: usize = values[self.definition.on.len()..].iter().map(|value| value.len()).sum();
        if value_bytes > VALUE_BYTES_MAX {
            return None;
        }
        let Some(array) = self.array else { return Some(vec![self.row(&values, id, version)]) };
        let row = |element| {
            values[array] = element;
            self.row(&values, id, version)
        };
        let elements = elements(array).filter(|all| all.len() * value_bytes <= VALUES_BYTES_MAX)?;
        let rows: Vec<Row> = elements.into_iter().map(row).collect();
        (rows.iter().map(|row| row.key.len()).sum::<usize>() <= KEYS_BYTES_MAX).then_some(rows)
    }
}
