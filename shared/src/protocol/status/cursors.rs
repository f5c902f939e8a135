//! How far the consumer groups have read the feed's events, which retention waits for. Pure.
//!
//! Prefixes are left out. A replica has one [horizon](crate::protocol::feed::Horizons) for each kind, so trimming any entity takes
//! events from every reader of that kind who is behind it.

use serde::{Deserialize, Serialize};

use crate::protocol::feed::Hashes;

/// The positions of the groups that are stored in some shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursors {
    /// The shards whose groups are included.
    pub surveyed: Vec<Hashes>,
    /// A kind, or `None` for all kinds, and the time up to which its slowest group has read these hashes.
    pub positions: Vec<(Option<String>, Hashes, u64)>,
}

impl Cursors {
    pub fn extend(&mut self, other: Self) {
        self.surveyed.extend(other.surveyed);
        self.positions.extend(other.positions);
    }

    /// The time up to which all groups have read the events of `kind` in these hashes. It is 0 unless all shards were
    /// surveyed, because any of them may have a group.
    pub fn passed_micros(&self, kind: &str, hashes: Hashes) -> u64 {
        if !self.is_complete() {
            return 0;
        }

        let relevant = self.positions.iter().filter(|(read, range, _)| {
            read.as_ref().is_none_or(|read| read == kind) && range.intersection(hashes).is_some()
        });
        relevant.map(|(_, _, time_micros)| *time_micros).min().unwrap_or(u64::MAX)
    }

    fn is_complete(&self) -> bool {
        let mut surveyed = self.surveyed.clone();
        surveyed.sort_unstable();

        let mut next = 0;
        for Hashes { first, last } in surveyed {
            if u128::from(first) <= next {
                next = next.max(u128::from(last) + 1);
            }
        }
        next > u128::from(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_reader_of_kind_and_shard_counts() {
        let [lower, upper] = [0, 1].map(|index| Hashes::part(index, 2));
        let positions = vec![(Some("cart".to_owned()), Hashes::part(1, 16), 5), (None, lower, 7)];
        let cursors = Cursors { surveyed: vec![upper, lower], positions };

        assert_eq!(cursors.passed_micros("cart", lower), 5);
        assert_eq!(cursors.passed_micros("order", lower), 7);
        assert_eq!(cursors.passed_micros("cart", upper), u64::MAX);
    }

    #[test]
    fn a_missing_shard_holds_all_events() {
        for missing in 0..4 {
            let surveyed = (0..4).filter(|index| *index != missing).map(|index| Hashes::part(index, 4)).collect();
            assert_eq!(Cursors { surveyed, positions: Vec::new() }.passed_micros("cart", Hashes::ALL), 0);
        }
    }
}
