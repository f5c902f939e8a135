//! Entries of a shard's Raft log.

use std::sync::Arc;

use bytes::Bytes;

use berth_shared::ids::{LogId, ReplicaId, ShardId, Term};

use crate::record::{Batch, Record};

/// One entry of a shard's log. Cheap to clone.
#[derive(Clone, Debug, PartialEq)]
pub struct Entry {
    pub log_id: LogId,
    pub payload: Payload,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Payload {
    /// First entry of a new leader's term.
    Blank,
    /// Decided records, kept decoded so that applying recent entries needs no decoding.
    Batch(Arc<Batch>),
    /// Members of the group, in the encoding of the consensus adapter.
    Membership(Bytes),
}

/// Vote of a replica: the candidate that it supports, or the leader that it follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: Term,
    pub replica: ReplicaId,
    /// True if a majority granted it.
    pub committed: bool,
}

/// Bounds of a shard's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    pub last_purged: Option<LogId>,
    /// The newest entry, or the last purged one if there is none.
    pub last: Option<LogId>,
}

/// Size of a shard's log on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardSize {
    pub shard: ShardId,
    pub entries: u64,
    pub bytes: u64,
}

impl Entry {
    /// Approximate memory use of the entry.
    pub(super) fn memory_bytes(&self) -> usize {
        let payload = match &self.payload {
            Payload::Blank => 0,
            Payload::Batch(batch) => batch.bytes().len() + std::mem::size_of_val(batch.records()) + size_of::<Batch>(),
            Payload::Membership(bytes) => bytes.len(),
        };
        let keys = match &self.payload {
            Payload::Batch(batch) => batch.records().iter().map(key_memory_bytes).sum(),
            Payload::Blank | Payload::Membership(_) => 0,
        };
        size_of::<Self>() + payload + keys
    }
}

fn key_memory_bytes(record: &Record) -> usize {
    record.key.as_str().len() + 2 * size_of::<usize>()
}
