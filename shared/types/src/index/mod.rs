//! Secondary indexes, as kinds, shards and gateways all see them: their definitions, the values of their fields, the layout of
//! their rows, and the conditions that select rows. Pure.

mod bounds;
mod clause;
mod collation;
mod condition;
mod field;
mod folding;
mod layout;
pub mod row;
#[cfg(test)]
mod tests;
mod time;
mod value;
mod words;

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

pub use clause::Clause;
pub use collation::Collation;
pub use condition::{CONDITIONS_MAX, Condition, Filter, IN_VALUES_MAX, Operator};
pub use field::{FieldError, TypedField};
pub use layout::Layout;
pub use value::{Number, Scalar, TEXT_BYTES_MAX, Value};
pub use words::Words;

/// The field with the time of an entity's last event. Its value is an integer: microseconds since 1970.
pub const UPDATED: &str = "@updated";
/// The field with an entity's id up to its first slash, which is not included. It is null for an id without a slash, because the
/// prefix `acme/` gives no right to the id `acme`.
pub const TENANT: &str = "@tenant";
/// The field with an entity's id up to its last slash, which for a child is its parent's id. It is null for an id without a slash.
pub const PARENT: &str = "@parent";

/// Limit on the indexes of a kind.
pub const INDEXES_MAX: usize = 8;
/// Limit on the fields of an index, in `on` and `with` together.
pub const FIELDS_MAX: usize = 8;
/// Limit on the fields of a row, which has those with a [`Collation`] twice.
pub const STORED_FIELDS_MAX: usize = 2 * FIELDS_MAX;
/// Limit on the distinct elements of an indexed array. Every change of an entity rewrites the row of each.
pub const ELEMENTS_MAX: usize = 256;
/// Limit on the length of a field's path.
pub const PATH_BYTES_MAX: usize = 256;

/// The fields of an index. A field is a dotted path in the state, [`UPDATED`], [`TENANT`] or [`PARENT`]. One field of `on` may lead
/// into an array, as `tags[]` and `items[].sku` do. An entity then has a row for each distinct value of that field. In `with`, any
/// field may, and the row has all its values.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Definition {
    /// The fields by which rows are sorted. The id decides between rows with equal values.
    pub on: Vec<String>,
    /// Further fields that each row carries, for conditions and totals.
    pub with: Vec<String>,
}

/// Reasons why fields do not form an index, whatever the kind.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("`on` is empty; name at least one field to sort by")]
    NoField,
    #[error("it has {0} fields, and the maximum is {FIELDS_MAX}")]
    TooManyFields(usize),
    #[error("the field {0:?} appears twice; remove one")]
    Repeated(String),
    #[error("the field {0:?} is unknown; the fields that begin with '@' are {UPDATED}, {TENANT} and {PARENT}")]
    Reserved(String),
    #[error("a field is longer than {PATH_BYTES_MAX} bytes")]
    TooLong,
    #[error(
        "the field {0:?} is not a path such as address.city: names must not be empty or contain ':', ',' or control \
        characters, and the first must not begin with '-'"
    )]
    Path(String),
}

impl Definition {
    pub fn new(on: &[&str], with: &[&str]) -> Self {
        let owned = |fields: &[&str]| fields.iter().map(|field| (*field).to_owned()).collect();
        Self { on: owned(on), with: owned(with) }
    }

    /// The fields of `on`, then those of `with`.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        self.on.iter().chain(&self.with).map(String::as_str)
    }

    /// The place of a field among [`Self::fields`].
    pub fn position(&self, field: &str) -> Option<usize> {
        self.fields().position(|known| known == field)
    }

    /// True if this index can answer everything that `other` can, in the same order.
    pub fn covers(&self, other: &Self) -> bool {
        self.on == other.on && other.with.iter().all(|field| self.with.contains(field))
    }

    /// True for the [stored](Layout::stored) fields of an index with times or decimals.
    pub fn is_collated(&self) -> bool {
        self.fields().any(|field| declared_field(field) != field)
    }

    /// The index as its kind declares it, if these are its [stored](Layout::stored) fields.
    pub fn as_declared(&self) -> Cow<'_, Self> {
        if !self.is_collated() {
            return Cow::Borrowed(self);
        }
        let on = self.on.iter().map(|field| declared_field(field).to_owned()).collect();
        let mut declared = Self { on, with: Vec::new() };
        for field in self.with.iter().map(|field| declared_field(field)) {
            // One more than an index may have is enough for a refusal.
            if declared.with.len() <= FIELDS_MAX && declared.position(field).is_none() {
                declared.with.push(field.to_owned());
            }
        }
        Cow::Owned(declared)
    }

    /// Identifies the stored rows of this index. They are rebuilt if the kind's state version or the layout of rows changes.
    pub fn rows_hash(&self, kind: &str, state_version: u32) -> u64 {
        // The separators are unambiguous, because kinds do not contain them, and fields only before a collation.
        let (on, with) = (self.on.join(","), self.with.join(","));
        xxh3_64(format!("{}:{kind}:{state_version}:{on}:{with}", row::LAYOUT).as_bytes())
    }

    /// The same for an index with an array field. Programs without such indexes take `tags[]` for the name of a member. With a
    /// hash of its own, neither takes the other's rows for its own, after a rollback or from a snapshot.
    pub fn array_rows_hash(&self, kind: &str, state_version: u32) -> u64 {
        xxh3_64(format!("{}:array", self.rows_hash(kind, state_version)).as_bytes())
    }

    pub fn check(&self) -> Result<(), Error> {
        if self.on.is_empty() {
            return Err(Error::NoField);
        }
        if self.fields().count() > FIELDS_MAX {
            return Err(Error::TooManyFields(self.fields().count()));
        }
        for (place, field) in self.fields().enumerate() {
            check_field(field)?;
            if self.position(field) != Some(place) {
                return Err(Error::Repeated(field.to_owned()));
            }
        }
        Ok(())
    }
}

/// Checks the spelling of a field. The characters that it excludes are separators in the parameters of a query.
pub fn check_field(field: &str) -> Result<(), Error> {
    if field.len() > PATH_BYTES_MAX {
        return Err(Error::TooLong);
    }
    if field.starts_with('@') && !is_built_in(field) {
        return Err(Error::Reserved(field.to_owned()));
    }
    let has_separator = field.starts_with('-') || field.contains(|c: char| c == ':' || c == ',' || c.is_control());
    if has_separator || field.split('.').any(str::is_empty) {
        return Err(Error::Path(field.to_owned()));
    }
    Ok(())
}

/// The declared field whose values a [stored](Layout::stored) one has.
pub fn declared_field(stored: &str) -> &str {
    stored.split_once(collation::SEPARATOR).map_or(stored, |(field, _)| field)
}

/// True for the fields that every entity has, whatever its state.
pub fn is_built_in(field: &str) -> bool {
    matches!(field, UPDATED | TENANT | PARENT)
}

/// The tenant of an id; see [`TENANT`].
pub fn tenant(id: &str) -> Option<&str> {
    id.split_once('/').map(|(tenant, _)| tenant)
}

/// The value of [`PARENT`] for an id.
pub fn parent(id: &str) -> Option<&str> {
    id.rsplit_once('/').map(|(parent, _)| parent)
}

/// Prints the fields on one line, as in `on = ["status"], with = ["totalCents"]`.
impl fmt::Display for Definition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "on = {:?}", self.on)?;
        if self.with.is_empty() { Ok(()) } else { write!(f, ", with = {:?}", self.with) }
    }
}
