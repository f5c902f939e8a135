//! Snapshots of whole shards, for other nodes and for the archive. [`crate::store`] has their layout.
//!
//! [`snapshot`] reads one, [`chunk`] encodes it, and [`staging`] receives it. [`parts`] divides one among other shards,
//! and [`redaction`] takes erased data out of one.

pub(super) mod chunk;
pub(super) mod parts;
pub(super) mod redaction;
pub(super) mod snapshot;
pub(super) mod staging;
