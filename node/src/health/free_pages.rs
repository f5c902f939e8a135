//! Has the store count its free pages while the disk is near its reserve, so that they count as room. A count reads the whole file.

use std::sync::Weak;
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::disk::Disk;
use crate::store::Store;

const INTERVAL: Duration = Duration::from_secs(1);
/// A count is followed by a pause of this many times its duration. The store estimates meanwhile.
const PAUSE_PER_COUNT: u32 = 20;

/// Runs until dropped. `reserve` is the setting `store.reserve`.
pub(crate) async fn count(disk: Weak<dyn Disk>, store: Store, reserve: u64, seams: Seams) {
    loop {
        let disk = disk.clone();
        let space = seams.spawner.blocking(move || disk.upgrade()?.space().ok()).await;
        let began = seams.clock.now();
        if let Some(space) = space.filter(|space| space.free < 2 * space.reserve(reserve))
            && let Err(error) = store.count_pages(space.reserve(reserve) / 8).await
        {
            tracing::warn!(%error, "cannot count the free pages of the store's file");
        }
        seams.spawner.sleep(INTERVAL.max(seams.clock.now().since(began) * PAUSE_PER_COUNT)).await;
    }
}
