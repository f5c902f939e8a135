//! Shortens the store's file in place, as the last way out for a node whose free pages have filled its disk. Such a node refuses
//! commands, because the journal cannot use those pages, and it has no room for a [copy](super::copy) either.
//!
//! The engine moves the last pages of the file into free ones, and cuts off the rest. It needs the file for itself, so all reads and
//! writes of the store wait meanwhile. Its commits are durable, so it runs right after a checkpoint, when they add no content.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use redb::CompactionError;

use super::room::FREE_BYTES_MIN;
use super::vacuum::{blocking, checkpoint};
use crate::store::{Error, Shared, generation};

/// Fewer free pages are not worth a stall.
const REUSABLE_BYTES_MIN: u64 = 16 << 20;
/// The engine refuses while a read is open. So many checkpoints are tried in one round, at this interval.
const ATTEMPTS_MAX: u32 = 20;
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);

/// Shrinks the file in the node's turn, if only that lets commands resume. Returns whether it has.
pub(super) async fn shrink_if_starved(shared: &Arc<Shared>) -> Result<bool, Error> {
    if !blocking(shared, Shared::is_starved).await {
        return Ok(false);
    }
    let _turn = match shared.rewrite_turns.get() {
        Some(wait_for_turn) => Some(wait_for_turn().await),
        None => None,
    };

    for _ in 0..ATTEMPTS_MAX {
        if !blocking(shared, Shared::is_starved).await {
            break;
        }
        shared.wants_shrinking.store(true, Ordering::Relaxed);
        shared.queue.lock().wrote(0, shared.seams.clock.now());
        checkpoint(shared).await?;
        if !shared.wants_shrinking.swap(false, Ordering::Relaxed) {
            return Ok(true);
        }
        shared.seams.spawner.sleep(ATTEMPT_INTERVAL).await;
    }
    Ok(false)
}

impl Shared {
    /// True if the file has plenty of free pages, and the disk too little space for them to count as room. The pages that a long read
    /// keeps are not free yet, and each checkpoint would add to them.
    fn is_starved(&self) -> bool {
        if self.with_file(|file| Ok(file.read_ages.lock().has_long_read())).unwrap_or(true) {
            return false;
        }
        let (space, reusable_bytes) = (self.space(), self.reusable_bytes());
        let kept = space.kept_by_work(self.config.reserve_bytes);
        let has_plenty = reusable_bytes >= REUSABLE_BYTES_MIN.max(2 * kept);
        has_plenty && space.free >= FREE_BYTES_MIN && space.with_reusable(reusable_bytes).free < kept
    }

    /// Does nothing while a read is open. The caller has just synced the file with this stamp, and keeps others from changing it.
    pub(super) fn shrink_if_wanted(&self, erasures_stamp: u64) -> Result<(), Error> {
        if !self.wants_shrinking.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut open = self.database.write();
        let Some(file) = open.as_mut().filter(|file| !file.is_read()) else { return Ok(()) };

        let before = file.size.bytes();
        tracing::warn!(
            before,
            "free pages of the store have filled the disk, so reads and writes wait while its file is shortened"
        );
        match file.database.compact(redb::CompactionMode::Balanced) {
            Ok(_) => {}
            Err(CompactionError::TransactionInProgress) => return Ok(()),
            Err(error) => return Err(redb::Error::from(error).into()),
        }
        // The engine's own commits do not store the state of its allocator, which a quick start needs.
        generation::sync(&file.database, &generation::Heads::new(), erasures_stamp)?;
        tracing::info!(before, after = file.size.bytes(), "the store's file is shortened");
        self.wants_shrinking.store(false, Ordering::Relaxed);
        Ok(())
    }
}
