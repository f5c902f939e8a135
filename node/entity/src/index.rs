//! The declaration of an index in a kind.

use berth_types::index::Definition;

/// An index of a kind's entities, for queries and totals; see [`Entity::INDEXES`](super::Entity::INDEXES).
///
/// A field is a dotted path in the state's JSON, `@updated` (the time of the last event), `@tenant` (the id up to its first slash)
/// or `@parent` (the id up to its last slash). An index has at most 8 fields.
///
/// One field of [`Index::on`] may lead into an array, as `tags[]` and `items[].sku` do. Queries must fix it with `eq`, and totals
/// may group by it. A command that would give it more than [`Index::ELEMENTS_MAX`] distinct elements gets `too-large`.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::Index;
///
/// // For ?where=status:eq:open&where=totalCents:gt:10000&order=-@updated
/// const INDEXES: &[Index] = &[Index::on(&["status", "@updated"]).with(&["totalCents"])];
/// // For ?where=tags[]:eq:tea&order=priceCents
/// const BY_TAG: &[Index] = &[Index::on(&["tags[]", "priceCents"])];
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Index {
    on: &'static [&'static str],
    with: &'static [&'static str],
    pub(super) name: Option<&'static str>,
}

impl Index {
    /// The most distinct elements that an indexed array may have.
    pub const ELEMENTS_MAX: usize = berth_types::index::ELEMENTS_MAX;

    /// An index that is sorted by these fields. A query fixes leading ones with `eq`, and is ordered by the next.
    pub const fn on(fields: &'static [&'static str]) -> Self {
        Self { on: fields, with: &[], name: None }
    }

    /// Sets further fields that each row carries. Queries can return, test and total them, but not order by them.
    /// An array field here is a filter: `tags[]:eq:tea` holds if some element is `tea`.
    #[must_use]
    pub const fn with(self, fields: &'static [&'static str]) -> Self {
        Self { with: fields, ..self }
    }

    /// Lets the decisions of the family [query](super::Context::query) the index by this name, in the form `[a-z][a-z0-9-]{0,63}`.
    /// The kind must have a parent. The index must begin with `@tenant` or `@parent`, and cannot have `@updated`. Naming an index
    /// does not rebuild it.
    #[must_use]
    pub const fn named(self, name: &'static str) -> Self {
        Self { name: Some(name), ..self }
    }

    pub(super) fn definition(&self) -> Definition {
        Definition::new(self.on, self.with)
    }
}
