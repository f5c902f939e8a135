//! Loop protection. All messages that follow from one client command or timer form a chain. A chain may be [`HOPS_MAX`] messages
//! deep, and its handlers may send [`MESSAGES_MAX`] messages on each node.
//!
//! The depth is stored in each envelope, so it ends a loop however slow that is. The count is kept in memory, and ends a loop
//! that fans out. Answers are always sent and are not counted, because each belongs to a message that was.

use hashbrown::HashMap;
use parking_lot::Mutex;

use crate::state::agenda::Envelope;
pub use crate::state::agenda::{HOPS_MAX, MESSAGES_MAX};

/// Limit on the chains that a node counts.
const CHAINS_MAX: usize = 32_768;

/// The number of messages that each chain has sent on this node. All its shards share it, because a loop may spread over them.
#[derive(Debug, Default)]
pub struct Chains(Mutex<HashMap<u64, u32>>);

impl Chains {
    /// Counts the messages that the handler of `handled` wants to send, and returns whether it may.
    pub(crate) fn admit(&self, handled: &Envelope, messages: u32) -> bool {
        messages == 0 || (!handled.is_last_hop() && handled.chain.is_none_or(|chain| self.count(chain, messages)))
    }

    /// Adds to the count of a chain, and returns whether it is still within the limit.
    pub fn count(&self, chain: u64, messages: u32) -> bool {
        let mut counts = self.0.lock();
        if counts.len() >= CHAINS_MAX && !counts.contains_key(&chain) {
            forget_smaller_half(&mut counts);
        }
        let count = counts.entry(chain).or_default();
        *count = count.saturating_add(messages);
        *count <= MESSAGES_MAX
    }

    /// True if the chain has tried to send more than it may.
    pub(crate) fn is_exhausted(&self, chain: u64) -> bool {
        self.0.lock().get(&chain).is_some_and(|count| *count > MESSAGES_MAX)
    }
}

/// Forgetting the oldest chains instead would miss a loop that fans out with long pauses, on a node that is busy in between.
fn forget_smaller_half(counts: &mut HashMap<u64, u32>) {
    let mut ranked: Vec<(u32, u64)> = counts.drain().map(|(chain, count)| (count, chain)).collect();
    let middle = ranked.len() / 2;
    ranked.select_nth_unstable(middle);
    counts.extend(ranked[middle..].iter().map(|(count, chain)| (*chain, *count)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_loop_is_found_among_many_sagas_in_bounded_memory() {
        let (chains, mut ids) = (Chains::default(), 1..);
        for round in 1..=6 {
            assert_eq!(chains.count(0, MESSAGES_MAX / 4), round <= 4);
            assert!(ids.by_ref().take(2 * CHAINS_MAX).all(|id| chains.count(id, 2)));
            assert!(chains.0.lock().len() <= CHAINS_MAX);
        }
    }
}
