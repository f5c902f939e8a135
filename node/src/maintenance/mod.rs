//! Background tasks that keep a node's data and its knowledge of the cluster up to date.

pub(crate) mod backfill;
pub(crate) mod compaction;
pub(crate) mod consumers;
pub(crate) mod cursors;
pub(crate) mod forgetting;
pub(crate) mod incarnations;
pub(crate) mod recounting;
pub(crate) mod renewal;
pub(crate) mod retention;
pub(crate) mod rewrites;
pub(crate) mod system_shard;
pub(crate) mod tombstones;
pub(crate) mod version;
