//! Corrects the budget of messages where shares alone go wrong. No single message shows whether it belongs to long work or to a
//! loop. So all messages that follow from one command or timer are a chain, and each node counts two things per chain.
//!
//! - **Forks.** An answer keeps its question's share. So a step that both answers and sends gives the share away twice, and a
//!   loop of such steps doubles without end. Their limit is the whole budget and not a share: a saga whose steps ask others in
//!   turn forks more often than its share, and ends by itself.
//! - **Loans.** Most messages leave their share unused. A saga that sends a notice with each step halves its own, and has none
//!   after twenty steps, as have the last subscribers of a large topic. The node lends what they lack.

use hashbrown::HashMap;

use crate::messaging::agenda::CAUSED_MAX;

/// Counts are kept at least until this many other chains were counted since.
const CHAINS_MAX: usize = 16_384;
/// Messages that a node lends to one chain: ten for each subscriber of a full topic.
const LENT_MAX: u32 = 100_000;
/// Steps that may borrow one after the other. Messages carry their number, so a loop ends even if it is too slow to be remembered.
pub(crate) const LOANS_MAX: u32 = 10_000;

/// Counts by chain, in two generations. A count that is forgotten, as in a restart, only lets a loop run longer.
#[derive(Debug, Default)]
pub struct Chains {
    young: HashMap<u64, Counts>,
    old: HashMap<u64, Counts>,
}

#[derive(Debug, Default)]
struct Counts {
    forks: u32,
    lent: u32,
}

impl Chains {
    /// Counts a step that may be a fork, and whose share lacks this many messages. False if its chain has had too much.
    pub fn admit(&mut self, chain: u64, is_fork: bool, lacking: u32) -> bool {
        if self.young.len() > CHAINS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        let counts = self.young.entry(chain).or_insert_with(|| self.old.remove(&chain).unwrap_or_default());
        counts.forks = counts.forks.saturating_add(is_fork.into());
        counts.lent = counts.lent.saturating_add(lacking);
        counts.forks <= CAUSED_MAX && (lacking == 0 || counts.lent <= LENT_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_is_found_among_many_sagas_in_bounded_memory() {
        let (mut chains, mut ids) = (Chains::default(), 1..);
        chains.young.insert(0, Counts { forks: CAUSED_MAX - 4, lent: 0 });
        for round in 1..=6 {
            assert_eq!(chains.admit(0, true, 0), round <= 4);
            assert!(ids.by_ref().take(CHAINS_MAX).all(|id| chains.admit(id, true, 1)));
        }
        assert!(chains.young.len() + chains.old.len() <= 2 * (CHAINS_MAX + 1));
    }
}
