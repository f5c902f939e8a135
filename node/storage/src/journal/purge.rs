//! Purges the start of a shard's log, but never beyond the store's last checkpoint, whoever asks: after a crash, the entries in
//! between would be in neither file.

use std::io;
use std::sync::Arc;

use berth_shared::ids::{LogId, ShardId};
use berth_shared::planted::{self, Bug};

use super::Journal;

/// Returns the last entry of a shard that is durable in the store.
pub type Checkpoints = Arc<dyn Fn(ShardId) -> Option<LogId> + Send + Sync>;

impl Journal {
    /// Connects the journal to the store, which is opened after it. Until then the journal refuses every purge.
    pub fn set_checkpoints(&self, checkpoints: Checkpoints) {
        *self.shared.checkpoints.lock() = Some(checkpoints);
    }

    /// Removes all entries up to and including `last`, which may lie beyond the last entry. Queued like an append; readers
    /// see the effect at once. Fails and removes nothing unless `last` is durable in the store.
    #[expect(clippy::unused_async, reason = "a change of the log is awaited, whether or not it must wait today")]
    pub async fn purge(&self, shard: ShardId, last: LogId) -> io::Result<()> {
        if !planted::is(Bug::PurgeBeforeCheckpoint) && !planted::is(Bug::PurgePastCheckpoint) {
            self.check_durable(shard, last)?;
        }
        self.shared.state.lock().purge(shard, last)?;
        self.shared.wake.notify_one();
        Ok(())
    }

    /// A shard's checkpoint goes back only when its replica is deleted, and the log takes no purge during a deletion. So the
    /// answer still holds when the purge is queued.
    fn check_durable(&self, shard: ShardId, last: LogId) -> io::Result<()> {
        let checkpoints = self.shared.checkpoints.lock().clone();
        let durable = checkpoints.and_then(|checkpoints| checkpoints(shard));
        if durable.is_some_and(|durable| last.index <= durable.index && last.term <= durable.term) {
            return Ok(());
        }
        let message = format!(
            "the journal refuses to purge shard {shard} up to {last:?}, because the store's last checkpoint holds its \
             entries only up to {durable:?}"
        );
        Err(io::Error::new(io::ErrorKind::InvalidInput, message))
    }
}

#[cfg(any(test, feature = "testing"))]
impl Journal {
    /// Opens a journal that has no store, and purges whatever it is asked to.
    pub async fn open_alone(
        disk: &dyn crate::disk::Disk,
        config: super::Config,
        seams: berth_shared::seam::Seams,
    ) -> Result<Self, super::Error> {
        let journal = Self::open(disk, config, seams).await?;
        journal.set_checkpoints(Arc::new(|_| Some(LogId { term: u64::MAX, index: u64::MAX })));
        Ok(journal)
    }
}
