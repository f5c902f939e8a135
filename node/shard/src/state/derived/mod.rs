//! Derived rows: the feed and the indexes, which every replica builds from the histories in its own store.
//!
//! A *definition* is the feed of one kind, or one index. Nodes may declare different ones, so derived rows are outside the content
//! hash and never affect how a log is applied. [`layout`] describes the rows, and [`View`] reads them.
//!
//! # Invariants
//!
//! 1. A definition is *maintained* while it has a status row. Its rows are then written in the same `Changes` as their events, so
//!    they never lag, and cannot disagree with the events after a crash.
//! 2. While any definition is maintained, every `Changes` also writes the *mark*: the applied entry. If the mark differs from the
//!    shard's head, entries were applied without derived rows, as by an earlier release. All statuses are then void.
//! 3. Rows of definitions that are not maintained are garbage, which a *sweep* removes in small steps. A declared definition is
//!    maintained from the end of a sweep on, so it never starts with old rows. An index without any may begin earlier.
//! 4. A *backfill* then visits the existing entities in the order of their ids, and stores its position with their rows. It reads
//!    without a lock, and skips what has changed since. Only a complete definition may answer, except that the owner builds the
//!    rows of a [wanted] family first, for its own decisions.
//! 5. A deleted entity has no index row. After an erasure, readers see none of the entity's earlier feed rows.
//! 6. After a split, the halves share all rows but the statuses and the mark. Each writes and removes only those of its own
//!    entities. A step that began before the split writes nothing, because the shard has a new generation. Index rows then move
//!    to a range of their own for each half; see [`separation`].
//! 7. The index rows of a kind in Rust depend on its shape. A status names the shape that has computed them all. Any other shape
//!    removes that status with its first write, and rewrites the rows in place while they go on answering.
//!
//! A deployment changes the definitions as a restart would. Without definitions, no row is written.

mod definitions;
pub(crate) mod differences;
pub(crate) mod families;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub(crate) mod history;
pub(crate) mod layout;
pub(crate) mod maintained;
mod progress;
pub(crate) mod recent;
mod relations;
pub(crate) mod separation;
mod unbuilt;
pub(crate) mod view;
pub(crate) mod wanted;

pub(crate) use definitions::UNIQUE_KIND;
pub use definitions::{Activity, Definitions, Error, Settings};
pub use layout::{FeedRow, IndexKeys};
pub(crate) use maintained::Maintained;
pub use separation::IndexRange;
pub use unbuilt::Walk;
pub use view::{HeldView, Progress, View, Viewer};
