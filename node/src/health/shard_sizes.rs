//! Measures the shards that this node owns, for the console and to find families that are too large. That reads all their rows, so
//! it happens slowly: on request, and otherwise only if the node has families and enough data for such a one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::capacity_view::Measurement;
use berth_shared::views::family_view::{Excess, HeavyFamily};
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
/// Interval at which the node looks whether a family may be too large.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);
/// Results are kept this many times longer while nobody asks.
const UNASKED_FACTOR: u32 = 8;

#[derive(Debug, Default)]
pub(crate) struct ShardSizes {
    /// Bounded by the shards that the node owned at the last request.
    known: Mutex<BTreeMap<Part, Size>>,
    wanted: Notify,
}

#[derive(Clone, Debug)]
struct Size {
    entities: u64,
    bytes: u64,
    largest_family: Option<(u64, EntityKey)>,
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

    /// The families of this node's shards that are too large or too busy. Those are at most two for each shard.
    pub(crate) fn heavy_families(&self, table: &ShardTable, limit_bytes: u64) -> Vec<HeavyFamily> {
        let mut heavy = Vec::new();
        for hosted in owned(table) {
            let (shard, registry) = (hosted.shard.id(), hosted.shard.registry());
            let largest = self.known.lock().get(&hosted.shard.part()).and_then(|size| size.largest_family.clone());
            let large = largest.filter(|(bytes, root)| *bytes > limit_bytes && registry.has_children(root.kind()));
            let large = large.map(|(bytes, root)| (root, Excess::Size { bytes, limit_bytes }));
            let busy = hosted
                .shard
                .busiest_family
                .get(hosted.shard.seams().clock.now())
                .map(|(root, percent)| (root, Excess::Load { percent }));
            heavy.extend(large.into_iter().chain(busy).map(|(root, excess)| HeavyFamily { root, shard, excess }));
        }
        heavy
    }
}

/// Measures whenever it is wanted, until dropped. A family is too large above `limit_bytes`.
pub(crate) async fn run(sizes: Arc<ShardSizes>, store: Store, table: Arc<ShardTable>, limit_bytes: u64, seams: Seams) {
    loop {
        let is_asked = seams.spawner.timeout(LOOK_INTERVAL, sizes.wanted.notified()).await.is_some();
        let has_families =
            || owned(&table).any(|hosted| hosted.shard.registry().iter().any(|kind| kind.name().contains('.')));
        if !is_asked && (store.statistics().file_bytes <= limit_bytes || !has_families()) {
            continue;
        }
        let parts: Vec<Part> = owned(&table).map(|hosted| hosted.shard.part()).collect();
        let mut due = parts.clone();
        {
            let (mut known, now) = (sizes.known.lock(), seams.clock.now());
            known.retain(|part, _| parts.contains(part));
            let bytes: u64 = known.values().map(|size| size.bytes).sum();
            let kept =
                Duration::from_secs(bytes / BYTES_PER_SECOND).max(KEPT_MIN) * if is_asked { 1 } else { UNASKED_FACTOR };
            due.retain(|part| known.get(part).is_none_or(|size| now.since(size.finished) >= kept));
        }
        for part in due {
            match measure(&store, part.shard(), &seams).await {
                Ok(Some(size)) => drop(sizes.known.lock().insert(part, size)),
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, shard = %part.shard(), "cannot measure a shard"),
            }
        }
    }
}

/// Returns `None` if the shard's content was replaced meanwhile.
async fn measure(store: &Store, shard: ShardId, seams: &Seams) -> Result<Option<Size>, store::Error> {
    let size = |entities, bytes, largest_family| Size { entities, bytes, largest_family, finished: seams.clock.now() };
    let Some(mut measuring) = store.begin_measuring(shard) else { return Ok(Some(size(0, 0, None))) };
    loop {
        let (store, begun) = (store.clone(), seams.clock.now());
        let step = move || (store.measure(&mut measuring, STEP_BYTES), measuring);
        let measured;
        (measured, measuring) = seams.spawner.blocking(step).await;
        match measured? {
            Measured::Partly => seams.spawner.sleep(seams.clock.now().since(begun) * STEP_PAUSE_FACTOR).await,
            Measured::Wholly => return Ok(Some(size(measuring.entities, measuring.bytes, measuring.largest_family()))),
            Measured::Replaced => return Ok(None),
        }
    }
}
