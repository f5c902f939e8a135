//! Parts: the exact sets of keys that shards hold as they split. Pure.
//!
//! A cluster is founded with some number of shards, and can double it. A shard's *count* starts at that number, and doubles
//! with each of its splits: shard `s` of count `n` keeps the lower half of its hashes, and the new shard `s + n` takes the upper
//! half. A *part* is a shard at one count, so a split ends one part and begins two.

use std::fmt;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::ids::ShardId;
use crate::key::{self, EntityKey};

/// Limit on the number of shards.
pub const SHARDS_MAX: u16 = 16_384;

/// The number of a part in its cluster: count − founded + shard. Until the first split it equals the shard's id, so it takes
/// the place of that id in messages and stored rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartId(pub u16);

/// A shard at one count: a contiguous range of hashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "(u16, u16, ShardId)", into = "(u16, u16, ShardId)")]
pub struct Part {
    founded: u16,
    /// Invariant: `founded` times a power of two.
    count: u16,
    shard: ShardId,
}

/// True if a cluster that was founded with `founded` shards can have `count` shards.
pub fn is_reachable(founded: u16, count: u16) -> bool {
    founded > 0 && count <= SHARDS_MAX && count.is_multiple_of(founded) && (count / founded).is_power_of_two()
}

impl Part {
    /// `None` if the cluster cannot have `count` shards, or `shard` is not one of them.
    pub fn new(founded: u16, count: u16, shard: ShardId) -> Option<Self> {
        (is_reachable(founded, count) && shard.0 < count).then_some(Self { founded, count, shard })
    }

    /// The part with which `shard` begins: at the founding, or at the split that creates it.
    pub fn first_of(founded: u16, shard: ShardId) -> Option<Self> {
        counts(founded).find_map(|count| Self::new(founded, count, shard))
    }

    /// The part with the number `id`.
    pub fn of_id(founded: u16, id: PartId) -> Option<Self> {
        counts(founded).find_map(|count| Self::new(founded, count, ShardId(id.0.checked_sub(count - founded)?)))
    }

    /// The part that contains `hash` at `count`, which must be [reachable](is_reachable).
    pub fn of_hash(founded: u16, count: u16, hash: u64) -> Self {
        debug_assert!(is_reachable(founded, count));
        let (place, splits) = (key::shard_of_hash(hash, count).0, (count / founded).ilog2());
        Self { founded, count, shard: ShardId((place >> splits) + founded * reversed(place, splits)) }
    }

    /// The parts that contain `hash`, from the founding on.
    pub fn path(founded: u16, hash: u64) -> impl Iterator<Item = Self> {
        counts(founded).map(move |count| Self::of_hash(founded, count, hash))
    }

    /// All parts of one count, by shard. None if the count is not reachable.
    pub fn all(founded: u16, count: u16) -> impl Iterator<Item = Self> {
        (0..count).map_while(move |shard| Self::new(founded, count, ShardId(shard)))
    }

    /// The number of shards with which the cluster was founded.
    pub fn founded(self) -> u16 {
        self.founded
    }

    pub fn count(self) -> u16 {
        self.count
    }

    pub fn shard(self) -> ShardId {
        self.shard
    }

    pub fn id(self) -> PartId {
        PartId(self.count - self.founded + self.shard.0)
    }

    /// True if no split has led to this part.
    pub fn is_founding(self) -> bool {
        self.count == self.founded
    }

    pub fn hashes(self) -> RangeInclusive<u64> {
        let splits = (self.count / self.founded).ilog2();
        let place = ((self.shard.0 % self.founded) << splits) + reversed(self.shard.0 / self.founded, splits);
        key::hashes_of_shard(ShardId(place), self.count)
    }

    pub fn contains(self, hash: u64) -> bool {
        Self::of_hash(self.founded, self.count, hash) == self
    }

    pub fn holds(self, key: &EntityKey) -> bool {
        self.contains(key.hash64())
    }

    /// The lower half, which keeps the shard's id, and the upper half. `None` at the limit on shards.
    pub fn halves(self) -> Option<[Self; 2]> {
        let half = |shard| Self::new(self.founded, self.count * 2, ShardId(shard));
        Some([half(self.shard.0)?, half(self.shard.0 + self.count)?])
    }

    /// The part that has split into this one.
    pub fn parent(self) -> Option<Self> {
        let count = self.count / 2;
        (!self.is_founding()).then(|| Self { count, shard: ShardId(self.shard.0 % count), ..self })
    }

    /// This part, its parent, and so on back to the founding.
    pub fn lineage(self) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), |part| part.parent())
    }

    /// The parts of `count` that share keys with this one, by shard: its descendants, itself, or one ancestor.
    pub fn at(self, count: u16) -> impl Iterator<Item = Self> {
        let shards = (self.shard.0 % count.max(1)..count).step_by(self.count.into());
        shards.map_while(move |shard| Self::new(self.founded, count, ShardId(shard)))
    }

    /// True if `other` is this part or a descendant of it.
    pub fn covers(self, other: Self) -> bool {
        self.founded == other.founded && self.count <= other.count && other.shard.0 % self.count == self.shard.0
    }

    /// True if the two have keys in common.
    pub fn overlaps(self, other: Self) -> bool {
        self.covers(other) || other.covers(self)
    }
}

/// The numbers of shards that a cluster can have, ascending.
pub fn counts(founded: u16) -> impl Iterator<Item = u16> {
    std::iter::successors(Some(founded), |count| count.checked_mul(2))
        .take_while(|count| (1..=SHARDS_MAX).contains(count))
}

/// The lowest `bits` bits of `number`, in reverse order.
fn reversed(number: u16, bits: u32) -> u16 {
    number.reverse_bits().checked_shr(u16::BITS - bits).unwrap_or(0)
}

impl TryFrom<(u16, u16, ShardId)> for Part {
    type Error = &'static str;

    fn try_from((founded, count, shard): (u16, u16, ShardId)) -> Result<Self, Self::Error> {
        Self::new(founded, count, shard).ok_or("no cluster has such a part")
    }
}

impl From<Part> for (u16, u16, ShardId) {
    fn from(part: Part) -> Self {
        (part.founded, part.count, part.shard)
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "shard {} of {}", self.shard, self.count)
    }
}

impl fmt::Display for PartId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A change here moves entities of clusters that have split.
    #[test]
    fn keys_stay_on_their_paths() {
        let hash = EntityKey::new("cart", "alice").unwrap().hash64();
        let path: Vec<(u16, u16)> = Part::path(64, hash).take(3).map(|part| (part.shard().0, part.id().0)).collect();
        assert_eq!(path, [(19, 19), (19, 83), (147, 339)]);
    }

    #[test]
    fn halves_divide_the_hashes_of_their_parent() {
        for founded in [1, 3, 6, 64, 1000] {
            for part in counts(founded).take(4).flat_map(|count| Part::all(founded, count)) {
                let [lower, upper] = part.halves().unwrap();
                let (whole, low, high) = (part.hashes(), lower.hashes(), upper.hashes());
                assert_eq!((low.start(), low.end() + 1, high.end()), (whole.start(), *high.start(), whole.end()));
                assert!(lower.contains(*low.end()) && upper.contains(*high.start()) && !upper.contains(*low.end()));
                assert_eq!((lower.shard(), lower.parent(), upper.parent()), (part.shard(), Some(part), Some(part)));
                assert!(part.covers(upper) && !upper.covers(part) && upper.overlaps(part) && !lower.overlaps(upper));
                assert!(part.at(upper.count()).eq([lower, upper]) && upper.at(part.count()).eq([part]));
                assert_eq!(Part::first_of(founded, upper.shard()), Some(upper));
            }
        }
    }

    #[test]
    fn parts_are_numbered_without_gaps() {
        for founded in [1, 6, 1000, SHARDS_MAX] {
            let mut next = 0;
            for part in counts(founded).flat_map(|count| Part::all(founded, count)) {
                assert_eq!((part.id(), Part::of_id(founded, part.id())), (PartId(next), Some(part)));
                next += 1;
            }
            assert_eq!(Part::of_id(founded, PartId(next)), None);
        }
    }

    #[test]
    fn impossible_parts_are_refused() {
        for (founded, count, shard) in [(0, 0, 0), (6, 0, 0), (6, 3, 0), (6, 18, 0), (6, 12, 12), (6, 24_576, 0)] {
            assert_eq!(Part::new(founded, count, ShardId(shard)), None, "{founded} {count} {shard}");
        }
        assert_eq!(Part::new(1, SHARDS_MAX, ShardId(0)).unwrap().halves(), None);
        assert_eq!(Part::first_of(6, ShardId(u16::MAX)), None);
    }
}
