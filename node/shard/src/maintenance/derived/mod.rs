//! Builds and removes [derived rows](crate::state::derived) in the background.

pub mod backfill;
pub(crate) mod family;
pub mod omitted;
mod removal;
