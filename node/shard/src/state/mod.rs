//! What every replica derives from the log: the state machine, entities in memory, idempotency keys and the shard's time.

pub mod entities;
pub mod extensions;
pub mod filter;
pub mod halves;
pub mod incarnation;
pub mod machine;
pub(crate) mod refold;
pub mod residency;
pub mod segments;
pub mod summary;
pub mod time;
mod transfer;
pub mod window;
