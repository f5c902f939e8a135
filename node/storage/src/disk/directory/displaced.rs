//! Finds files that were removed or replaced while they were in use, and puts them back. The open descriptor may be the last copy of
//! acknowledged writes, so the process must not end before that.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, Weak};

use berth_shared::process::private;

use super::{DirectoryDisk, LOCK_NAME, lock, open_file, sync_directory};
use crate::disk::open_file::Descriptor;
use crate::kept::FOREIGN_PREFIX;

/// Bytes copied at once.
const COPIED_BYTES: usize = 64 << 10;

/// The files that the directory should have.
#[derive(Debug, Default)]
pub(super) struct Expected {
    open: Vec<(String, Weak<Descriptor>)>,
    /// The content of each small file, as it was last read or written.
    pub(super) small: BTreeMap<String, Vec<u8>>,
}

impl Expected {
    pub(super) fn add(&mut self, name: &str, descriptor: &Arc<Descriptor>) {
        self.open.retain(|(_, descriptor)| descriptor.strong_count() > 0);
        self.open.push((name.to_owned(), Arc::downgrade(descriptor)));
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.open.retain(|(known, _)| known != name);
        self.small.remove(name);
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) {
        self.forget(to);
        self.open.iter_mut().filter(|(name, _)| name == from).for_each(|(name, _)| to.clone_into(name));
    }

    /// The oldest first.
    pub(super) fn descriptors(&self, name: &str) -> Vec<Arc<Descriptor>> {
        self.open.iter().filter(|(known, _)| known == name).filter_map(|(_, open)| open.upgrade()).collect()
    }
}

impl DirectoryDisk {
    /// Unless the caller holds `naming` exclusively, this may include a file that the node itself is just renaming or removing.
    pub(super) fn find_displaced(&self) -> BTreeSet<String> {
        let _running = self.activity.progress.begin();
        let (open, small): (_, Vec<String>) = {
            let expected = self.expected.lock();
            (expected.open.clone(), expected.small.keys().cloned().collect())
        };
        let is_displaced = |(name, descriptor): &(String, Weak<Descriptor>)| {
            descriptor.upgrade().is_some_and(|descriptor| self.is_displaced(name, &descriptor.read()))
        };
        let removed = small.into_iter().filter(|name| matches!(self.path.join(name).try_exists(), Ok(false)));
        open.into_iter().filter(is_displaced).map(|(name, _)| name).chain(removed).collect()
    }

    fn is_displaced(&self, name: &str, file: &File) -> bool {
        match (fs::metadata(self.path.join(name)), file.metadata()) {
            (Ok(named), Ok(open)) => (named.dev(), named.ino()) != (open.dev(), open.ino()),
            (Err(error), _) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory),
            (_, Err(_)) => false,
        }
    }

    /// The caller holds `naming` exclusively.
    pub(super) fn put_all_back(&self) -> io::Result<()> {
        let mut names = self.find_displaced();
        if names.remove(LOCK_NAME) {
            self.lock_again()?;
        }
        for name in names {
            let small = self.expected.lock().small.get(&name).cloned();
            match small {
                Some(bytes) => self.replace(&name, &bytes)?,
                None => self.copy_back(&name)?,
            }
        }
        Ok(())
    }

    fn lock_again(&self) -> io::Result<()> {
        let path = std::path::absolute(&self.path)?;
        let nearest = path.ancestors().find_map(|folder| fs::metadata(folder).ok());
        if nearest.map(|folder| folder.dev()) != Some(self.lock.0.read().metadata()?.dev()) {
            // Files below the mount point would be hidden by older ones when the volume returns.
            return Err(io::Error::other("the volume of the data directory is no longer mounted there"));
        }
        private::make_folder(&path)?;
        path.parent().map_or(Ok(()), sync_directory)?;
        *self.lock.0.write() = lock(&path)?;
        Ok(())
    }

    fn copy_back(&self, name: &str) -> io::Result<()> {
        let descriptors = self.expected.lock().descriptors(name);
        let mut files: Vec<_> = descriptors.iter().map(|descriptor| descriptor.write()).collect();
        let Some(old) = files.first() else { return Ok(()) };
        // A crash leaves this copy behind. It may be the last one, or keep erased data, so it is reported like a foreign file.
        let temporary = self.path.join(format!("{FOREIGN_PREFIX}unfinished-{}.{name}", old.metadata()?.ino()));
        let new = open_file(&temporary)?;
        if let Err(error) = copy(old, &new) {
            // An incomplete copy would keep the disk full.
            #[expect(clippy::disallowed_methods, reason = "this is the seam")]
            fs::remove_file(&temporary)?;
            return Err(error);
        }
        let clones = files.iter().map(|_| new.try_clone()).collect::<io::Result<Vec<File>>>()?;
        // Whatever has taken the name is not this node's file, so it is never deleted.
        if let Ok(other) = fs::symlink_metadata(self.path.join(name)) {
            self.move_to(&self.path.join(name), &format!("{FOREIGN_PREFIX}{}.{name}", other.ino()))?;
        }
        self.move_to(&temporary, name)?;
        for (file, clone) in files.iter_mut().zip(clones) {
            // Other descriptors, such as that of a database's locks, would keep the space of a removed file in use.
            if file.metadata().is_ok_and(|old| old.nlink() == 0)
                && let Err(error) = file.set_len(0)
            {
                tracing::debug!(%error, name, "a removed file keeps its space until the node stops");
            }
            **file = clone;
        }
        Ok(())
    }
}

/// Copies and syncs a file. Ranges of zeros become holes.
fn copy(from: &File, to: &File) -> io::Result<()> {
    let (length, mut buffer) = (from.metadata()?.len(), vec![0; COPIED_BYTES]);
    to.set_len(0)?;
    to.set_len(length)?;
    for offset in (0..length).step_by(COPIED_BYTES) {
        let bytes = &mut buffer[..(length - offset).min(COPIED_BYTES as u64) as usize];
        from.read_exact_at(bytes, offset)?;
        if bytes.iter().any(|byte| *byte != 0) {
            to.write_all_at(bytes, offset)?;
        }
    }
    to.sync_all()
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "these tests change files behind the seam")]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;
    use crate::disk::Disk;

    #[test]
    fn a_removed_directory_is_put_back_and_locked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let disk = DirectoryDisk::open(&path).unwrap();
        let log = disk.create_plain("log.0", b"one").unwrap();
        disk.write_small("identity.json", b"{}").unwrap();
        fs::remove_dir_all(&path).unwrap();
        log.write_at(3, b" two").unwrap();
        assert_eq!(disk.displaced(), ["identity.json", "lock", "log.0"]);
        disk.put_back().unwrap();
        log.write_at(7, b" three").unwrap();
        assert_eq!(fs::read(path.join("log.0")).unwrap(), b"one two three");
        assert_eq!(fs::read(path.join("identity.json")).unwrap(), b"{}");
        assert!(disk.displaced().is_empty() && DirectoryDisk::open(&path).is_err());
    }

    #[test]
    fn a_file_that_took_the_name_is_kept() {
        let folder = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(folder.path()).unwrap();
        let _log = disk.create_plain("log.0", b"ours").unwrap();
        fs::write(folder.path().join("other"), b"theirs").unwrap();
        fs::rename(folder.path().join("other"), folder.path().join("log.0")).unwrap();
        disk.put_back().unwrap();
        let contents = disk.names().unwrap().into_iter().map(|name| fs::read(folder.path().join(name)).unwrap());
        assert_eq!(contents.collect::<Vec<_>>(), [&b"theirs"[..], b"", b"ours"]);
        assert!(crate::kept::has_foreign_files(&disk).unwrap());
    }

    #[test]
    fn the_nodes_own_changes_displace_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(folder.path()).unwrap();
        let _open = ["a", "a", "b", "c"].map(|name| disk.create_plain(name, b"x").unwrap());
        disk.rename("b", "a").unwrap();
        disk.remove("c").unwrap();
        assert!(disk.displaced().is_empty());
    }

    #[test]
    fn no_sync_returns_until_the_files_are_back() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("data");
        let disk = DirectoryDisk::open(&path).unwrap();
        let log = disk.create_plain("log.0", b"one").unwrap();
        fs::remove_dir_all(&path).unwrap();
        let other = DirectoryDisk::open(&path).unwrap();
        assert!(disk.put_back().unwrap_err().to_string().contains("in use by another process"));
        let (sender, synced) = mpsc::channel();
        std::thread::spawn(move || sender.send(log.sync()));
        assert!(synced.recv_timeout(Duration::from_millis(50)).is_err());
        drop(other);
        disk.put_back().unwrap();
        synced.recv().unwrap().unwrap();
    }
}
