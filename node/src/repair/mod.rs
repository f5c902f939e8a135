//! Repairs a node whose files are damaged, without an operator. Damage that is found while the node runs ends the process, so every
//! repair begins at a start.
//!
//! | damaged | [`opening`] | afterwards |
//! | --- | --- | --- |
//! | store | copies the readable shards to a new one | The others are replayed from their logs if [`gaps`] can, and else [`mending`] fetches them from other nodes. |
//! | journal | begins a new one, under new replica ids | Owners replace the former members, as after a lost disk. |
//!
//! The damaged files are kept until [`majority`] shows that the cluster has everything without them. Until then, [`room`] limits
//! what is replayed.
//!
//! The files of an older copy of the disk are whole, and stay. [`confirming`] binds their replicas to what they may have forgotten.

pub(crate) mod confirming;
mod floor;
pub(crate) mod gaps;
pub(crate) mod history;
mod majority;
pub(crate) mod mending;
pub(crate) mod opening;
mod room;
