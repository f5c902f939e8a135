//! Rebuilds the counts and filters of the idempotency keys that a shard has inherited in a split, one segment at a time. Until then
//! they include the keys of the other half, in limits, metrics and memory.

use std::sync::Arc;

use bytes::Bytes;

use berth_node_storage::store::{self, Changes, Purpose, RowBounds, Scan, Store, Table, keys};
use berth_shared::ids::ShardId;

use crate::Shard;
use crate::maintenance::driver::{AgreedClock, Job, Next, Pace, Room, Wait};
use crate::state::segments::Recount;

/// Limit on the keys of one read, and on their bytes.
const PAGE_KEYS_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 512 * 1024;

#[derive(Debug)]
pub struct Recounting(pub Arc<Shard>);

impl Job for Recounting {
    type Cursor = ();

    fn room(&self) -> Room {
        Room::Store(Purpose::Removal)
    }

    fn pace(&self) -> Pace {
        Pace::Gentle
    }

    async fn step(&mut self, (): (), _: &AgreedClock) -> Result<Next<()>, Wait> {
        Ok(if recount_keys(&self.0).await? { Next::At(()) } else { Next::End })
    }
}

/// True if [`recount_keys`] has something to do.
pub fn needs_recount(shard: &Shard) -> bool {
    shard.machine().window.segments.needs_recount()
}

/// Recounts one inherited segment. Returns false if none is left.
pub async fn recount_keys(shard: &Shard) -> Result<bool, store::Error> {
    let (recount, generation) = {
        let mut machine = shard.machine();
        (machine.window.segments.begin_recount(), machine.head().generation)
    };
    let Some(recount) = recount else { return Ok(false) };
    let recount = shard.read_store(move |store, id| read(store, id, recount)).await?;
    shard.store.room().await?;
    {
        let mut machine = shard.machine();
        if machine.derived.is_closed {
            return Ok(false);
        }
        // A split or a snapshot may have hidden keys from the read.
        if machine.head().generation != generation {
            return Ok(true);
        }
        let (id, head, rows) = (shard.id, machine.head().clone(), machine.window.segments.changes_of(&recount));
        let (entities, outcomes, expired, agenda) = (Vec::new(), Vec::new(), RowBounds::default(), Vec::new());
        shard.store.write_now(Changes { shard: id, head, entities, outcomes, expired, agenda, rows })?;
        machine.window.segments.replace(recount);
    }
    shard.state.residency.fit_filters();
    Ok(true)
}

/// Adds the segment's keys that the shard holds. Blocks.
fn read(store: &Store, shard: ShardId, mut recount: Recount) -> Result<Recount, store::Error> {
    let (prefix, mut after) = (recount.header.id.prefix(), Bytes::new());
    loop {
        let scan =
            Scan { table: Table::Key, prefix: &prefix, after: &after, limit: PAGE_KEYS_MAX, bytes_max: PAGE_BYTES_MAX };
        let page = store.rows(shard, scan)?;
        let Some((last, _)) = page.last() else { break };
        after = last.clone();
        for (key, _) in page {
            recount.add(&keys::scope_of(&key).map_err(|error| store::Error::damaged(Table::Key.name(), &key, error))?);
        }
    }
    recount.finish();
    Ok(recount)
}
