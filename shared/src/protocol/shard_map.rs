//! The known shards of a cluster and their owners. Newer owners, by (term, index), replace older ones. Pure.
//!
//! Splits are never undone, so the map only grows. A shard that exists proves every split that has led to it, so news may arrive
//! in any order. The exception is a half that returns after its ancestor was recovered from before the split: it is ignored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{LogIndex, NodeId, ShardId, Term};
use crate::part::Part;
use crate::planted::{self, Bug};

/// Terms per incarnation of a shard, as a power of two: more elections than any has. The consensus adapter accepts terms up
/// to 2³² ahead of its own, so a new member can join after some thousands of recoveries.
pub const INCARNATION_BITS: u32 = 20;

/// One row of the shard map.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardOwner {
    pub shard: ShardId,
    pub node: NodeId,
    /// Peer address of the node, `host:port`.
    pub address: String,
    /// The term in which the node owns the shard.
    pub term: Term,
    /// Index that the owner had applied when it reported this.
    pub index: LogIndex,
}

/// Maps keys to shards, and shards to their owners. A gateway caches one; nodes push their part of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardMap {
    founded: u16,
    /// By shard, `None` if the shard is not known to exist. Invariant: the parts contain every hash exactly once.
    shards: Vec<Option<ShardEntry>>,
    /// Number of shards that are known to exist.
    known: u16,
    /// Parts that were recovered, each with the first term that counts for its keys.
    recovered: BTreeMap<Part, Term>,
    /// The incarnation of the last forgotten owner of each shard.
    forgotten: BTreeMap<ShardId, u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ShardEntry {
    /// The shard's latest known part.
    part: Part,
    owner: Option<ShardOwner>,
}

impl ShardMap {
    /// The map of a cluster that was founded with `founded` shards, from 1 to [`crate::part::SHARDS_MAX`].
    pub fn new(founded: u16) -> Self {
        let shards = Part::all(founded, founded).map(|part| Some(ShardEntry { part, owner: None })).collect();
        Self { founded, shards, known: founded, recovered: BTreeMap::new(), forgotten: BTreeMap::new() }
    }

    /// The number of shards with which the cluster was founded.
    pub fn founded(&self) -> u16 {
        self.founded
    }

    /// The highest count that any shard is known to have reached. All known shards are below it.
    pub fn count(&self) -> u16 {
        self.shards.len() as u16
    }

    /// The number of shards that are known to exist. It rises with every split that the map learns of.
    pub fn known(&self) -> u16 {
        self.known
    }

    /// The latest known part of `shard`, if the shard is known to exist.
    pub fn part(&self, shard: ShardId) -> Option<Part> {
        self.get(shard).map(|known| known.part)
    }

    /// The last part on the path of `hash` that is known to exist.
    pub fn part_of(&self, hash: u64) -> Part {
        let mut part = Part::of_hash(self.founded, self.founded, hash);
        while self.has_split(part) {
            part = Part::of_hash(self.founded, part.count() * 2, hash);
        }
        part
    }

    /// The latest known parts of all shards, ascending by hash.
    pub fn parts(&self) -> Vec<Part> {
        Part::all(self.founded, self.founded).flat_map(|part| self.parts_within(part)).collect()
    }

    /// The parts into which `part` is known to have split, ascending by hash, or else `part` itself.
    pub fn parts_within(&self, part: Part) -> Vec<Part> {
        match part.halves().filter(|_| self.has_split(part)) {
            Some(halves) => halves.into_iter().flat_map(|half| self.parts_within(half)).collect(),
            None => vec![part],
        }
    }

    /// True if `part` is known to have split.
    pub fn has_split(&self, part: Part) -> bool {
        self.part(part.shard()).is_some_and(|latest| latest.count() > part.count())
    }

    pub fn owner(&self, shard: ShardId) -> Option<&ShardOwner> {
        self.get(shard)?.owner.as_ref()
    }

    pub fn owners(&self) -> impl Iterator<Item = &ShardOwner> {
        self.shards.iter().flatten().filter_map(|known| known.owner.as_ref())
    }

    /// True if every known shard has an owner.
    pub fn is_complete(&self) -> bool {
        self.shards.iter().flatten().all(|known| known.owner.is_some())
    }

    /// Takes in that the shard of `owner` exists, and `owner` if it is newer than the known one. True if the map changed.
    pub fn learn(&mut self, owner: ShardOwner) -> bool {
        let is_outlived =
            self.forgotten.get(&owner.shard).is_some_and(|known| (owner.term >> INCARNATION_BITS) < *known);
        if is_outlived || owner.term < self.first_term(owner.shard) {
            return false;
        }
        self.grow_to(owner.shard);
        let Some(Some(ShardEntry { owner: slot, .. })) = self.shards.get_mut(usize::from(owner.shard.0)) else {
            return false;
        };
        let newer = slot.as_ref().is_none_or(|known| (owner.term, owner.index) > (known.term, known.index));
        if newer {
            *slot = Some(owner);
        }
        newer
    }

    /// Removes `owner`, so that one of an older term can follow. It must still be of the same incarnation, because former
    /// members may serve a shard as it was before a recovery. True if the map changed.
    pub fn forget(&mut self, owner: &ShardOwner) -> bool {
        let Some(Some(entry)) = self.shards.get_mut(usize::from(owner.shard.0)) else { return false };
        let was_known = entry.owner.take_if(|known| *known == *owner).is_some();
        if was_known {
            self.forgotten.insert(owner.shard, owner.term >> INCARNATION_BITS);
        }
        was_known
    }

    /// Takes in that `part` holds all its keys from `term` on, and returns the shards whose owners are void because of that.
    /// `None` if it is no news.
    pub fn learn_recovery(&mut self, part: Part, term: Term) -> Option<Vec<ShardId>> {
        let is_known = self.recovered.get(&part).is_some_and(|known| *known >= term);
        if is_known || part.founded() != self.founded || planted::is(Bug::FollowOutlivedHalf) {
            return None;
        }
        self.recovered.insert(part, term);
        let mut void = Vec::new();
        for half in part.at(self.count()).skip(1) {
            if let Some(Some(known)) = self.shards.get_mut(usize::from(half.shard().0)) {
                void.extend(known.owner.take_if(|owner| owner.term < term).map(|owner| owner.shard));
            }
        }
        Some(void)
    }

    /// True if `shard` descends from a recovered part. Former members may then have a shard of that number from a lost split.
    pub fn descends_from_recovered(&self, shard: ShardId) -> bool {
        self.first_term(shard) > 0
    }

    /// The first term in which an owner of `shard` counts. It is 0 unless the shard descends from a recovered part.
    fn first_term(&self, shard: ShardId) -> Term {
        let ancestors = Part::first_of(self.founded, shard).into_iter().flat_map(|first| first.lineage().skip(1));
        ancestors.filter_map(|part| self.recovered.get(&part)).copied().max().unwrap_or(0)
    }

    /// Takes in that `shard` exists, unless the cluster cannot have it, or only its term can tell whether it counts. True if
    /// the map changed.
    pub fn learn_shard(&mut self, shard: ShardId) -> bool {
        self.first_term(shard) == 0 && self.grow_to(shard)
    }

    fn grow_to(&mut self, shard: ShardId) -> bool {
        self.get(shard).is_none() && Part::first_of(self.founded, shard).is_some_and(|part| self.learn_part(part))
    }

    /// Takes in that `part` exists or has existed, unless it is of another cluster. True if the map changed.
    pub fn learn_part(&mut self, part: Part) -> bool {
        let Some(parent) = part.parent() else { return false };
        if part.founded() != self.founded || self.has_split(parent) {
            return false;
        }
        self.learn_part(parent);
        self.shards.resize(self.shards.len().max(part.count().into()), None);
        for half in parent.halves().into_iter().flatten() {
            self.shards[usize::from(half.shard().0)].get_or_insert(ShardEntry { part: half, owner: None }).part = half;
        }
        self.known += 1;
        true
    }

    fn get(&self, shard: ShardId) -> Option<&ShardEntry> {
        self.shards.get(usize::from(shard.0))?.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn owner(node: u64, term: Term, index: LogIndex) -> ShardOwner {
        ShardOwner { shard: ShardId(1), node: NodeId(node), address: format!("n{node}:1"), term, index }
    }

    #[test]
    fn halves_from_before_a_recovery_of_their_keys_are_ignored() {
        let half = |shard, term| ShardOwner { shard: ShardId(shard), ..owner(1, term, 1) };
        let mut map = ShardMap::new(1);
        assert!(map.learn(half(1, 3)) && map.learn(half(2, 3)));
        let recovered = Part::new(1, 2, ShardId(0)).unwrap();
        assert_eq!(map.learn_recovery(recovered, 100), Some(vec![ShardId(2)]));
        assert_eq!(map.learn_recovery(recovered, 100), None);
        assert!(!map.learn(half(2, 99)) && !map.learn(half(4, 99)) && !map.learn_shard(ShardId(4)));
        assert_eq!((map.count(), map.owner(ShardId(2))), (4, None));
        assert!(map.learn(half(1, 4)) && map.learn(half(3, 5)), "these had split off before the recovered part");
        assert!(map.learn(half(2, 101)) && map.learn(half(4, 102)), "these are of the new incarnation");
    }

    #[test]
    fn the_highest_term_and_index_wins() {
        let mut map = ShardMap::new(2);
        assert!(map.learn(owner(1, 2, 5)));
        assert!(!map.learn(owner(2, 1, 9)), "an older term");
        assert!(!map.learn(owner(2, 2, 5)), "nothing new");
        assert!(map.learn(owner(2, 3, 1)));
        assert_eq!(map.owner(ShardId(1)).map(|o| o.node), Some(NodeId(2)));
        assert!(!map.is_complete());
    }

    #[test]
    fn a_shard_that_no_cluster_can_have_is_not_learnt() {
        let mut map = ShardMap::new(6);
        for shard in [12_288, u16::MAX] {
            assert!(!map.learn(ShardOwner { shard: ShardId(shard), ..owner(1, 1, 1) }));
        }
        assert!(!map.learn_part(Part::new(4, 8, ShardId(1)).unwrap()), "of another cluster");
        assert_eq!(map, ShardMap::new(6));
    }

    #[test]
    fn a_grandchild_proves_both_splits_and_no_other() {
        let mut map = ShardMap::new(2);
        assert!(map.learn(owner(1, 1, 1)) && map.learn(ShardOwner { shard: ShardId(7), ..owner(2, 1, 1) }));
        let parts: Vec<_> = map.parts().into_iter().map(|part| (part.shard().0, part.count())).collect();
        assert_eq!(parts, [(0, 2), (1, 4), (3, 8), (7, 8)]);
        assert_eq!((map.known(), map.count(), map.part(ShardId(5))), (4, 8, None));
        assert_eq!((map.owner(ShardId(1)), map.owner(ShardId(3))), (Some(&owner(1, 1, 1)), None));
        assert!(!map.learn_shard(ShardId(3)), "nothing new");
    }

    proptest! {
        #[test]
        fn every_hash_has_one_part_whatever_the_order_of_the_news(
            founded in 1_u16..7,
            shards in prop::collection::vec(0_u16..60, 0..12),
            hash: u64,
        ) {
            let (mut map, mut reversed) = (ShardMap::new(founded), ShardMap::new(founded));
            shards.iter().for_each(|shard| _ = map.learn_shard(ShardId(*shard)));
            shards.iter().rev().for_each(|shard| _ = reversed.learn_shard(ShardId(*shard)));
            prop_assert_eq!(&map, &reversed);
            let parts = map.parts();
            prop_assert_eq!(parts.len(), usize::from(map.known()));
            prop_assert!(parts.windows(2).all(|pair| pair[0].hashes().end() + 1 == *pair[1].hashes().start()));
            prop_assert!(shards.iter().all(|shard| parts.iter().any(|part| part.shard().0 == *shard)));
            prop_assert!(parts.into_iter().filter(|part| part.contains(hash)).eq([map.part_of(hash)]));
        }
    }
}
