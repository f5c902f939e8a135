//! Removes derived rows in small steps: the sweep of definitions that are not maintained, and the purge of long histories that
//! were erased. Both leave the rows of other shards alone, which may be ahead in maintaining a definition.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use berth_node_storage::store::{self, Direction, RowChange, ShardView, Store, Visit};

use crate::Shard;
use crate::state::derived::layout::{self, FeedRow, IndexKeys, Status};
use crate::state::derived::maintained::Generation;
use crate::state::derived::maintained::Maintained;
use crate::state::derived::view::damaged;

/// Rows that one step removes.
const REMOVED_MAX: usize = 1024;
/// Rows that one step reads.
const READ_MAX: usize = 16_384;

/// Removes some rows outside the `kept` prefixes. If none is left, begins to maintain the declared definitions.
pub(super) async fn sweep(
    shard: &Shard,
    generation: Generation,
    from: Bytes,
    kept: Vec<Bytes>,
) -> Result<(), store::Error> {
    let discovers_kinds = shard.definitions().discovers_kinds();
    let read = move |store: &Store, id| {
        let view = store.shard_view(id)?;
        let kinds = if discovers_kinds { view.kinds()? } else { BTreeSet::new() };
        Ok::<_, store::Error>((garbage(&view, &from, &kept)?, kinds))
    };
    let (garbage, kinds) = shard.read_store(read).await?;
    shard
        .write_derived(generation, |derived, _| {
            kinds.iter().for_each(|kind| derived.note_kind(kind));
            derived.sweep_from = garbage.next;
            derived.unwritten.extend(garbage.keys.into_iter().map(layout::remove));
            if derived.sweep_from.is_none() {
                derived.begin(&Status::default());
            }
        })
        .await
}

/// Continues the first purge. `due` is [`Maintained::purges_due`] before this step.
pub(super) async fn purge(shard: &Shard, generation: Generation, due: u64) -> Result<(), store::Error> {
    let changes = shard.read_store(move |store, id| purge_some(&store.shard_view(id)?)).await?;
    shard
        .write_derived(generation, |derived, _| {
            if changes.is_empty() && derived.purges_due == due {
                derived.purges_due = 0;
            }
            derived.unwritten.extend(changes);
        })
        .await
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
                prefixes.extend(maintained.map(|(hash, _)| layout::all_ranges_prefix(*hash)));
                prefixes.push(layout::keys_prefix(kind));
            }
        }
        prefixes.sort_unstable();
        prefixes
    }
}

/// The result of one step of a sweep.
#[derive(Default)]
struct Garbage {
    keys: Vec<Bytes>,
    /// The key at which the next step begins; `None` at the end.
    next: Option<Bytes>,
}

/// The first of the shard's rows from `from` on that lie between the `kept` prefixes.
///
/// An index row does not name its entity's kind, so its key does not tell which shard it belongs to. Among the rows of other shards,
/// index rows are therefore found through the lists in the keys lane.
fn garbage(view: &ShardView, from: &[u8], kept: &[Bytes]) -> Result<Garbage, store::Error> {
    let (is_shared, mut skipped) = (view.head().shared.is_some(), kept.to_vec());
    if is_shared {
        let mut has_index_garbage = false;
        scan_between(view, &[layout::INDEX], kept, &mut |key, _| {
            has_index_garbage = key.starts_with(&[layout::INDEX]);
            ControlFlow::Break(())
        })?;
        skipped.retain(|prefix| !(has_index_garbage && prefix.starts_with(&[layout::KEYS])));
        skipped.push(Bytes::from_static(&[layout::INDEX]));
        skipped.sort_unstable();
    }
    let is_garbage = |key: &Bytes| !kept.iter().any(|prefix| key.starts_with(prefix));
    let (mut garbage, mut read, mut damage) = (Garbage::default(), 0, None);
    scan_between(view, from, &skipped, &mut |key, row| {
        let key = Bytes::copy_from_slice(key);
        if read == READ_MAX || garbage.keys.len() >= REMOVED_MAX {
            garbage.next = Some(key);
            return ControlFlow::Break(());
        }
        read += 1;
        if view.is_foreign(&key) {
            return ControlFlow::Continue(());
        }
        if is_shared && key.starts_with(&[layout::KEYS]) {
            match IndexKeys::decode(Bytes::copy_from_slice(row)) {
                Ok(listed) => garbage.keys.extend(listed.iter().filter(is_garbage)),
                Err(error) => damage = Some(damaged(&key, error)),
            }
        }
        garbage.keys.extend(Some(key).filter(is_garbage));
        ControlFlow::Continue(())
    })?;
    damage.map_or(Ok(garbage), Err)
}

/// Visits the rows from `from` up to the statuses, except those under the ascending `skipped` prefixes, until `visit` breaks.
fn scan_between(view: &ShardView, from: &[u8], skipped: &[Bytes], visit: Visit<'_>) -> Result<(), store::Error> {
    let (mut start, mut flow) = (from.to_vec(), ControlFlow::Continue(()));
    for end in skipped.iter().map(|prefix| &prefix[..]).chain([&[layout::STATUS][..]]) {
        view.scan_derived(&start, end, Direction::Ascending, &mut |key, row| {
            flow = visit(key, row);
            flow
        })?;
        if flow.is_break() {
            break;
        }
        start = start.max(layout::end_of(end));
    }
    Ok(())
}

/// Returns the changes for one step of the shard's first purge, and none if there is no purge.
fn purge_some(view: &ShardView) -> Result<Vec<RowChange>, store::Error> {
    let mut first = None;
    view.scan_derived(&[layout::PURGE], &[layout::PURGE + 1], Direction::Ascending, &mut |key, row| {
        if view.is_foreign(key) {
            return ControlFlow::Continue(());
        }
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
