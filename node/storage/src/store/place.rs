//! Says under which prefix each row of a shard is, and which rows there belong to other shards. Pure.
//!
//! A row either belongs to an entity, or describes its shard. Until a shard splits, all its rows are under its own prefix.
//! Afterwards the rows of its entities stay where they were, among those of the other halves.
//!
//! | table | rows that belong to an entity |
//! | --- | --- |
//! | `entities`, `deleted`, `snapshots`, `events`, `keys`, `removals`, `earlier` | all |
//! | `agenda` | parked and postponed messages, timers, erasures, sequence numbers, calls and sweeps; see [`record::RowSort::splitting`] |
//! | `derived` | lanes 1 to 4; see [`super::derived`] |
//! | `outcomes`, `segments` | none |

use std::ops::Range;

use smallvec::SmallVec;

use berth_shared::ids::ShardId;
use berth_shared::key::{self, EntityKey};
use berth_shared::part::Part;

use super::model::{Prefix, ShardHead};
use super::tables::Table;
use super::{derived, keys, layout};
use crate::record;

/// The location of one shard's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) own: Prefix,
    /// The prefix that has its entities among others, and the part that says which of them it holds.
    pub(super) shared: Option<(Prefix, Part)>,
}

/// Ranges of whole keys, in the order of the keys without their prefixes.
pub(super) type Ranges = SmallVec<Range<Vec<u8>>, 1>;

impl Place {
    pub(super) fn of(shard: ShardId, head: &ShardHead) -> Self {
        Self { own: Prefix { shard, generation: head.generation }, shared: head.shared.zip(head.part) }
    }

    /// The prefix of the rows that belong to entities.
    pub(super) fn entities(self) -> Prefix {
        self.shared.map_or(self.own, |(prefix, _)| prefix)
    }

    pub(super) fn prefixes(self) -> impl Iterator<Item = Prefix> {
        std::iter::once(self.own).chain(self.shared.map(|(prefix, _)| prefix))
    }

    /// The key of an entity's head and of its snapshot.
    pub(super) fn entity_key(self, key: &EntityKey) -> Vec<u8> {
        let Prefix { shard, generation } = self.entities();
        layout::entity_key(shard, generation, key)
    }

    /// The whole key of a row.
    pub(super) fn key(self, table: Table, key: &[u8]) -> Vec<u8> {
        self.prefix_of(table, key).key(key)
    }

    /// The ranges with the rows from the key `from` up to, but not including, `to`. Without `to`, they end with the shard's rows.
    pub(super) fn ranges(self, table: Table, from: &[u8], to: Option<&[u8]>) -> Ranges {
        let mut ranges = Ranges::new();
        if to.is_some_and(|to| to <= from) {
            return ranges;
        }
        let mut prefix = self.prefix_of(table, from);
        let mut start = prefix.key(from);
        if self.shared.is_some() {
            let lanes = (from.first().copied().unwrap_or(0)..=u8::MAX).skip(1).map(|lane| [lane]);
            for lane in lanes.take_while(|lane| to.is_none_or(|to| &lane[..] < to)) {
                let next = self.prefix_of(table, &lane);
                if next != prefix {
                    ranges.push(std::mem::replace(&mut start, next.key(&lane))..prefix.key(&lane));
                    prefix = next;
                }
            }
        }
        ranges.push(start..to.map_or_else(|| prefix.end(), |to| prefix.key(to)));
        ranges
    }

    /// False if rows of this entity that are under the shard's prefix belong to another shard.
    pub(super) fn holds(self, key: &EntityKey) -> bool {
        self.shared.is_none_or(|(_, part)| part.holds(key))
    }

    /// Like [`Self::holds`], for a kind and an id that are stored apart.
    pub(super) fn holds_name(self, kind: &[u8], id: &[u8]) -> bool {
        self.shared.is_none_or(|(_, part)| part.contains(key::hash_of(kind, id)))
    }

    /// True if this key, which is without its prefix, names an entity of another shard. Index rows name none.
    pub(super) fn is_foreign(self, table: Table, key: &[u8]) -> bool {
        self.shared.is_some_and(|(_, part)| is_outside(part, table, key))
    }

    fn prefix_of(self, table: Table, key: &[u8]) -> Prefix {
        match self.shared {
            Some((shared, _)) if is_of_entity(table, key) => shared,
            _ => self.own,
        }
    }
}

impl Prefix {
    /// Puts the prefix before `key`.
    pub(super) fn key(self, key: &[u8]) -> Vec<u8> {
        layout::plain_key(self.shard, self.generation, key)
    }

    /// The lowest key after all that have this prefix.
    pub(super) fn end(self) -> Vec<u8> {
        // Only the last generation of the system shard has no successor, and generations never get that far.
        successor(&self.key(&[])).unwrap_or_else(|| self.key(&[u8::MAX]))
    }
}

/// The lowest key after all that begin with `start`; `None` if there is none.
pub(super) fn successor(start: &[u8]) -> Option<Vec<u8>> {
    let last = start.iter().rposition(|byte| *byte < u8::MAX)?;
    Some([&start[..last], &[start[last] + 1]].concat())
}

/// The lowest key after `key`.
pub(super) fn next_key(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// True if rows with the first byte of this key belong to entities.
pub(super) fn is_of_entity(table: Table, key: &[u8]) -> bool {
    match table {
        Table::Entity
        | Table::Snapshot
        | Table::Events
        | Table::Key
        | Table::Removal
        | Table::Earlier
        | Table::Deleted => true,
        Table::Agenda => matches!(record::Splitting::of(key), record::Splitting::WithEntity { .. }),
        Table::Derived => key.first().is_some_and(|lane| derived::ENTITY_LANES.contains(lane)),
        Table::Shard | Table::Outcome | Table::Segment => false,
    }
}

/// True if the key names an entity that is not in `part`.
pub(super) fn is_outside(part: Part, table: Table, key: &[u8]) -> bool {
    entity_hash(table, key).is_some_and(|hash| !part.contains(hash))
}

/// The hash of the entity that a key names. `None` for a row that describes a shard, an index row, or a key that is not valid.
pub(super) fn entity_hash(table: Table, key: &[u8]) -> Option<u64> {
    let (kind, id) = match table {
        Table::Entity | Table::Deleted | Table::Snapshot | Table::Removal => split_name(key)?,
        Table::Events | Table::Earlier => split_name(layout::entity_of_events_key(key).ok()?)?,
        Table::Key => split_name(keys::name_of(key)?)?,
        Table::Agenda => return record::agenda_entity_hash(key),
        Table::Derived => derived::entity_of(key)?,
        Table::Shard | Table::Outcome | Table::Segment => return None,
    };
    Some(key::hash_of(kind, id))
}

/// Returns a kind, and what follows the zero byte after it.
pub(super) fn split_name(name: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = name.iter().position(|byte| *byte == 0)?;
    Some((&name[..end], &name[end + 1..]))
}
