//! Work on a shard that no request asks for: hand-offs, preloading, and the removal of old events.

pub mod hand_off;
pub(crate) mod trimming;
pub(crate) mod warming;
