//! Newtypes for numeric ids, so that they cannot be confused.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

/// A cluster. The id is random, chosen at the first start, and shown as 32 hexadecimal digits.
///
/// If the installation has a name (`cluster.id`), the upper half is a hash of it. The lower half is 0 in the id that a pod
/// sends before it has found its cluster, when it knows only the name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

/// A node. The id is random, belongs to a data directory, and is never reused: a fresh disk is a fresh node. Shown as 16
/// hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeId(pub u64);

/// One replica of one shard. The id is never reused: it is random, and stored by the node that creates the replica. The first
/// replicas of a shard have the id of their node. Shown as 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

/// A hash partition of all entity keys, counted from 0. Each shard is one Raft group. A split halves its keys ([`crate::part`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ShardId(pub u16);

/// The shard that holds the cluster's plan. Users' shards never have this number: there are at most 16,384, counted from 0.
pub const SYSTEM_SHARD: ShardId = ShardId(u16::MAX);

/// One client request as a gateway sees it; all of the gateway's attempts at it carry the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestId(pub u128);

/// Number of events an entity has had; 0 is an entity without events. Also its entity tag in HTTP.
pub type Version = u64;

/// Raft term of a shard's group.
pub type Term = u64;

/// Index in the Raft log of a shard's group.
pub type LogIndex = u64;

/// Position of an entry in the Raft log of a shard's group. It identifies the entry, because a term has one leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    pub term: Term,
    pub index: LogIndex,
}

impl ClusterId {
    /// Stands for any cluster of the installation with this name.
    pub fn of_installation(name: &str) -> Self {
        Self(u128::from(xxh3_64(name.as_bytes())) << 64)
    }

    /// Id of a new cluster.
    pub fn new(installation: Option<Self>, random: u128) -> Self {
        installation.map_or(Self(random), |installation| Self(installation.0 | u128::from((random as u64).max(1))))
    }

    /// True if this names one cluster, and not any of an installation.
    pub fn is_founded(self) -> bool {
        self.0 as u64 != 0
    }

    /// True if the two may be the same cluster.
    pub fn fits(self, other: Self) -> bool {
        self == other || (self.0 >> 64 == other.0 >> 64 && !(self.is_founded() && other.is_founded()))
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Parses hexadecimal digits, as `Display` writes them.
impl FromStr for ClusterId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u128::from_str_radix(text, 16).map(Self)
    }
}

/// Parses hexadecimal digits, as `Display` writes them.
impl FromStr for NodeId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
