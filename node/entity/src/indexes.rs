//! The indexes of one kind, from its code and from the node's configuration: checks them against the state's schema, and makes an
//! entity's rows. Storing the rows is up to the shard.

use std::sync::Arc;

use smallvec::SmallVec;

use berth_types::ids::Version;
use berth_types::index::{self, FIELDS_MAX, INDEXES_MAX, Number, Scalar, TENANT, UPDATED, schema};

use super::erased::{Kind, State};
use super::extract::{Fields, Paths};

pub use berth_types::index::Definition;
pub use berth_types::index::row::Row;

/// The indexes of a kind, in the order of their declaration.
#[derive(Clone, Debug)]
pub struct Indexes {
    kind: Arc<dyn Kind>,
    declared: Vec<Declared>,
    /// The distinct fields of all indexes. Each is extracted once, into the slot with its position.
    fields: Vec<String>,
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
    #[error(transparent)]
    Definition(#[from] index::Error),
    #[error(transparent)]
    Field(#[from] schema::Error),
}

impl Indexes {
    pub(super) fn new(kind: Arc<dyn Kind>) -> Self {
        Self { kind, declared: Vec::new(), fields: Vec::new(), paths: Paths::default() }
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
        let slots = definition.fields().map(|field| self.slot(field)).collect();
        let hash = definition.rows_hash(self.kind.name(), self.kind.state_version());
        self.declared.push(Declared { definition, hash, slots });
        Ok(())
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Declared> {
        self.declared.iter()
    }

    /// Returns an entity's row in each index, in the order of [`Self::iter`]. `updated_micros` is the time of its last event.
    ///
    /// An index never refuses a command: without a state, or if its serialization fails or panics, the rows mark the entity as
    /// unreadable.
    pub fn rows(&self, id: &str, version: Version, updated_micros: u64, state: Option<&State>) -> Vec<Row> {
        let mut fields = Fields::new(self.fields.len());
        if state.is_none_or(|state| self.kind.extract(state, &self.paths, &mut fields).is_err()) {
            return vec![Row::unreadable(id, version); self.declared.len()];
        }
        for (slot, field) in self.fields.iter().enumerate() {
            match (field.as_str(), index::tenant(id)) {
                (UPDATED, _) => fields.set(slot, &Scalar::Number(Number::Integer(updated_micros.into()))),
                (TENANT, Some(tenant)) => fields.set(slot, &Scalar::Text(tenant.into())),
                _ => {}
            }
        }
        let row = |declared: &Declared| {
            let values: SmallVec<[&[u8]; FIELDS_MAX]> = declared.slots.iter().map(|slot| fields.get(*slot)).collect();
            let (on, with) = values.split_at(declared.definition.on.len());
            Row::new(on, with, id, version)
        };
        self.declared.iter().map(row).collect()
    }

    fn slot(&mut self, field: &str) -> usize {
        if let Some(slot) = self.fields.iter().position(|known| known == field) {
            return slot;
        }
        if field != UPDATED && field != TENANT {
            self.paths.add(field, self.fields.len());
        }
        self.fields.push(field.to_owned());
        self.fields.len() - 1
    }
}
