//! Ends the loops that the budget of messages does not. An answer keeps its question's share, or long sagas would run out. So a
//! step that both answers and sends, a fork, gives the share away twice, and a loop of forks doubles without end.
//!
//! No single message shows whether it belongs to a long saga or to such a loop. So all that follows a first fork is one chain,
//! and each node counts the forks that it decides per chain. A saga never has more than the share of its first one.

use hashbrown::HashMap;
use serde::{Deserialize, Serialize};

/// A count is kept at least until this many other chains have forked since its last fork.
const CHAINS_MAX: usize = 16_384;

/// The messages that follow from one fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// Random.
    pub id: u64,
    /// The share of the message that forked first.
    pub share: u32,
}

/// Forks by chain, in two generations. A count that is forgotten, as in a restart, only lets a loop run longer.
#[derive(Debug, Default)]
pub(super) struct Forks {
    young: HashMap<u64, u32>,
    old: HashMap<u64, u32>,
}

impl Forks {
    /// Counts a fork. False if its chain has had too many.
    pub(super) fn admit(&mut self, chain: Chain) -> bool {
        if self.young.len() > CHAINS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        let count = self.young.entry(chain.id).or_insert_with(|| self.old.remove(&chain.id).unwrap_or(0));
        *count = count.saturating_add(1);
        *count <= chain.share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_is_found_among_many_sagas_in_bounded_memory() {
        let (mut forks, mut ids) = (Forks::default(), 1..);
        for round in 1..=6 {
            assert_eq!(forks.admit(Chain { id: 0, share: 4 }), round <= 4);
            assert!(ids.by_ref().take(CHAINS_MAX).all(|id| forks.admit(Chain { id, share: 1 })));
        }
        assert!(forks.young.len() + forks.old.len() <= 2 * (CHAINS_MAX + 1));
    }
}
