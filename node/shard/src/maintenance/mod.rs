//! Work on a shard that no request asks for: hand-offs, splits, preloading, the recounting of inherited keys, the backfill
//! of derived rows, and the removal of old events.

mod derived;
pub mod hand_off;
pub(crate) mod recounting;
pub mod split;
pub(crate) mod trimming;
pub(crate) mod warming;
