//! Ends the loops that the budget of messages does not. An answer keeps its question's share, or long sagas would run out. So a
//! step that both answers and sends, a fork, gives the share away twice, and a loop of forks doubles without end.
//!
//! No single message shows whether it belongs to a long saga or to such a loop. So all messages that follow from one command or
//! timer are a chain, and each node counts the forks that it decides per chain. The limit is the whole budget and not a share:
//! a saga whose steps ask others in turn forks more often than its share, and ends by itself.

use hashbrown::HashMap;

use super::agenda::CAUSED_MAX;

/// A count is kept at least until this many other chains have forked since its last fork.
const CHAINS_MAX: usize = 16_384;

/// Forks by chain, in two generations. A count that is forgotten, as in a restart, only lets a loop run longer.
#[derive(Debug, Default)]
pub struct Forks {
    young: HashMap<u64, u32>,
    old: HashMap<u64, u32>,
}

impl Forks {
    /// Counts a fork. False if its chain has had too many.
    pub fn admit(&mut self, chain: u64) -> bool {
        if self.young.len() > CHAINS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        let count = self.young.entry(chain).or_insert_with(|| self.old.remove(&chain).unwrap_or(0));
        *count = count.saturating_add(1);
        *count <= CAUSED_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loop_is_found_among_many_sagas_in_bounded_memory() {
        let (mut forks, mut ids) = (Forks::default(), 1..);
        forks.young.insert(0, CAUSED_MAX - 4);
        for round in 1..=6 {
            assert_eq!(forks.admit(0), round <= 4);
            assert!(ids.by_ref().take(CHAINS_MAX).all(|id| forks.admit(id)));
        }
        assert!(forks.young.len() + forks.old.len() <= 2 * (CHAINS_MAX + 1));
    }
}
