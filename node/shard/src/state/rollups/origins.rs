//! The origins of a roll-up's sums in one shard. A read judges these, and not each group, to learn what an end user must not get.
//! Pure.

use serde::{Deserialize, Serialize};

use berth_node_entity::rollups::Origin;

/// Sorted. Each has the time at which its last event was written. Bounded by the state versions of the kind.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Origins(Vec<(Origin, u64)>);

impl Origins {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Origin, u64)> {
        self.0.iter().copied()
    }

    pub(crate) fn note(&mut self, origin: Origin, written_micros: u64) {
        match self.0.binary_search_by_key(&origin, |(known, _)| *known) {
            Ok(place) => self.0[place].1 = self.0[place].1.max(written_micros),
            Err(place) => self.0.insert(place, (origin, written_micros)),
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(origin, written_micros)| self.note(origin, written_micros));
    }
}
