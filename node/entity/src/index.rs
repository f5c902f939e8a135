//! The declaration of an index in a kind.

use berth_types::index::Definition;

/// An index of a kind's entities, for queries and totals; see [`Entity::INDEXES`](super::Entity::INDEXES).
///
/// A field is a dotted path in the state's JSON, `@updated` (the time of the last event) or `@tenant` (the id up to its first slash).
/// An index has at most 8 fields.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Index;
///
/// // For ?where=status:eq:open&where=totalCents:gt:10000&order=-@updated
/// const INDEXES: &[Index] = &[Index::on(&["status", "@updated"]).with(&["totalCents"])];
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Index {
    on: &'static [&'static str],
    with: &'static [&'static str],
}

impl Index {
    /// An index that is sorted by these fields. A query fixes leading ones with `eq`, and is ordered by the next.
    pub const fn on(fields: &'static [&'static str]) -> Self {
        Self { on: fields, with: &[] }
    }

    /// Sets further fields that each row carries. Queries can return, test and total them, but not order by them.
    #[must_use]
    pub const fn with(self, fields: &'static [&'static str]) -> Self {
        Self { with: fields, ..self }
    }

    pub(super) fn definition(&self) -> Definition {
        Definition::new(self.on, self.with)
    }
}
