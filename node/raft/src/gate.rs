//! Keeps a node that may have lost votes and entries out of its groups. It only enforces that; the node decides when to open it.
//!
//! After a start, no message passes to or from a peer until that peer has said how far it knows this node's journal to have come.
//! If the journal has gone back, each replica is *held* until its shard's other replicas have confirmed what it may have forgotten.
//! A held replica is open, so that an operator can recover it, but it neither sends nor accepts messages.

use std::collections::BTreeSet;

use parking_lot::RwLock;

use berth_shared::ids::{NodeId, ShardId};

/// Open for all messages by default.
#[derive(Debug, Default)]
pub struct PeerGate(RwLock<State>);

#[derive(Debug, Default)]
struct State {
    /// If set, only these peers pass. Bounded by the nodes that this one has met since its start.
    admitted: Option<BTreeSet<NodeId>>,
    /// If set, the replicas of all other shards are held. That includes the halves of splits that this node has yet to apply.
    confirmed: Option<BTreeSet<ShardId>>,
}

impl PeerGate {
    /// Stops the messages of each peer until [`Self::admit`] is called for it.
    pub fn require_admission(&self) {
        self.0.write().admitted.get_or_insert_default();
    }

    pub fn admit(&self, node: NodeId) {
        if let Some(admitted) = &mut self.0.write().admitted {
            admitted.insert(node);
        }
    }

    /// Holds the replicas of all shards except the `confirmed` ones. `None` holds no replica.
    pub fn hold_all_except(&self, confirmed: Option<BTreeSet<ShardId>>) {
        self.0.write().confirmed = confirmed;
    }

    pub fn confirm(&self, shard: ShardId) {
        if let Some(confirmed) = &mut self.0.write().confirmed {
            confirmed.insert(shard);
        }
    }

    /// The shards that are not held. `None` if none is held.
    pub fn confirmed(&self) -> Option<BTreeSet<ShardId>> {
        self.0.read().confirmed.clone()
    }

    pub fn holds(&self, shard: ShardId) -> bool {
        self.0.read().confirmed.as_ref().is_some_and(|confirmed| !confirmed.contains(&shard))
    }

    /// True if the replica of `shard` may exchange messages with `node`.
    pub(super) fn passes(&self, shard: ShardId, node: Option<NodeId>) -> bool {
        let state = self.0.read();
        let is_admitted = |admitted: &BTreeSet<NodeId>| node.is_some_and(|node| admitted.contains(&node));

        state.admitted.as_ref().is_none_or(is_admitted)
            && state.confirmed.as_ref().is_none_or(|confirmed| confirmed.contains(&shard))
    }
}
