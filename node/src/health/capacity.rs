//! Reports how full this node is, for the console.

use std::sync::{Arc, OnceLock, Weak};

use berth_shared::seam::Seams;
use berth_shared::views::capacity_view::{ArchiveView, CapacityReport, DiskView, ShardSizeView};
use parking_lot::Mutex;

use super::disk_trend::Trend;
use super::messages::owned;
use super::shard_sizes::ShardSizes;
use crate::archive::Lag;
use crate::config::Config;
use crate::disk::Disk;
use crate::journal::Journal;
use crate::shard::state::residency::Residency;
use crate::shard::table::{Replica, ShardTable};
use crate::store::Store;

/// What other tasks keep current for the report. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    pub(crate) trend: Arc<Mutex<Trend>>,
    pub(crate) sizes: Arc<ShardSizes>,
    /// Set once the node writes an archive.
    pub(crate) lag: Arc<OnceLock<Weak<Lag>>>,
}

pub(crate) struct Capacity {
    pub(crate) findings: Findings,
    pub(crate) disk: Weak<dyn Disk>,
    pub(crate) store: Store,
    pub(crate) journal: Journal,
    pub(crate) residency: Arc<Residency>,
    pub(crate) shard_table: Arc<ShardTable>,
    pub(crate) config: Config,
    pub(crate) seams: Seams,
}

impl Capacity {
    /// Has the sizes of shards that are known so far, and starts to measure them anew.
    pub(crate) async fn report(self: Arc<Self>) -> CapacityReport {
        self.findings.sizes.refresh();
        let disk = self.disk.clone();
        let space = self.seams.spawner.blocking(move || disk.upgrade()?.space().ok()).await;
        let (store, keys) = (self.store.statistics(), self.residency.key_figures());
        CapacityReport {
            address: self.config.address().to_owned(),
            disk: space.map(|space| DiskView {
                total_bytes: space.total,
                free_bytes: space.free,
                reusable_bytes: space.with_reusable(store.reusable_bytes).free - space.free,
                reserve_bytes: space.reserve(self.config.store.reserve.0),
                bytes_per_day: self.findings.trend.lock().bytes_per_day(),
            }),
            store_bytes: store.file_bytes,
            journal_bytes: self.journal.file_bytes(),
            keys: keys.keys as u64,
            key_bytes: keys.bytes as u64,
            key_bytes_max: self.config.shard.keys_bytes() as u64,
            archive: self.findings.lag.get().and_then(Weak::upgrade).map(|lag| ArchiveView {
                lag_millis: lag.known().map(|lag| lag.as_millis() as u64),
                obstacle: lag.obstacle(),
            }),
            shard_bytes_max: self.config.cluster.shard_size.0,
            shards: owned(&self.shard_table).map(|hosted| self.shard(&hosted)).collect(),
        }
    }

    fn shard(&self, hosted: &Replica) -> ShardSizeView {
        let keys = hosted.shard.machine().window.len() as u64;
        let measured = self.findings.sizes.of(hosted.shard.part(), self.seams.clock.now());
        ShardSizeView { shard: hosted.shard.id().0, keys, measured }
    }
}
