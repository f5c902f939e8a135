//! A small file that says how far a check has come. If it is lost or damaged, the check begins anew.

use std::io;
use std::sync::Weak;

use serde::Serialize;
use serde::de::DeserializeOwned;

use berth_node_storage::checked_json;
use berth_shared::seam::Spawner;

use crate::disk::Disk;

pub(crate) struct ProgressFile {
    pub(crate) name: &'static str,
    pub(crate) disk: Weak<dyn Disk>,
    pub(crate) spawner: Spawner,
}

impl ProgressFile {
    pub(super) async fn read<T: DeserializeOwned>(&self) -> Option<T> {
        let (disk, name) = (self.disk.clone(), self.name);
        let bytes = self.spawner.blocking(move || disk.upgrade()?.read_small(name).ok()?).await?;
        checked_json::decode(&bytes).ok()
    }

    pub(super) async fn write(&self, progress: impl Serialize) {
        let (disk, name, bytes) = (self.disk.clone(), self.name, checked_json::encode(&progress));
        let write = move || -> io::Result<()> {
            let Some(disk) = disk.upgrade() else { return Ok(()) };
            disk.write_small(name, &bytes?)
        };
        if let Err(error) = self.spawner.blocking(write).await {
            tracing::warn!(%error, "cannot write {name}, so a check will repeat some work after a restart");
        }
    }
}
