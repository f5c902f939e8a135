//! How full a node is: its disk, its idempotency keys, its archive, and the shards that it owns. Plain values, which gateways collect
//! for the console.
//!
//! A change of any type here is a change of the wire, as in [`crate::protocol::message`].

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CapacityReport {
    /// Peer address, `host:port`.
    pub address: String,
    /// `None` if the disk does not say how large it is.
    pub disk: Option<DiskView>,
    pub store_bytes: u64,
    pub journal_bytes: u64,
    /// Idempotency keys of all its replicas.
    pub keys: u64,
    pub key_bytes: u64,
    /// The memory that the keys may take.
    pub key_bytes_max: u64,
    /// `None` if the node writes no archive.
    pub archive: Option<ArchiveView>,
    /// The setting `cluster.shard_size`.
    pub shard_bytes_max: u64,
    /// The shards that the node owns.
    pub shards: Vec<ShardSizeView>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DiskView {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Free pages in the store's file, as far as they count as room.
    pub reusable_bytes: u64,
    /// With less room than this, the disk counts as full.
    pub reserve_bytes: u64,
    /// Loss of free space at the speed of the last hours; 0 if there is none. `None` in the node's first hour.
    pub bytes_per_day: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ArchiveView {
    /// Age of the oldest write that may be missing in the archive. `None` if a shard of the node cannot be restored from it.
    pub lag_millis: Option<u64>,
    /// Why a restore would not find this cluster, for people.
    pub obstacle: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ShardSizeView {
    pub shard: u16,
    /// Idempotency keys.
    pub keys: u64,
    /// `None` until the shard has been measured.
    pub measured: Option<Measurement>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Measurement {
    /// Entities that are not deleted.
    pub entities: u64,
    /// Keys and rows of one replica, without the free space in their pages.
    pub bytes: u64,
    pub seconds_ago: u64,
}
