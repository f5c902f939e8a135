//! The first bytes of the derived rows that belong to entities. `berth_node_shard::derived` has their layouts.

pub const FEED: u8 = 1;
pub const INDEX: u8 = 2;
pub const KEYS: u8 = 3;
pub const PURGE: u8 = 4;

/// Length of the lane and the hash with which the keys of an index begin.
pub const INDEX_PREFIX_BYTES: usize = 9;
