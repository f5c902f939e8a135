//! Measures the shards that this node owns, for the console. That reads all their rows, so it happens only on request, and slowly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::part::Part;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::capacity_view::Measurement;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::messages::owned;
use crate::shard::table::ShardTable;
use crate::store::{self, Measured, Store};

/// Bytes that are read in one transaction.
const STEP_BYTES: u64 = 1 << 20;
/// A step is followed by a pause of this many times its duration.
const STEP_PAUSE_FACTOR: u32 = 3;
/// Results are kept so long that repeated measurements read at most this much on average, and at least for [`KEPT_MIN`].
const BYTES_PER_SECOND: u64 = 2 << 20;
const KEPT_MIN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct ShardSizes {
    /// Bounded by the shards that the node owned at the last request.
    known: Mutex<BTreeMap<Part, Size>>,
    wanted: Notify,
}

#[derive(Clone, Copy, Debug)]
struct Size {
    entities: u64,
    bytes: u64,
    finished: BootInstant,
}

impl ShardSizes {
    /// Has missing and old results measured in the background.
    pub(crate) fn refresh(&self) {
        self.wanted.notify_one();
    }

    pub(crate) fn of(&self, part: Part, now: BootInstant) -> Option<Measurement> {
        let Size { entities, bytes, finished, .. } = *self.known.lock().get(&part)?;
        Some(Measurement { entities, bytes, seconds_ago: now.since(finished).as_secs() })
    }
}

/// Measures whenever it is wanted, until dropped.
pub(crate) async fn run(sizes: Arc<ShardSizes>, store: Store, table: Arc<ShardTable>, seams: Seams) {
    loop {
        sizes.wanted.notified().await;
        let parts: Vec<Part> = owned(&table).map(|hosted| hosted.shard.part()).collect();
        let mut due = parts.clone();
        {
            let (mut known, now) = (sizes.known.lock(), seams.clock.now());
            known.retain(|part, _| parts.contains(part));
            let bytes: u64 = known.values().map(|size| size.bytes).sum();
            let kept = Duration::from_secs(bytes / BYTES_PER_SECOND).max(KEPT_MIN);
            due.retain(|part| known.get(part).is_none_or(|size| now.since(size.finished) >= kept));
        }
        for part in due {
            match measure(&store, part.shard(), &seams).await {
                Ok(Some((entities, bytes))) => {
                    sizes.known.lock().insert(part, Size { entities, bytes, finished: seams.clock.now() });
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, shard = %part.shard(), "cannot measure a shard"),
            }
        }
    }
}

/// Returns the entities and the bytes of a shard; `None` if its content was replaced meanwhile.
async fn measure(store: &Store, shard: ShardId, seams: &Seams) -> Result<Option<(u64, u64)>, store::Error> {
    let Some(mut measuring) = store.begin_measuring(shard) else { return Ok(Some((0, 0))) };
    loop {
        let (store, begun) = (store.clone(), seams.clock.now());
        let step = move || (store.measure(&mut measuring, STEP_BYTES), measuring);
        let measured;
        (measured, measuring) = seams.spawner.blocking(step).await;
        match measured? {
            Measured::Partly => seams.spawner.sleep(seams.clock.now().since(begun) * STEP_PAUSE_FACTOR).await,
            Measured::Wholly => return Ok(Some((measuring.entities, measuring.bytes))),
            Measured::Replaced => return Ok(None),
        }
    }
}
