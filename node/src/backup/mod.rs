//! Connects a node with its archives: it writes to one, and may begin a new cluster from one. The crate `berth-node-archive` has
//! the formats.

pub(crate) mod archives;
pub(crate) mod archiving;
pub(crate) mod beginning;
mod copies;
pub(crate) mod restore;
pub(crate) mod timelines;
