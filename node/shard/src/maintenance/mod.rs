//! Work on a shard that no request asks for: hand-offs, splits, preloading, the recounting of inherited keys, and the removal of old events.

pub mod hand_off;
pub(crate) mod recounting;
pub mod split;
pub(crate) mod trimming;
pub(crate) mod warming;
