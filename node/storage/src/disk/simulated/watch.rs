//! Lets a simulation watch every operation of a simulated disk, and read what is durable on it at that moment.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;

use super::{SimulatedDisk, is_replaced};

/// A change of a file, or a sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation<'a> {
    Write {
        offset: u64,
        bytes: &'a [u8],
    },
    Resize {
        bytes: u64,
    },
    Sync,
    /// The file is created, removed, or replaced by another one. That is durable at once.
    Replace,
}

/// Observes the operations of a disk while it has power. The disk is not locked, so a watcher may read it or cut its power.
pub trait Watcher: Send + Sync + Debug {
    fn before(&self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>);

    /// Called only if the operation has succeeded.
    fn after(&self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>);
}

impl SimulatedDisk {
    /// Sets the watcher of this disk. The disks that a kill or a power cut leaves have none.
    pub fn set_watcher(&self, watcher: Option<Arc<dyn Watcher>>) {
        self.shared.state.lock().watcher = watcher;
    }

    /// Names of all databases and plain files.
    pub fn file_names(&self) -> Vec<String> {
        self.shared.state.lock().files.keys().filter(|name| !is_replaced(name)).cloned().collect()
    }

    /// Passes the content of a file as of its last sync to `read`, which must not use the disk. `None` if there is no such file.
    pub fn read_synced<T>(&self, name: &str, read: impl FnOnce(&[u8]) -> T) -> Option<T> {
        self.shared.state.lock().files.get(name).map(|file| read(&file.synced))
    }

    /// Names of the files that had this text at their last sync.
    pub fn files_with(&self, text: &[u8]) -> Vec<String> {
        let has_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).contains(&*String::from_utf8_lossy(text));
        self.file_names().into_iter().filter(|name| self.read_synced(name, has_text) == Some(true)).collect()
    }

    pub(super) fn watched(
        &self,
        file: &str,
        operation: Operation<'_>,
        work: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let watcher = {
            let state = self.shared.state.lock();
            state.watcher.clone().filter(|_| !state.power_is_off)
        };
        let Some(watcher) = watcher else { return work() };
        watcher.before(self, file, operation);
        work()?;
        watcher.after(self, file, operation);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::disk::Disk;

    /// Records the durable content after each operation, and cuts the power before a write of `last`.
    #[derive(Debug, Default)]
    struct Recorder(Mutex<Vec<Vec<u8>>>);

    impl Watcher for Recorder {
        fn before(&self, disk: &SimulatedDisk, _: &str, operation: Operation<'_>) {
            if matches!(operation, Operation::Write { bytes: b"last", .. }) {
                disk.cut_power_after(0);
            }
        }

        fn after(&self, disk: &SimulatedDisk, file: &str, _: Operation<'_>) {
            self.0.lock().extend(disk.read_synced(file, <[u8]>::to_vec));
        }
    }

    #[test]
    fn a_watcher_sees_what_is_durable_and_can_cut_the_power() {
        let (disk, recorder) = (SimulatedDisk::new(), Arc::new(Recorder::default()));
        disk.set_watcher(Some(recorder.clone()));
        let file = disk.create_plain("f", b"old").unwrap();
        file.write_at(0, b"new").unwrap();
        file.sync().unwrap();
        file.write_at(0, b"last").unwrap_err();
        file.sync().unwrap_err();
        assert_eq!(*recorder.0.lock(), [b"old", b"old", b"new"]);
    }
}
