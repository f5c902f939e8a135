//! The node's identity as its data directory has it, for the tasks that change it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::seam::Seams;
use parking_lot::Mutex;

use crate::cluster::identity::{Error, Identity};
use crate::cluster::plans::Plans;
use crate::disk::Disk;

/// Interval at which the two files are verified, so that they do not both decay while the node runs.
const VERIFY_INTERVAL: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(crate) struct StoredIdentity {
    /// Weak, so that the data directory is unlocked when the node's handle drops the disk.
    disk: Weak<dyn Disk>,
    identity: Mutex<Identity>,
}

impl StoredIdentity {
    pub(crate) fn new(disk: &Arc<dyn Disk>, identity: Identity) -> Self {
        Self { disk: Arc::downgrade(disk), identity: Mutex::new(identity) }
    }

    /// Replaces a damaged file every now and then. Runs until dropped.
    pub(crate) async fn keep_sound(self: Arc<Self>, seams: Seams) {
        loop {
            seams.spawner.sleep(VERIFY_INTERVAL).await;
            let (stored, Some(disk)) = (self.clone(), self.disk.upgrade()) else { return };
            seams.spawner.blocking(move || stored.identity.lock().renew(&*disk)).await;
        }
    }

    /// Keeps the stored addresses of other members current. Runs until dropped.
    pub(crate) async fn follow_members(self: Arc<Self>, plans: Plans, seams: Seams) {
        let mut plans = plans.watch();
        loop {
            let newest = plans.borrow_and_update().clone();
            if let Some(plan) = newest
                && let Err(error) = self.mark(&seams, move |identity| identity.note_members(plan.members())).await
            {
                tracing::debug!(%error, "cannot store the addresses of other members");
            }
            if plans.changed().await.is_err() {
                return;
            }
        }
    }

    /// Changes the identity. The change is on disk when this returns.
    pub(crate) async fn mark(
        self: &Arc<Self>,
        seams: &Seams,
        change: impl FnOnce(&mut Identity) + Send + 'static,
    ) -> Result<(), Error> {
        let identity = self.clone();
        seams.spawner.blocking(move || identity.change(change)).await
    }

    /// Like [`Self::mark`], but blocks.
    pub(crate) fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), Error> {
        let mut identity = self.identity.lock();
        let mut changed = identity.clone();
        change(&mut changed);
        if changed != *identity {
            let Some(disk) = self.disk.upgrade() else { return Ok(()) };
            changed.write(&*disk)?;
            *identity = changed;
        }
        Ok(())
    }
}
