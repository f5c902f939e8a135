//! Terms tell the incarnations of a shard apart. Each recovery begins a new block of terms, far above any term that the replica
//! has seen, because lost members may have seen later ones. Pure.

use berth_shared::ids::Term;
use berth_shared::protocol::shard_map::INCARNATION_BITS;

/// True if `term` belongs to an earlier incarnation of a shard than `than`. A replica that has seen the later one does not
/// answer messages of the earlier one.
pub fn is_of_earlier_incarnation(term: Term, than: Term) -> bool {
    block(term) < block(than)
}

/// The first term of the incarnation after that of `seen`.
pub fn first_term_after(seen: Term) -> Term {
    (block(seen) + 1) << INCARNATION_BITS
}

/// The first term of the incarnation that `term` belongs to.
pub fn first_term_of(term: Term) -> Term {
    block(term) << INCARNATION_BITS
}

/// Number of recoveries between the incarnations of `term` and of `later`.
pub fn recoveries_between(term: Term, later: Term) -> u32 {
    u32::try_from(block(later).saturating_sub(block(term))).unwrap_or(u32::MAX)
}

fn block(term: Term) -> u64 {
    term >> INCARNATION_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_term_of_a_recovered_shard_is_of_a_later_incarnation_than_any_before() {
        for seen in [0, 1, 700, (1 << 20) - 1, 1 << 20, (5 << 20) + 3] {
            let begun = first_term_after(seen);
            assert!(is_of_earlier_incarnation(seen, begun) && !is_of_earlier_incarnation(begun, seen));
            // Terms that lost members may have seen, and later terms of the new incarnation.
            assert!(is_of_earlier_incarnation(seen | 0xf_ffff, begun + 50));
            assert!(!is_of_earlier_incarnation(begun, begun + 50));
        }
    }
}
