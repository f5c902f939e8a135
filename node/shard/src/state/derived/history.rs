//! Reads a stored history as feed rows, for the backfill, for erasure and for trimming.

use hashbrown::HashMap;
use tokio::sync::MutexGuard;

use berth_node_storage::record::Batch;
use berth_node_storage::store::{self, RowChange, Store, StoredEvent};
use berth_shared::ids::{ShardId, Version};
use berth_shared::key::EntityKey;

use super::layout::{self, FeedRow};
use crate::Shard;
use crate::state::agenda::forgotten_by;
use crate::state::summary::{self, Erasure};

/// Limits on one read. It may exceed each by a page, and has at least two commands, so that trimming advances.
const COMMANDS_MAX: usize = 4096;
const BYTES_MAX: usize = 8 << 20;
/// Limits on one page of events.
const PAGE_EVENTS: usize = 1024;
const PAGE_BYTES: usize = 1 << 20;

/// A part of one entity's history, without the events' content.
#[derive(Clone, Debug, Default)]
pub(crate) struct Commands {
    /// Ascending, beginning with the row of an erasure that trimming has removed. The ids are left empty.
    pub(crate) rows: Vec<FeedRow<'static>>,
    /// The time of the first event if that is a summary or a trimmed tombstone, and otherwise 0.
    pub(crate) horizon_micros: u64,
    /// True if the history goes on.
    pub(crate) is_cut: bool,
    /// The size of the events that were read.
    pub(crate) bytes: usize,
}

impl Shard {
    /// Keeps the background work from writing until the result is dropped, and reads the histories that `batch` may erase or forget. Their
    /// times are the keys of the feed rows that must go.
    pub(crate) async fn prepare_derived(&self, batch: &Batch) -> Result<Option<MutexGuard<'_, ()>>, store::Error> {
        if self.definitions().is_empty() {
            return Ok(None);
        }
        let turn = self.state.deriving.lock().await;
        let erasing = batch.records().iter().filter(|record| record.erases());
        let keys: Vec<EntityKey> = erasing
            .map(|record| record.key.clone())
            .chain(forgotten_by(batch).map(|(key, _)| key))
            .filter(|key| self.definitions().is_in_feed(key.kind()))
            .collect();
        if !keys.is_empty() {
            let (store, id) = (self.store.clone(), self.id);
            let read = move |keys: &[EntityKey]| keys.iter().map(|key| Commands::read(&store, id, key, 0)).collect();
            let histories = self.read_all(&keys, read).await?;
            self.machine().derived.erasable = keys.into_iter().zip(histories).collect::<HashMap<_, _>>();
        }
        Ok(Some(turn))
    }
}

impl Commands {
    /// Reads the commands after version `after`, which must be the last one of a command. Blocks.
    pub(crate) fn read(store: &Store, shard: ShardId, key: &EntityKey, after: Version) -> Result<Self, store::Error> {
        let (mut commands, mut next) = (Self::default(), Some(after));
        while let Some(after) = next {
            if commands.rows.len() > 3 && commands.is_full() {
                // The last command may have more events.
                commands.rows.pop();
                commands.is_cut = true;
                break;
            }
            let Some(page) = store.events(shard, key, after, PAGE_EVENTS, PAGE_BYTES)? else { break };
            page.events.iter().for_each(|event| commands.add(event));
            next = page.next;
        }
        Ok(commands)
    }

    /// The version of the last event; 0 without one.
    pub(crate) fn last(&self) -> Version {
        self.rows.last().map_or(0, FeedRow::last)
    }

    fn is_full(&self) -> bool {
        is_enough(self.rows.len(), self.bytes)
    }

    fn add(&mut self, event: &StoredEvent) {
        self.bytes += event.stored_bytes() as usize;
        if event.is_beginning() && !event.is_erasure() && !event.is_creation() {
            self.horizon_micros = event.time_micros;
            if let Some(Erasure { version, time_micros }) = summary::removed_erasure(event) {
                self.rows.push(FeedRow { time_micros, id: "", first: version, count: 1, is_erasure: true });
            }
        }
        match self.rows.last_mut() {
            Some(row) if row.time_micros == event.time_micros && !event.is_erasure() => row.count += 1,
            _ => self.rows.push(row_of(event, 1)),
        }
    }
}

/// True if one step has read enough.
pub(crate) fn is_enough(commands: usize, bytes: usize) -> bool {
    commands >= COMMANDS_MAX || bytes >= BYTES_MAX
}

/// The row of `count` events that begin with `first`. The id is left empty.
pub(crate) fn row_of(first: &StoredEvent, count: usize) -> FeedRow<'static> {
    let (time_micros, is_erasure) = (first.time_micros, first.is_erasure());
    FeedRow { time_micros, id: "", first: first.version, count: count as u32, is_erasure }
}

pub(crate) fn put(key: &EntityKey, row: &FeedRow<'_>) -> RowChange {
    layout::put(layout::feed_key(key.kind(), row.time_micros, key.id()), row.encode())
}

pub(crate) fn remove(key: &EntityKey, time_micros: u64) -> RowChange {
    layout::remove(layout::feed_key(key.kind(), time_micros, key.id()))
}
