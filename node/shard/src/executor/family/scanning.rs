//! Reads the store for the queries of one command in a job. All reads block.
//!
//! Batches are applied meanwhile. That does no harm, because the [overlay](crate::executor::queried) has every entity that they change.

use std::ops::ControlFlow;
use std::sync::Arc;

use berth_node_entity::erased::State;
use berth_node_entity::family::{Changed, Life, Scan};
use berth_node_entity::indexes::Row;
use berth_node_storage::store::{self, Direction};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};

use crate::Shard;
use crate::executor::queried::Overlay;
use crate::executor::undecided::Stop;
use crate::state::derived::View;

pub(in crate::executor) struct Scanner<'a> {
    shard: &'a Shard,
    overlay: &'a Overlay,
    view: Option<View>,
    /// The hashes of the indexes that have all rows of the family in `view`.
    complete: Vec<u64>,
}

impl<'a> Scanner<'a> {
    pub(in crate::executor) fn new(shard: &'a Shard, overlay: &'a Overlay) -> Self {
        Self { shard, overlay, view: None, complete: Vec::new() }
    }

    pub(in crate::executor) fn ahead(&self, kind: &str) -> Vec<Arc<Changed>> {
        self.overlay.of_kind(kind)
    }

    /// Keys begin with an id of the family, so a range that is shared since a split has no foreign rows among them.
    pub(in crate::executor) fn rows(&mut self, scan: &Scan) -> Result<Vec<Row>, Stop> {
        self.check_complete(scan)?;
        let direction = if scan.is_descending { Direction::Descending } else { Direction::Ascending };
        let (view, mut rows) = (self.view()?, Vec::new());
        for range in view.index_ranges(scan.index) {
            let end = rows.len() + scan.count;
            let mut visit = |key: &[u8], value: &[u8]| {
                rows.push(Row { key: key.to_vec(), value: value.to_vec() });
                if rows.len() < end { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            view.scan_index(range, &scan.from, Some(&scan.to), direction, &mut visit).map_err(unreadable)?;
        }
        rows.sort_by(|one, other| if scan.is_descending { other.key.cmp(&one.key) } else { one.key.cmp(&other.key) });
        rows.truncate(scan.count);
        Ok(rows)
    }

    pub(in crate::executor) fn exists(&mut self, key: &EntityKey) -> Result<bool, Stop> {
        if let Some(changed) = self.overlay.get(key) {
            return Ok(changed.member.life == Life::Exists);
        }
        Ok(matches!(self.view()?.store().version(key).map_err(unreadable)?, Some((1.., false))))
    }

    /// The state of an entity with a stored row. It has another version only if the job's result is void anyway.
    pub(in crate::executor) fn state(&self, key: &EntityKey, version: Version) -> Result<State, Stop> {
        let resident = self.shard.glance(key).ok_or_else(|| Stop::Missing(key.clone()))?;
        resident.state.filter(|_| resident.version == version).ok_or(Stop::Unreadable)
    }

    fn check_complete(&mut self, scan: &Scan) -> Result<(), Stop> {
        if self.complete.contains(&scan.index) {
            return Ok(());
        }
        let is_complete = self.shard.machine().derived.has_rows_of(scan.kind, scan.index, &scan.root);
        if !is_complete && !planted::is(Bug::QueryIncompleteIndex) {
            return Err(Stop::Building(scan.kind));
        }
        self.complete.push(scan.index);
        // The last rows may be newer than the view.
        self.view = None;
        Ok(())
    }

    fn view(&mut self) -> Result<&View, Stop> {
        let view = self.view.take().map_or_else(|| self.shard.viewer().view(), Ok).map_err(unreadable)?;
        Ok(self.view.insert(view))
    }
}

fn unreadable(error: store::Error) -> Stop {
    tracing::error!(%error, "cannot read the store");
    Stop::Unreadable
}
