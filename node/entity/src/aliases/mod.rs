//! The names that a type in Rust reads although its schema lacks them, which are serde's aliases. Pure.
//!
//! Serde has no reflection, so these modules try the type's own parser:
//!
//! - [`listed`] collects the names that a type passes to its deserializer. That needs no data, but it does not reach
//!   into the parts that serde buffers: flattened structs, and enums with `tag` or `untagged`.
//! - [`survey`] explains the undeclared names of one value, wherever they are, by parsing edited copies of it.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub(crate) mod listed;
pub(crate) mod stored;
pub(crate) mod survey;
#[cfg(test)]
mod tests;
