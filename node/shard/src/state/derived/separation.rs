//! Separates the index rows of the halves of a split, so that a query of one half does not read the rows of the others.
//!
//! Each part has its own *range* of an index, under the index's hash with the part's number in its low 16 bits. A founding part has
//! the plain hash. Rows are written to the range of the shard's present part, and a background pass moves those that are still in
//! an ancestor's range. An entity's row is removed from one range and added to the other in one change, so a reader that scans all
//! ranges of a part's lineage is right at any moment, and no progress needs to be stored.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use berth_node_entity::indexes::Indexes;
use berth_node_storage::store::{self, Direction, ShardView};
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::protocol::query::row::{Parts, UNREADABLE};

use super::differences::Differences;
use super::layout::{self, INDEX_PREFIX_BYTES};
use super::maintained::Maintained;
use crate::Shard;

/// Rows that one step reads, most of which may belong to other shards.
const READ_MAX: usize = 16_384;

/// A range of an index in which a shard may have rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexRange {
    /// Takes the place of the index's hash in the keys.
    pub hash: u64,
    /// True if other shards may have rows in it too.
    pub is_shared: bool,
}

/// The entities that one step moves.
#[derive(Debug, Default)]
pub(crate) struct Movable {
    pub(crate) keys: Vec<EntityKey>,
    /// The key at which the next step begins; `None` at the end.
    pub(crate) next: Option<Bytes>,
}

/// The number that distinguishes the ranges of a part. `None` stands for a shard that has never split.
fn range_number(part: Option<Part>) -> u64 {
    part.filter(|part| !part.is_founding()).map_or(0, |part| part.id().0.into())
}

/// The ranges of an index in which `part` may have rows, its own first.
pub(crate) fn ranges(hash: u64, part: Option<Part>) -> impl Iterator<Item = IndexRange> {
    let own = IndexRange { hash: hash ^ range_number(part), is_shared: false };
    let ancestors = part.into_iter().flat_map(Part::lineage).skip(1);
    let ancestors = ancestors.map(move |part| IndexRange { hash: hash ^ range_number(Some(part)), is_shared: true });
    std::iter::once(own).chain(ancestors)
}

impl Maintained {
    /// Takes the part that the shard has from now on, and begins to move its index rows there.
    pub(crate) fn follow(&mut self, part: Option<Part>) {
        self.part = part;
        self.differences = Differences::default();
        for indexes in self.kinds.values_mut().filter_map(|status| status.indexes.as_mut()) {
            indexes.move_from = Some(Bytes::new());
        }
        if self.range_number() != 0 {
            self.definitions.activity.work.notify_one();
        }
    }

    /// The number of the range to which index rows are written.
    pub(crate) fn range_number(&self) -> u64 {
        range_number(self.part)
    }

    fn is_separated(&self) -> bool {
        let mut indexes = self.kinds.values().filter_map(|status| status.indexes.as_ref());
        self.range_number() != 0 && indexes.all(|indexes| indexes.move_from.is_none())
    }
}

impl Shard {
    /// Lets readers skip the ranges of ancestors, if the shard has no rows left there.
    pub(crate) fn note_separation(&self) {
        let machine = self.machine();
        if machine.derived.is_separated() {
            self.state.separated_in.store(machine.head().generation.into(), Ordering::Release);
        }
    }
}

/// Finds the entities whose index rows are in an ancestor's range, from the key `from` on. Blocks.
pub(crate) fn movable(
    view: &ShardView,
    (kind, indexes): (&str, &Indexes),
    from: &[u8],
    entities_max: usize,
) -> Result<Movable, store::Error> {
    // All rows of an entity are written together, so one index finds the entities for all, unless an empty array has no row in it.
    let plain = indexes.iter().find(|index| index.array_field().is_none());
    let mut prefixes = Vec::new();
    for index in indexes.iter().filter(|index| plain.is_none_or(|plain| plain.hash == index.hash)) {
        let (on, with) = (index.layout.stored().on.len(), index.layout.stored().with.len());
        prefixes.extend(
            ranges(index.hash, view.head().part).skip(1).map(|range| (layout::index_prefix(range.hash), on, with)),
        );
    }
    prefixes.sort_unstable();
    let (mut found, mut read) = (Movable::default(), 0);
    for (prefix, on, with) in prefixes {
        view.scan_derived(from.max(&prefix), &layout::end_of(&prefix), Direction::Ascending, &mut |key, row| {
            if read == READ_MAX || found.keys.len() >= entities_max {
                found.next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            read += 1;
            let key = &key[INDEX_PREFIX_BYTES..];
            let id = key.strip_prefix(&[UNREADABLE]).or_else(|| Some(Parts::of(key, row, on, with)?.id));
            let id = id.filter(|id| view.holds(kind.as_bytes(), id)).and_then(|id| std::str::from_utf8(id).ok());
            let entity = id.and_then(|id| EntityKey::new(kind, id).ok()).filter(|entity| !found.keys.contains(entity));
            found.keys.extend(entity);
            ControlFlow::Continue(())
        })?;
        if found.next.is_some() {
            break;
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::ShardId;

    use super::*;

    /// Stored sample.
    #[test]
    fn ranges_have_these_prefixes() {
        let prefixes = |part| {
            let ranges = ranges(0x0102_0304_0506_0708, part);
            ranges.map(|range| layout::index_prefix(range.hash)).collect::<Vec<_>>()
        };
        let plain = [2, 1, 2, 3, 4, 5, 6, 7, 8];
        assert_eq!(prefixes(None), [plain]);
        assert_eq!(prefixes(Part::new(2, 2, ShardId(1))), [plain]);
        let twice_split = [[2, 1, 2, 3, 4, 5, 6, 7, 5], [2, 1, 2, 3, 4, 5, 6, 7, 13], plain];
        assert_eq!(prefixes(Part::new(2, 8, ShardId(7))), twice_split);
        assert!(twice_split.iter().all(|prefix| prefix.starts_with(&layout::all_ranges_prefix(0x0102_0304_0506_0708))));
    }
}
