//! Says which archived objects count for a shard of a cluster that has split. Pure.
//!
//! A shard's id alone does not tell which keys an object holds: a base of shard 0 has the keys of shard 6 if it was taken before
//! their split, and not afterwards. So bases, positions and entries also have the *count* of their shard, and they *cover* a part
//! if they hold all its keys. A count of 0 stands for the founding number, and is not stored.

use berth_shared::ids::ShardId;
use berth_shared::part::{self, Part};

/// True if `shard` at `count` has all keys of `part`.
pub(super) fn covers(shard: ShardId, count: u16, part: Part) -> bool {
    let count = count.max(part.founded());
    count <= part.count() && part.shard().0 % count == shard.0
}

/// The count of a part as objects store it.
pub(super) fn stored_count(part: Option<Part>) -> u16 {
    part.filter(|part| !part.is_founding()).map_or(0, Part::count)
}

/// The highest of these counts that a cluster can have, and at least its founding number.
pub(super) fn highest_count(founded: u16, counts: impl IntoIterator<Item = u16>) -> u16 {
    counts.into_iter().filter(|count| part::is_reachable(founded, *count)).fold(founded, u16::max)
}

/// The shards that have held the keys of `part`, from its own back to the founding.
pub(super) fn shards_on_path(part: Part) -> Vec<ShardId> {
    let mut shards: Vec<ShardId> = part.lineage().map(Part::shard).collect();
    shards.dedup();
    shards
}

/// The founding shard from which `shard` descends.
pub(super) fn founder_of(shard: ShardId, founded: u16) -> ShardId {
    ShardId(shard.0 % founded.max(1))
}

/// For `skip_serializing_if`.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(super) fn is_unsplit(count: &u16) -> bool {
    *count == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_covers_the_descendants_of_its_part() {
        let parts = || part::counts(3).take(4).flat_map(|count| Part::all(3, count));
        for (of, part) in parts().flat_map(|of| parts().map(move |part| (of, part))) {
            assert_eq!(covers(of.shard(), stored_count(Some(of)), part), of.covers(part), "{of} and {part}");
        }
        assert_eq!(shards_on_path(Part::new(3, 24, ShardId(16)).unwrap()), [16, 4, 1].map(ShardId));
        assert_eq!([highest_count(3, [0, 6, 7]), highest_count(3, [])], [6, 3]);
    }
}
