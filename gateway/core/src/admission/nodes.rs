//! Adaptive limits on the requests in flight to each node. A slow node gets fewer requests without affecting the others.
//! Reads have a limit of their own as well, so that they leave room for commands.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::BootInstant;
use parking_lot::Mutex;

use super::adaptive::{self, Adaptive};

/// A node without requests for this long is forgotten, because its limit would have recovered completely.
const FORGOTTEN_AFTER: Duration = Duration::from_mins(1);

/// Cheap to clone; clones share the counts.
#[derive(Clone, Debug)]
pub(super) struct NodePermits {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    config: adaptive::Config,
    /// By address: nodes with requests in flight or recent ones. Others are removed when a node is added.
    nodes: Mutex<BTreeMap<String, Node>>,
}

#[derive(Debug)]
struct Node {
    /// Invariant: the number of live [`NodePermit`]s of this node.
    taken: usize,
    adaptive: Adaptive,
    /// The same for those that are reads.
    reads_taken: usize,
    reads: Adaptive,
    /// Time of the last request for a permit.
    asked: BootInstant,
    /// Time of the last one that was refused.
    refused: Option<BootInstant>,
    /// Time of the node's last answer.
    answered: Option<BootInstant>,
}

/// Permit for one request in flight at a node, released on drop.
#[derive(Debug)]
pub(crate) struct NodePermit {
    shared: Arc<Shared>,
    address: String,
    is_read: bool,
}

/// Current limits on requests in flight at nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limits {
    /// Sum over all known nodes; `None` if there are none.
    pub(super) sum: Option<usize>,
    /// Limit of the node with the lowest one.
    pub(super) least: usize,
}

impl NodePermits {
    pub(super) fn new(config: adaptive::Config) -> Self {
        Self { shared: Arc::new(Shared { config, nodes: Mutex::default() }) }
    }

    /// Admits a request to the node at `address`, unless the node's limit is reached. After the limit has dropped below the
    /// number in flight, nothing is admitted until enough requests have finished.
    pub(super) fn enter(&self, address: &str, now: BootInstant) -> Option<NodePermit> {
        self.admit(address, now, false)
    }

    /// The same for a read.
    pub(super) fn enter_read(&self, address: &str, now: BootInstant) -> Option<NodePermit> {
        self.admit(address, now, true)
    }

    fn admit(&self, address: &str, now: BootInstant, is_read: bool) -> Option<NodePermit> {
        let mut nodes = self.shared.nodes.lock();
        if nodes.get(address).is_none_or(|node| node.is_forgotten(now)) {
            nodes.retain(|_, node| !node.is_forgotten(now));
            let (adaptive, reads) = (Adaptive::new(self.shared.config), Adaptive::for_reads(self.shared.config));
            let node = Node { taken: 0, adaptive, reads_taken: 0, reads, asked: now, refused: None, answered: None };
            nodes.insert(address.to_owned(), node);
        }
        let node = nodes.get_mut(address)?;
        node.asked = now;
        if node.taken >= node.adaptive.limit() || (is_read && node.reads_taken >= node.reads.limit()) {
            node.refused = Some(now);
            return None;
        }
        node.taken += 1;
        node.reads_taken += usize::from(is_read);
        Some(NodePermit { shared: self.shared.clone(), address: address.to_owned(), is_read })
    }

    /// The addresses of the nodes whose limits were reached, each with the last time.
    pub(super) fn refusals(&self) -> Vec<(String, BootInstant)> {
        let nodes = self.shared.nodes.lock();
        nodes.iter().filter_map(|(address, node)| node.refused.map(|at| (address.clone(), at))).collect()
    }

    pub(super) fn limits(&self) -> Limits {
        let nodes = self.shared.nodes.lock();
        let limits = || nodes.values().map(|node| node.adaptive.limit().min(node.reads.limit()));
        let sum = (!nodes.is_empty()).then(|| limits().sum());
        Limits { sum, least: limits().min().unwrap_or(self.shared.config.max) }
    }
}

impl Node {
    fn is_forgotten(&self, now: BootInstant) -> bool {
        self.taken == 0 && now.since(self.asked) >= FORGOTTEN_AFTER
    }
}

impl NodePermit {
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// When the node has last answered any request.
    pub(crate) fn last_answer(&self) -> Option<BootInstant> {
        self.shared.nodes.lock().get(&self.address)?.answered
    }

    /// Records the duration of one attempt. `answered` is false if it was given up.
    pub(crate) fn observe(&self, now: BootInstant, took: Duration, answered: bool) {
        if let Some(node) = self.shared.nodes.lock().get_mut(&self.address) {
            node.answered = if answered { Some(now) } else { node.answered };
            node.adaptive.observe(now, took, answered, node.taken);
            if self.is_read {
                node.reads.observe(now, took, answered, node.reads_taken);
            }
        }
    }
}

impl Drop for NodePermit {
    fn drop(&mut self) {
        if let Some(node) = self.shared.nodes.lock().get_mut(&self.address) {
            node.taken -= 1;
            node.reads_taken -= usize::from(self.is_read);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: BootInstant = BootInstant(1_000_000_000);

    fn permits(min: usize, max: usize) -> NodePermits {
        NodePermits::new(adaptive::Config { min, max, latency_target: Duration::from_millis(500) })
    }

    /// Takes all permits of a node, and reports slow responses until its limit is `limit` or less.
    fn slow_down(permits: &NodePermits, address: &str, limit: usize) -> Vec<NodePermit> {
        let held: Vec<_> = std::iter::from_fn(|| permits.enter(address, START)).collect();
        let mut now = START;
        while permits.shared.nodes.lock()[address].adaptive.limit() > limit {
            now = now + Duration::from_millis(20);
            held[0].observe(now, Duration::from_secs(1), true);
        }
        held
    }

    #[test]
    fn a_lowered_limit_lets_nobody_in_before_enough_have_left() {
        let permits = permits(1, 100);
        let mut held = slow_down(&permits, "slow", 60);
        let limit = permits.limits().least;
        assert_eq!(held.len(), 100);
        held.truncate(limit);
        assert!(permits.enter("slow", START).is_none());
        held.truncate(limit - 1);
        assert!(permits.enter("slow", START).is_some());
    }

    /// A node has 400 reads in flight, and ends one every `pause`, each after a second. Returns its limit afterwards.
    fn limit_after_slow_reads(pause: Duration, count: u32, is_answered: bool) -> usize {
        let permits = permits(4, 2048);
        let held: Vec<_> = (0..400).map(|_| permits.enter_read("slow", START).unwrap()).collect();
        (0..count).for_each(|number| held[0].observe(START + pause * number, Duration::from_secs(1), is_answered));

        let limit = permits.limits().least;
        assert_eq!(permits.enter_read("slow", START).is_some(), limit > 400);
        assert!(permits.enter("slow", START).is_some(), "commands have room");
        limit
    }

    #[test]
    fn slow_reads_are_limited_to_the_rate_of_their_node() {
        let millis = Duration::from_millis;
        assert_eq!(limit_after_slow_reads(millis(5), 200, true), 100, "200 a second");
        assert_eq!(limit_after_slow_reads(millis(1), 400, true), 2048, "the answers after a pause");
        assert_eq!(limit_after_slow_reads(millis(5), 400, false), 2048, "a stuck node");
    }

    #[test]
    fn a_slow_node_costs_the_others_nothing() {
        let permits = permits(4, 100);
        let _held = slow_down(&permits, "slow", 4);
        let others: Vec<_> = std::iter::from_fn(|| permits.enter("other", START)).collect();
        assert_eq!((others.len(), permits.limits()), (100, Limits { sum: Some(104), least: 4 }));
    }

    #[test]
    fn a_node_that_was_not_asked_for_long_is_forgotten_unless_it_is_still_at_work() {
        let permits = permits(4, 100);
        let held = slow_down(&permits, "slow", 4);
        drop(slow_down(&permits, "gone", 4));
        let later = START + FORGOTTEN_AFTER;
        drop(permits.enter("other", START + FORGOTTEN_AFTER / 2));
        assert_eq!(permits.limits().sum, Some(108));
        drop(permits.enter("next", later));
        assert_eq!(permits.limits().sum, Some(204), "the one that is gone is no longer known");
        assert!(permits.enter("slow", later).is_none());
        drop(held);
        drop(permits.enter("slow", later + FORGOTTEN_AFTER));
        assert_eq!(permits.limits(), Limits { sum: Some(100), least: 100 });
    }

    proptest! {
        /// For any interleaving and latency: a node's count is the number of its live permits, within the upper bound.
        #[test]
        fn what_is_given_back_is_free_again(
            steps in prop::collection::vec((0_usize..3, 0_u8..3, 0_u64..2000), 0..400),
        ) {
            let permits = permits(1, 8);
            let mut held: [Vec<NodePermit>; 3] = Default::default();
            let mut now = START;
            for (node, step, millis) in steps {
                now = now + Duration::from_millis(millis / 10);
                let address = ["a", "b", "c"][node];
                match step {
                    0 => held[node].truncate(held[node].len().saturating_sub(1)),
                    1 => held[node].iter().for_each(|permit| permit.observe(now, Duration::from_millis(millis), true)),
                    _ => held[node].extend(permits.enter(address, now)),
                }
                prop_assert!(held[node].len() <= 8);
                let known = permits.shared.nodes.lock();
                for (held, address) in held.iter().zip(["a", "b", "c"]) {
                    prop_assert_eq!(known.get(address).map_or(0, |node| node.taken), held.len());
                }
            }
        }
    }
}
