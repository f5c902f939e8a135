//! A sender's knowledge of which parts have split. It may be behind, and only grows, because no split is undone. Pure.

use std::collections::BTreeSet;

use berth_shared::ids::ShardId;
use berth_shared::part::{self, Part};

#[derive(Debug, Default)]
pub(super) struct Receivers {
    /// Invariant: it has the ancestors of each of its parts. Bounded by the number of shards.
    split: BTreeSet<Part>,
}

impl Receivers {
    /// Notes that `part` exists or has existed, so its ancestors have split.
    pub(super) fn learn(&mut self, part: Part) {
        self.split.extend(part.lineage().skip(1));
    }

    pub(super) fn has_split(&self, part: Part) -> bool {
        self.split.contains(&part)
    }

    /// Looks for a shard that has split off from `part`, up to twice `count`. Any such shard proves the split, so that the
    /// messages for one half do not depend on the owner of the other.
    pub(super) fn look_for_split(&mut self, part: Part, count: u16, exists: impl Fn(ShardId) -> bool) {
        let count_max = 2 * count.max(part.count());
        let counts = part::counts(part.founded()).filter(|count| *count > part.count() && *count <= count_max);
        let mut created = counts.flat_map(|count| part.at(count).filter(move |half| half.shard().0 >= count / 2));
        if let Some(found) = created.find(|half| exists(half.shard())) {
            self.learn(found);
        }
    }

    /// The parts that hold the entities of `lane`, as far as a sender at `count` can tell.
    pub(super) fn of(&mut self, lane: Part, count: u16, exists: impl Fn(ShardId) -> bool) -> Vec<Part> {
        let (mut found, mut open) = (Vec::new(), lane.at(lane.founded()).collect::<Vec<_>>());
        while let Some(part) = open.pop() {
            // A receiver that is ahead of the sender says so itself.
            if part.count() < count && !self.has_split(part) {
                self.look_for_split(part, count, &exists);
            }
            match part.halves().filter(|_| self.has_split(part)) {
                Some(halves) => open.extend(halves.into_iter().filter(|half| half.overlaps(lane))),
                None => found.push(part),
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(shard: u16, count: u16) -> Part {
        Part::new(3, count, ShardId(shard)).unwrap()
    }

    #[test]
    fn a_lane_leads_to_the_last_parts_that_are_known_to_exist() {
        let mut receivers = Receivers::default();
        assert_eq!(receivers.of(part(10, 12), 12, |_| false), [part(1, 3)]);
        receivers.learn(part(1, 12));
        assert_eq!(receivers.of(part(10, 12), 12, |_| false), [part(4, 6)]);
        assert_eq!(receivers.of(part(1, 3), 3, |_| false), [part(4, 6), part(7, 12), part(1, 12)]);
    }

    #[test]
    fn a_shard_is_found_while_its_ancestors_have_no_owner() {
        assert_eq!(Receivers::default().of(part(10, 12), 12, |shard| shard.0 == 10), [part(10, 12)]);
        assert_eq!(Receivers::default().of(part(10, 12), 12, |shard| shard.0 == 1), [part(1, 3)]);
    }
}
