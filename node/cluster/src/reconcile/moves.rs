//! Tracks the current and the last step of each shard move on this node, for status views.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use berth_shared::ids::{NodeId, ShardId};

/// Shared by the reconciler and the reporter.
#[derive(Debug, Default)]
pub struct Moves {
    current: Mutex<BTreeMap<ShardId, Current>>,
    /// Kept after a shard has gone to another owner, which does not know of the step. Bounded by the number of shards.
    last: Mutex<BTreeMap<ShardId, Last>>,
    /// Why owned shards have not reached the plan's count yet.
    split_waits: Mutex<BTreeMap<ShardId, String>>,
}

/// The current step of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Current {
    pub step: &'static str,
    pub target: NodeId,
    /// Wall clock, in microseconds since 1970.
    pub from_micros: u64,
}

/// A completed step of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Last {
    pub step: &'static str,
    pub target: NodeId,
    /// Wall clock, in microseconds since 1970.
    pub ended_micros: u64,
}

impl Moves {
    /// The current step of `shard`, if this node owns and moves it.
    pub fn current(&self, shard: ShardId) -> Option<Current> {
        self.current.lock().get(&shard).copied()
    }

    /// The last step that this node completed as the owner.
    pub fn last(&self, shard: ShardId) -> Option<Last> {
        self.last.lock().get(&shard).copied()
    }

    /// The reason why `shard` does not split at the moment, if this node owns it and the plan wants it split.
    pub fn split_waits(&self, shard: ShardId) -> Option<String> {
        self.split_waits.lock().get(&shard).cloned()
    }

    /// Number of moves under way.
    pub fn len(&self) -> usize {
        self.current.lock().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Sets the shard's current step. Returns whether it is a new one.
    pub(super) fn begin(&self, shard: ShardId, step: &'static str, target: NodeId, wall_micros: u64) -> bool {
        let mut current = self.current.lock();
        let is_same = |known: &Current| (known.step, known.target) == (step, target);
        if current.get(&shard).is_some_and(is_same) {
            return false;
        }
        current.insert(shard, Current { step, target, from_micros: wall_micros });
        true
    }

    /// Records that the current step has succeeded.
    pub(super) fn done(&self, shard: ShardId, step: &'static str, wall_micros: u64) {
        let Some(Current { target, .. }) = self.current(shard).filter(|current| current.step == step) else { return };
        self.last.lock().insert(shard, Last { step, target, ended_micros: wall_micros });
    }

    /// Sets the reason why a split waits. Returns whether it is a new one.
    pub(super) fn set_split_waits(&self, shard: ShardId, reason: Option<&str>) -> bool {
        let mut waits = self.split_waits.lock();
        match reason {
            Some(reason) => waits.insert(shard, reason.to_owned()).is_none_or(|before| before != reason),
            None => {
                waits.remove(&shard);
                false
            }
        }
    }

    pub(super) fn end(&self, shard: ShardId) {
        self.current.lock().remove(&shard);
    }

    /// Drops the current steps of all other shards, which are no longer owned here.
    pub(super) fn retain(&self, is_owned: impl Fn(ShardId) -> bool) {
        self.current.lock().retain(|shard, _| is_owned(*shard));
        self.split_waits.lock().retain(|shard, _| is_owned(*shard));
    }
}
