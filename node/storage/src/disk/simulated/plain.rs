//! Plain files of the simulated disk. They have the same sectors as its databases, but no initial pages.

use std::collections::BTreeSet;
use std::io;

use redb::StorageBackend;

use super::super::plain::Storage;
use super::super::{PlainFile, check_name};
use super::{File, OpenFile, Operation, SimulatedDisk, fail_if};

pub(super) const SEGMENT_BYTES: u64 = 64 << 10;

pub(super) fn open(disk: &SimulatedDisk, name: &str) -> io::Result<Option<PlainFile>> {
    check_name(name)?;
    let is_there = {
        let state = disk.shared.state.lock();
        state.check_power()?;
        state.files.contains_key(name)
    };
    Ok(is_there.then(|| disk.opened(name)))
}

pub(super) fn create(disk: &SimulatedDisk, name: &str, bytes: &[u8]) -> io::Result<PlainFile> {
    let newest_sectors = Some(BTreeSet::new());
    let file = File { written: bytes.to_vec(), synced: bytes.to_vec(), newest_sectors, ..File::default() };
    change(disk, name, Some(file))?;
    Ok(disk.opened(name))
}

pub(super) fn remove(disk: &SimulatedDisk, name: &str) -> io::Result<()> {
    change(disk, name, None)
}

/// Stores a file under a name, or removes the one there if `file` is `None`.
fn change(disk: &SimulatedDisk, name: &str, file: Option<File>) -> io::Result<()> {
    check_name(name)?;
    disk.watched(name, Operation::Replace, || {
        let mut state = disk.shared.state.lock();
        state.check_power()?;
        fail_if(state.faults.write, "write")?;
        state.check_room(name, 0..file.as_ref().map_or(0, |file| file.written.len()))?;
        if state.count_operation().is_err() {
            state.unfinished = vec![(name.to_owned(), file)];
            return state.check_power();
        }
        match file {
            Some(file) => state.files.insert(name.to_owned(), file),
            None => state.files.remove(name),
        };
        Ok(())
    })
}

impl SimulatedDisk {
    fn opened(&self, name: &str) -> PlainFile {
        PlainFile::new(self.handle(name))
    }

    /// True if a sector of a plain file was part of its last sync, or was written since.
    pub(crate) fn is_newest(&self, name: &str, sector: usize) -> bool {
        let state = self.shared.state.lock();
        let Some(file) = state.files.get(name) else { return false };
        let newest = file.newest_sectors.as_ref();
        newest.is_some_and(|newest| newest.contains(&sector) || file.unsynced_sectors.contains_key(&sector))
    }
}

impl Storage for OpenFile {
    fn length(&self) -> io::Result<u64> {
        Ok(StorageBackend::len(self)?)
    }

    fn read_at(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        Ok(StorageBackend::read(self, offset, out)?)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        Ok(StorageBackend::write(self, offset, bytes)?)
    }

    fn sync(&self) -> io::Result<()> {
        Ok(StorageBackend::sync_data(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::Disk;
    use super::*;

    fn contents(disk: &SimulatedDisk) -> Option<Vec<u8>> {
        let file = disk.open_plain("f").unwrap()?;
        let mut bytes = vec![0; file.length().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        Some(bytes)
    }

    #[test]
    fn a_power_cut_leaves_a_file_as_it_was_or_as_it_was_to_be() {
        let survivors = |disk: &SimulatedDisk| -> BTreeSet<Option<Vec<u8>>> {
            (0..50).map(|seed| contents(&disk.power_cut(seed))).collect()
        };
        let disk = SimulatedDisk::new();
        disk.create_plain("f", b"old").unwrap();
        assert_eq!(survivors(&disk), BTreeSet::from([Some(b"old".to_vec())]));
        disk.cut_power_after(0);
        disk.create_plain("f", b"new").unwrap_err();
        assert_eq!(survivors(&disk), BTreeSet::from([Some(b"old".to_vec()), Some(b"new".to_vec())]));

        let disk = SimulatedDisk::new();
        disk.create_plain("f", b"old").unwrap();
        disk.cut_power_after(0);
        disk.remove("f").unwrap_err();
        assert_eq!(survivors(&disk), BTreeSet::from([None, Some(b"old".to_vec())]));
    }

    #[test]
    fn what_was_written_last_does_not_rot() {
        let disk = SimulatedDisk::new();
        let file = disk.create_plain("f", &[0; 4 * 512]).unwrap();
        file.write_at(0, &[0; 512]).unwrap();
        file.sync().unwrap();
        file.write_at(512, &[0; 512]).unwrap();
        for left in [disk.power_cut(1), disk.process_killed()] {
            left.rot(1_000, 1);
            let bytes = contents(&left).unwrap();
            assert_eq!(bytes[..1024], [0; 1024]);
            assert!(bytes[1024..].iter().any(|byte| *byte != 0));
        }
    }
}
