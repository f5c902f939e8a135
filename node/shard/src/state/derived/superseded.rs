//! The rows that releases before 0.4.0 have for an index with times, in which those sort as text. They answer clients while any node
//! or gateway needs them: until the cluster version allows the new rows, and all replicas have built those. Pure.
//!
//! Until then, they are maintained like those of further indexes, behind the declared ones. Decisions never read them.

use std::sync::Arc;

use bytes::Bytes;

use super::layout;
use super::maintained::Maintained;

/// What the replicas of a node do with superseded rows. It only changes in this order, after the first setting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Superseded {
    /// They are built where they are missing, because the cluster may have older programs.
    Built,
    /// They are maintained where they exist.
    #[default]
    Kept,
    Removed,
}

impl Maintained {
    /// True if [`Self::retire_superseded`] has something to do.
    pub(crate) fn needs_retirement(&self) -> bool {
        let indexes = self.kinds.values().filter_map(|status| status.indexes.as_ref());
        self.definitions.superseded() == Superseded::Removed
            && indexes.flat_map(|indexes| indexes.declared.iter()).any(|index| index.is_superseded)
    }

    /// Stops maintaining the superseded rows, and has a sweep remove them.
    pub(crate) fn retire_superseded(&mut self) {
        for (kind, declared) in self.definitions.indexes() {
            let Some(indexes) = self.kinds.get_mut(kind).and_then(|status| status.indexes.as_mut()) else { continue };
            indexes.declared = Arc::clone(declared);
            let retired = indexes.each.drain(declared.iter().len()..);
            for (hash, _) in retired.filter(|(_, status)| status.is_some()) {
                self.unwritten.push(layout::remove(layout::status_key(&layout::index_prefix(hash))));
                self.sweep_from = Some(Bytes::new());
                // A live query that has read these rows would hear of no further change.
                self.recent.forget(kind);
            }
        }
        self.redeclarations = self.redeclarations.wrapping_add(1);
    }
}
