//! A disk of which the node may use only a part. Kubernetes evicts a pod that exceeds its limit on ephemeral storage, although the
//! file system has room and refuses no write. So this reports the limit as the disk's size, and all work that looks for room keeps to
//! it.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use super::{Backend, Disk, PlainFile, Space};

#[derive(Clone, Debug)]
pub struct LimitedDisk {
    disk: Arc<dyn Disk>,
    limit_bytes: u64,
}

impl LimitedDisk {
    pub fn new(disk: Arc<dyn Disk>, limit_bytes: u64) -> Self {
        Self { disk, limit_bytes }
    }
}

impl Disk for LimitedDisk {
    /// Counts the blocks of the files, as Kubernetes does, and so leaves out their holes.
    fn space(&self) -> io::Result<Space> {
        let Space { free, total } = self.disk.space()?;
        // A file may have been removed or renamed since it was listed.
        let used: u64 = self.disk.names()?.iter().filter_map(|name| self.disk.allocated(name).ok()).sum();
        Ok(Space { free: free.min(self.limit_bytes.saturating_sub(used)), total: total.min(self.limit_bytes) })
    }

    fn share(&self) -> Arc<dyn Disk> {
        Arc::new(Self::new(self.disk.share(), self.limit_bytes))
    }

    fn open(&self, name: &str) -> io::Result<Backend> {
        self.disk.open(name)
    }

    fn read_small(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk.read_small(name)
    }

    fn write_small(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        self.disk.write_small(name, bytes)
    }

    fn open_plain(&self, name: &str) -> io::Result<Option<PlainFile>> {
        self.disk.open_plain(name)
    }

    fn create_plain(&self, name: &str, bytes: &[u8]) -> io::Result<PlainFile> {
        self.disk.create_plain(name, bytes)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn segment_bytes(&self) -> u64 {
        self.disk.segment_bytes()
    }

    fn holds(&self, name: &str) -> io::Result<bool> {
        self.disk.holds(name)
    }

    fn describe(&self, name: &str) -> String {
        self.disk.describe(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.disk.names()
    }

    fn allocated(&self, name: &str) -> io::Result<u64> {
        self.disk.allocated(name)
    }

    fn uncache(&self, name: &str, part: Range<u64>) {
        self.disk.uncache(name, part);
    }

    fn check_progress(&self) -> u32 {
        self.disk.check_progress()
    }

    fn displaced(&self) -> Vec<String> {
        self.disk.displaced()
    }

    fn put_back(&self) -> io::Result<()> {
        self.disk.put_back()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{DirectoryDisk, SimulatedDisk};

    const MIB: u64 = 1 << 20;

    #[test]
    fn files_count_against_the_limit_without_their_holes() {
        let folder = tempfile::tempdir().unwrap();
        let disk = LimitedDisk::new(Arc::new(DirectoryDisk::open(folder.path()).unwrap()), 10 * MIB).share();
        let random = berth_shared::seam::random::SeededRandom::new(1);
        let bytes: Vec<u8> = (0..3 * MIB).map(|_| berth_shared::seam::Random::next_u64(&random) as u8).collect();
        let file = disk.create_plain("log.0", &bytes).unwrap();
        file.write_at(100 * MIB, b"after a hole").unwrap();
        file.sync().unwrap();

        let Space { free, total } = disk.space().unwrap();
        assert_eq!(total, 10 * MIB);
        assert!((6 * MIB..=7 * MIB).contains(&free), "{free}");
    }

    #[test]
    fn a_fuller_file_system_still_counts() {
        let simulated = SimulatedDisk::new();
        simulated.set_free(Some(MIB));
        assert_eq!(LimitedDisk::new(simulated.share(), 10 * MIB).space().unwrap().free, MIB);
    }
}
