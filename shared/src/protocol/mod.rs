//! What gateways and nodes say to each other: the peer protocol, its messages, and the tokens and keys that travel in them.

pub mod access;
pub mod canonical;
pub mod changes;
pub mod feed;
pub mod idempotency_key;
pub mod message;
pub mod peer;
pub mod presence;
pub mod query;
pub mod replicas;
pub mod sequence;
pub mod session;
pub mod shard_map;
pub mod shard_set;
pub mod tags;
pub mod views;
