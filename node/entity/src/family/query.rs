//! A query as a kind in Rust writes it, and the rows that it gets. Pure. The answers come from [`super::querying`].

use serde::Serialize;
use serde_json::Value;

use berth_types::index::{Clause, Operator};

/// A query on a [named index](crate::Index::named), for [`Context::query`](crate::Context::query). All its conditions must hold.
/// Rows come in the order of the index, and the id decides between equal ones.
///
/// A value is compared in the form that it has in the state's JSON. Conditions on the leading fields of the index narrow the range
/// that is scanned, and all others only filter it.
///
/// ```
/// # mod berth_node { pub use berth_node_entity as entity; }
/// use berth_node::entity::{Index, Query};
///
/// const INDEXES: &[Index] = &[Index::on(&["@tenant", "room", "start"]).with(&["end"]).named("room")];
///
/// let (start, end, longest) = (900, 930, 240);
/// let overlapping = Query::index("room").eq("room", "a").gt("start", start - longest).lt("start", end).gt("end", start).limit(1);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Query {
    pub(crate) index: String,
    pub(crate) clauses: Vec<Clause>,
    pub(crate) limit: Option<usize>,
    pub(crate) is_descending: bool,
    pub(crate) after: Option<String>,
    /// False if the value of a condition could not be written as JSON.
    pub(crate) is_json: bool,
}

/// An entity that a query has found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row<S> {
    pub id: String,
    pub state: S,
    /// The row's place in its index, for [`Query::after`]. It may be stored, and stays valid when the index is rebuilt.
    pub position: String,
}

impl Query {
    /// Begins a query on the index with this name.
    pub fn index(name: impl Into<String>) -> Self {
        Self { index: name.into(), clauses: Vec::new(), limit: None, is_descending: false, after: None, is_json: true }
    }

    pub fn eq(self, field: &str, value: impl Serialize) -> Self {
        self.and(field, Operator::Eq, serde_json::to_value(value))
    }

    pub fn ne(self, field: &str, value: impl Serialize) -> Self {
        self.and(field, Operator::Ne, serde_json::to_value(value))
    }

    /// Like the other comparisons of order, it never matches null.
    pub fn lt(self, field: &str, value: impl Serialize) -> Self {
        self.and(field, Operator::Lt, serde_json::to_value(value))
    }

    pub fn le(self, field: &str, value: impl Serialize) -> Self {
        self.and(field, Operator::Le, serde_json::to_value(value))
    }

    pub fn gt(self, field: &str, value: impl Serialize) -> Self {
        self.and(field, Operator::Gt, serde_json::to_value(value))
    }

    pub fn ge(self, field: &str, value: impl Serialize) -> Self {
        self.and(field, Operator::Ge, serde_json::to_value(value))
    }

    /// The field must be a text with this beginning.
    pub fn prefix(self, field: &str, text: &str) -> Self {
        self.and(field, Operator::Prefix, Ok(text.into()))
    }

    /// The field must have one of these values. Without any, nothing matches.
    pub fn one_of(self, field: &str, values: impl IntoIterator<Item = impl Serialize>) -> Self {
        self.and(field, Operator::In, values.into_iter().map(serde_json::to_value).collect())
    }

    /// Returns only the first matches. Without a limit, the query returns all of them, or fails the command if they are too many.
    pub fn limit(self, count: usize) -> Self {
        Self { limit: Some(count), ..self }
    }

    /// Reverses the order.
    pub fn descending(self) -> Self {
        Self { is_descending: true, ..self }
    }

    /// Continues behind the row with this [position](Row::position), which need not exist any more.
    pub fn after(self, position: impl Into<String>) -> Self {
        Self { after: Some(position.into()), ..self }
    }

    fn and(mut self, field: &str, operator: Operator, value: serde_json::Result<Value>) -> Self {
        self.is_json &= value.is_ok();
        self.clauses.push(Clause { field: field.to_owned(), operator, value: value.unwrap_or_default() });
        self
    }
}
