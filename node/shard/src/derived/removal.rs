//! Removes derived rows in small steps: the sweep of definitions that are not maintained, and the purge of long histories that
//! were erased.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use berth_node_storage::store::{self, Direction, RowChange, ShardView};

use super::layout::{self, FeedRow, Status};
use super::maintained::Maintained;
use super::view::damaged;
use crate::Shard;

/// Rows that one step removes.
const REMOVED_MAX: usize = 1024;
/// Rows that one step of a purge reads.
const READ_MAX: usize = 16_384;

impl Shard {
    /// Removes some rows outside the `kept` prefixes. If none is left, begins to maintain the declared definitions.
    pub(super) async fn sweep(&self, generation: u32, from: Bytes, kept: Vec<Bytes>) -> Result<(), store::Error> {
        let (store, id, has_whole_feed) = (self.store.clone(), self.id, self.definitions.has_whole_feed());
        let read = move || {
            let view = store.shard_view(id)?;
            let kinds = if has_whole_feed { view.kinds()? } else { BTreeSet::new() };
            Ok::<_, store::Error>((garbage(&view, &from, &kept)?, kinds))
        };
        let (garbage, kinds) = self.blocking(read).await?;
        self.write_derived(generation, |derived, _| {
            kinds.iter().for_each(|kind| derived.note_kind(kind));
            derived.sweep_from = garbage.last().filter(|_| garbage.len() == REMOVED_MAX).cloned();
            derived.unwritten.extend(garbage.into_iter().map(layout::remove));
            if derived.sweep_from.is_none() {
                derived.begin(&Status::default());
            }
        })
        .await
    }

    /// Continues the first purge. `due` is [`Maintained::purges_due`] before this step.
    pub(super) async fn purge(&self, generation: u32, due: u64) -> Result<(), store::Error> {
        let (store, id) = (self.store.clone(), self.id);
        let changes = self.blocking(move || purge_some(&store.shard_view(id)?)).await?;
        self.write_derived(generation, |derived, _| {
            if changes.is_empty() && derived.purges_due == due {
                derived.purges_due = 0;
            }
            derived.unwritten.extend(changes);
        })
        .await
    }
}

impl Maintained {
    /// The prefixes of all rows that are no garbage, ascending.
    pub(super) fn prefixes(&self) -> Vec<Bytes> {
        let mut prefixes = Vec::new();
        for (kind, status) in &self.kinds {
            if status.feed.is_some() {
                prefixes.extend([layout::feed_prefix(kind), layout::purge_prefix(kind)]);
            }
            if let Some(indexes) = &status.indexes {
                let maintained = indexes.each.iter().filter(|(_, status)| status.is_some());
                prefixes.extend(maintained.map(|(hash, _)| Bytes::copy_from_slice(&layout::index_prefix(*hash))));
                prefixes.push(layout::keys_prefix(kind));
            }
        }
        prefixes.sort_unstable();
        prefixes
    }
}

/// The first keys from `from` on that lie between the `kept` prefixes.
fn garbage(view: &ShardView, from: &[u8], kept: &[Bytes]) -> Result<Vec<Bytes>, store::Error> {
    let (mut keys, mut start) = (Vec::new(), from.to_vec());
    for end in kept.iter().map(|prefix| &prefix[..]).chain([&[layout::STATUS][..]]) {
        view.scan_derived(&start, end, Direction::Ascending, &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            if keys.len() == REMOVED_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if keys.len() == REMOVED_MAX {
            break;
        }
        start = start.max(layout::end_of(end));
    }
    Ok(keys)
}

/// Returns the changes for one step of the first purge, and none if there is no purge.
fn purge_some(view: &ShardView) -> Result<Vec<RowChange>, store::Error> {
    let mut first = None;
    view.scan_derived(&[layout::PURGE], &[layout::PURGE + 1], Direction::Ascending, &mut |key, row| {
        first = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(row)));
        ControlFlow::Break(())
    })?;
    let Some((key, row)) = first else { return Ok(Vec::new()) };
    let purge = layout::Purge::decode(&key, &row).map_err(|error| damaged(&key, error))?;
    let prefix_bytes = layout::feed_prefix(purge.kind).len();
    let [from, to] = [purge.from_micros, purge.erased_micros].map(|time| layout::feed_key(purge.kind, time, ""));
    let (mut changes, mut read, mut next_micros) = (Vec::new(), 0, None);
    view.scan_derived(&from, &to, Direction::Ascending, &mut |key, row| {
        // A row that is not valid is reported when the feed is read.
        let Ok(row) = FeedRow::decode(&key[prefix_bytes..], row) else { return ControlFlow::Continue(()) };
        if (read >= READ_MAX || changes.len() >= REMOVED_MAX) && row.time_micros > purge.from_micros {
            next_micros = Some(row.time_micros);
            return ControlFlow::Break(());
        }
        read += 1;
        if row.id == purge.id {
            changes.push(layout::remove(Bytes::copy_from_slice(key)));
        }
        ControlFlow::Continue(())
    })?;
    changes.push(match next_micros {
        Some(next_micros) => layout::put(key.clone(), layout::encode_purge(next_micros)),
        None => layout::remove(key.clone()),
    });
    Ok(changes)
}
