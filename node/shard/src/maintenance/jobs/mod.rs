//! The jobs that the [driver](super::driver) runs. Each is a type that owns its state.
//!
//! The node takes the public ones through its replicas, one at a time. [`Owner`] runs the others while this node owns the
//! shard. Those store a mark from which the next owner continues, or have steps that can be repeated.

mod backfilling;
pub mod claiming;
mod erasing;
mod forgetting;
mod indexing;
mod left_behind;
mod migrating;
mod owner;
pub mod recounting;
mod refolding;
mod renewing;
mod starting;
mod sweeping;
pub mod trimming;
mod undeleting;

pub use backfilling::Backfilling;
pub use forgetting::{Age, Forgetting};
pub use owner::Owner;
pub use recounting::Recounting;
pub use refolding::Refolding;
pub use trimming::Trimming;
