//! Work on a shard that no request asks for: hand-offs, splits, preloading, the recounting of inherited keys, the backfill
//! of derived rows, the healing of states, the removal of old events, and the digests by which replicas are compared.

pub(crate) mod derived;
pub mod digests;
pub mod hand_off;
mod healing;
pub(crate) mod recounting;
pub mod split;
pub(crate) mod trimming;
mod unread;
pub(crate) mod warming;
