//! Builds and removes [derived rows](crate::state::derived) in the background.

mod backfill;
pub(crate) mod family;
mod omitted;
mod removal;
