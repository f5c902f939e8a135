//! Counts the requests that run at each node or wait for it, so that a silent node cannot take all places of the gateway.

use std::hash::BuildHasher;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use hashbrown::HashMap;
use parking_lot::Mutex;

/// A node without requests is forgotten once it has not answered for this long.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(super) struct NodePermits {
    most: usize,
    /// By address. Each permit holds a further reference, by which it is counted.
    nodes: Mutex<HashMap<String, Arc<Node>>>,
}

#[derive(Debug)]
struct Node {
    address: String,
    hash: u64,
    answered_at: Mutex<Option<BootInstant>>,
}

/// Permit for one request to a node, released on drop.
#[derive(Debug)]
pub(crate) struct NodePermit(Arc<Node>);

impl NodePermits {
    pub(super) fn new(most: usize) -> Self {
        Self { most, nodes: Mutex::default() }
    }

    pub(super) fn enter(&self, address: &str, now: BootInstant) -> Option<NodePermit> {
        let mut nodes = self.nodes.lock();
        if let Some(node) = nodes.get(address) {
            return (taken(node) < self.most).then(|| NodePermit(node.clone()));
        }

        let is_recent = |at: BootInstant| now.since(at) < FORGOTTEN_AFTER;
        nodes.retain(|_, node| taken(node) > 0 || node.answered_at.lock().is_some_and(is_recent));
        let hash = nodes.hasher().hash_one(address);
        let node = Arc::new(Node { address: address.to_owned(), hash, answered_at: Mutex::default() });
        nodes.insert(address.to_owned(), node.clone());
        Some(NodePermit(node))
    }

    /// The hashes of the known nodes.
    pub(super) fn known(&self) -> Vec<u64> {
        self.nodes.lock().values().map(|node| node.hash).collect()
    }
}

impl NodePermit {
    pub(crate) fn address(&self) -> &str {
        &self.0.address
    }

    /// When the node has last answered any request.
    pub(crate) fn last_answer(&self) -> Option<BootInstant> {
        *self.0.answered_at.lock()
    }

    pub(crate) fn note_answer(&self, now: BootInstant) {
        *self.0.answered_at.lock() = Some(now);
    }

    pub(super) fn node_hash(&self) -> u64 {
        self.0.hash
    }

    /// The permits of this node that are taken.
    pub(super) fn taken(&self) -> usize {
        taken(&self.0)
    }
}

fn taken(node: &Arc<Node>) -> usize {
    Arc::strong_count(node) - 1
}
