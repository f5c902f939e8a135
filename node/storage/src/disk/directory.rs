//! A real directory, locked by one process at a time, because two writers would destroy each other's files.

mod displaced;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use berth_shared::process::private::{self, FILE_MODE};
use parking_lot::{Mutex, RwLock};
use redb::backends::FileBackend;

use super::open_file::{Activity, DatabaseFile, Descriptor, OpenFile, uncache};
use super::{Backend, Disk, PlainFile, Space, check_name, initialise, name_of_new};
use crate::{journal, kept};
use displaced::Expected;

const LOCK_NAME: &str = "lock";
const SEGMENT_BYTES: u64 = 16 << 20;

/// A directory of files, locked while this value or a clone of it lives.
#[derive(Clone, Debug)]
pub struct DirectoryDisk {
    path: PathBuf,
    lock: Arc<Lock>,
    activity: Arc<Activity>,
    expected: Arc<Mutex<Expected>>,
    /// Shared while a name changes in the directory and in `expected`. Whoever holds it exclusively can compare the two.
    naming: Arc<RwLock<()>>,
}

/// The file with the directory's exclusive lock, which the system releases however the process ends.
#[derive(Debug)]
struct Lock(Arc<Descriptor>);

impl Drop for Lock {
    /// Closing the file would not be enough, because a child process that is just starting has a copy of its descriptor.
    fn drop(&mut self) {
        drop(self.0.read().unlock());
    }
}

impl DirectoryDisk {
    /// Opens the directory, or creates it. Other users of the machine get no access to the node's files. Fails if another
    /// process, or another value in this one, uses the directory.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<Self> {
        let path = path.into();
        let explain = |error: io::Error| with_path(&path, &error);
        private::make_folder(&path).map_err(explain)?;
        let lock = Arc::new(Lock(Arc::new(RwLock::new(lock(&path)?))));
        private::close_folder(&path, is_ours).map_err(explain)?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_directory(parent).map_err(explain)?;
        }
        sync_directory(&path).map_err(explain)?;
        let disk = Self { path, lock, activity: Arc::default(), expected: Arc::default(), naming: Arc::default() };
        disk.expected.lock().add(LOCK_NAME, &disk.lock.0);
        Ok(disk)
    }

    /// True if [`Self::open`] would now find the directory in use. It changes no file.
    pub fn is_in_use(path: &Path) -> bool {
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        let Ok(lock) = File::open(path.join(LOCK_NAME)) else { return false };
        let is_held = matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock));
        // A child process that is just starting may have a copy of the descriptor.
        drop(lock.unlock());
        is_held
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    fn watch(&self, name: &str, file: File) -> OpenFile {
        let descriptor = Arc::new(RwLock::new(file));
        self.expected.lock().add(name, &descriptor);
        OpenFile { descriptor, activity: self.activity.clone() }
    }

    /// To be held during an operation on the directory.
    fn begin(&self) -> impl Sized {
        (self.naming.read(), self.activity.progress.begin())
    }

    fn create(&self, name: &str) -> io::Result<()> {
        let new = self.path.join(name_of_new(name));
        let file = open_file(&new)?;
        file.set_len(0)?;
        initialise(FileBackend::new(file))?;
        self.move_to(&new, name)
    }

    /// Atomically creates or replaces a file with these bytes.
    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let new = self.path.join(name_of_new(name));
        let mut file = open_file(&new)?;
        file.set_len(0)?;
        if let Err(error) = file.write_all(bytes).and_then(|()| file.sync_all()) {
            // An incomplete file would keep the disk full.
            file.set_len(0)?;
            return Err(error);
        }
        self.move_to(&new, name)
    }

    fn move_to(&self, from: &Path, name: &str) -> io::Result<()> {
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        fs::rename(from, self.path.join(name))?;
        sync_directory(&self.path)
    }
}

impl Disk for DirectoryDisk {
    fn space(&self) -> io::Result<Space> {
        let (free, total) = private::space(&self.path)?;
        Ok(Space { free, total })
    }

    fn open(&self, name: &str) -> io::Result<Backend> {
        check_name(name)?;
        let _operation = self.begin();
        let path = self.path.join(name);
        let explain = |error: io::Error| with_path(&path, &error);
        if !path.try_exists().map_err(explain)? {
            self.create(name).map_err(explain)?;
        }
        let file = open_file(&path).map_err(explain)?;
        if file.metadata().map_err(explain)?.len() == 0 {
            return Err(explain(emptied()));
        }
        let locks = FileBackend::new(file.try_clone().map_err(explain)?);
        Backend::new(DatabaseFile { file: self.watch(name, file), locks })
    }

    fn read_small(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        check_name(name)?;
        let _operation = self.begin();
        let path = self.path.join(name);
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        match fs::read(&path) {
            Ok(bytes) => {
                self.expected.lock().small.entry(name.to_owned()).or_insert_with(|| bytes.clone());
                Ok(Some(bytes))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(with_path(&path, &error)),
        }
    }

    fn write_small(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        check_name(name)?;
        let _operation = self.begin();
        let path = self.path.join(name);
        self.replace(name, bytes).map_err(|error| with_path(&path, &error))?;
        self.expected.lock().small.insert(name.to_owned(), bytes.to_vec());
        Ok(())
    }

    fn open_plain(&self, name: &str) -> io::Result<Option<PlainFile>> {
        check_name(name)?;
        let _operation = self.begin();
        let path = self.path.join(name);
        let explain = |error: io::Error| with_path(&path, &error);
        if !path.try_exists().map_err(explain)? {
            return Ok(None);
        }
        Ok(Some(PlainFile::new(self.watch(name, open_file(&path).map_err(explain)?))))
    }

    fn create_plain(&self, name: &str, bytes: &[u8]) -> io::Result<PlainFile> {
        check_name(name)?;
        let _operation = self.begin();
        let path = self.path.join(name);
        let create = || {
            self.expected.lock().forget(name);
            self.replace(name, bytes)?;
            open_file(&path).map(|file| self.watch(name, file))
        };
        create().map(PlainFile::new).map_err(|error| with_path(&path, &error))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        check_name(name)?;
        let _operation = self.begin();
        let path = self.path.join(name);
        #[expect(clippy::disallowed_methods, reason = "this is the seam")]
        let removed = match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
            Ok(()) => sync_directory(&self.path),
        };
        self.expected.lock().forget(name);
        removed.map_err(|error| with_path(&path, &error))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_name(from)?;
        check_name(to)?;
        let path = self.path.join(from);
        let _operation = self.begin();
        self.move_to(&path, to).map_err(|error| with_path(&path, &error))?;
        self.expected.lock().rename(from, to);
        Ok(())
    }

    fn share(&self) -> Arc<dyn Disk> {
        Arc::new(self.clone())
    }

    fn segment_bytes(&self) -> u64 {
        SEGMENT_BYTES
    }

    fn holds(&self, name: &str) -> io::Result<bool> {
        check_name(name)?;
        let path = self.path.join(name);
        path.try_exists().map_err(|error| with_path(&path, &error))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let entries = fs::read_dir(&self.path).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        let entries = entries.map_err(|error| with_path(&self.path, &error))?;
        let mut names: Vec<String> = entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect();
        names.sort();
        Ok(names)
    }

    fn allocated(&self, name: &str) -> io::Result<u64> {
        check_name(name)?;
        let path = self.path.join(name);
        // These blocks have 512 bytes on every file system.
        Ok(fs::metadata(&path).map_err(|error| with_path(&path, &error))?.blocks() * 512)
    }

    fn uncache(&self, name: &str, part: std::ops::Range<u64>) {
        let descriptors = self.expected.lock().descriptors(name);
        descriptors.iter().for_each(|descriptor| uncache(&descriptor.read(), part.start, part.end - part.start));
    }

    fn check_progress(&self) -> u32 {
        self.activity.progress.check()
    }

    fn displaced(&self) -> Vec<String> {
        if self.find_displaced().is_empty() {
            return Vec::new();
        }
        let _naming = self.naming.write();
        self.find_displaced().into_iter().collect()
    }

    fn put_back(&self) -> io::Result<()> {
        self.activity.suspend();
        let _naming = self.naming.write();
        self.put_all_back()?;
        self.activity.resume();
        Ok(())
    }

    fn describe(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }
}

/// Takes the lock of the directory.
fn lock(path: &Path) -> io::Result<File> {
    let lock = open_file(&path.join(LOCK_NAME)).map_err(|error| with_path(path, &error))?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            let message = format!("the data directory {} is in use by another process", path.display());
            Err(io::Error::new(io::ErrorKind::ResourceBusy, message))
        }
        Err(TryLockError::Error(error)) => Err(with_path(path, &error)),
    }
}

/// A file gets its name only when it is complete, so an empty one has lost its content. The engine would take it for a new
/// one, and the node would forget its promises to others.
fn emptied() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the file is there and empty, so what it held is lost")
}

/// True if a node creates files of this name. The folder may hold others, such as programs.
fn is_ours(name: &str) -> bool {
    const SMALL_FILES: [&str; 9] = [
        "identity.json",
        "identity.copy.json",
        "repairs.json",
        "incarnations.json",
        "journal-marks.json",
        "penalties.json",
        "state-versions.json",
        "scrub.json",
        "comparisons.json",
    ];
    let name = name.strip_suffix(".new").unwrap_or(name);
    name == LOCK_NAME
        || SMALL_FILES.contains(&name)
        || name == crate::store::ERASURES_FILE
        || journal::is_file(name)
        || kept::is_kept(name)
        || [".redb", ".sums"].iter().any(|end| name.ends_with(end))
}

fn open_file(path: &Path) -> io::Result<File> {
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(FILE_MODE).open(path)
}

/// Makes names created, replaced or removed in a directory survive a power cut.
fn sync_directory(path: &Path) -> io::Result<()> {
    #[expect(clippy::disallowed_methods, reason = "this is the seam")]
    File::open(path)?.sync_all()
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use redb::StorageBackend;

    use super::*;

    #[test]
    fn a_directory_is_used_by_one_at_a_time() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("new/data");
        let first = DirectoryDisk::open(&path).unwrap();
        let error = DirectoryDisk::open(&path).unwrap_err();
        assert!(error.to_string().contains("in use by another process"), "{error}");
        assert!(error.to_string().contains("new/data"), "{error}");
        drop(first);
        DirectoryDisk::open(&path).unwrap();
    }

    #[test]
    fn a_starting_child_keeps_no_directory_locked() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        let _of_the_child = disk.lock.0.read().try_clone().unwrap();
        drop(disk);
        DirectoryDisk::open(directory.path()).unwrap();
    }

    #[test]
    fn small_files_are_replaced_whole_and_absent_ones_are_none() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        assert_eq!(disk.read_small("identity").unwrap(), None);
        disk.write_small("identity", b"a longer first version").unwrap();
        disk.write_small("identity", b"second").unwrap();
        assert_eq!(disk.read_small("identity").unwrap().unwrap(), b"second");
        let mut names: Vec<_> = fs::read_dir(directory.path()).unwrap().map(|f| f.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, ["identity", "lock"], "nothing is left lying about");
    }

    #[test]
    fn a_plain_file_is_there_from_its_creation_to_its_removal() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        assert!(disk.open_plain("log.0").unwrap().is_none());
        disk.create_plain("log.0", b"longer than the next").unwrap();
        let file = disk.create_plain("log.0", b"begun").unwrap();
        file.write_at(8, b"x").unwrap();
        file.sync().unwrap();
        let again = disk.open_plain("log.0").unwrap().unwrap();
        let mut bytes = [7; 9];
        again.read_at(0, &mut bytes).unwrap();
        assert_eq!((again.length().unwrap(), &bytes), (9, b"begun\0\0\0x"));
        assert_eq!(again.read_at(1, &mut bytes).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        disk.remove("log.0").unwrap();
        disk.remove("log.0").unwrap();
        assert!(!disk.holds("log.0").unwrap());
    }

    #[test]
    fn a_name_cannot_leave_the_directory() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        for name in ["../x", "a/b", "", ".", ".."] {
            assert_eq!(disk.write_small(name, b"").unwrap_err().kind(), io::ErrorKind::InvalidInput, "{name:?}");
        }
    }

    #[test]
    fn a_database_file_keeps_its_bytes_and_knows_its_size() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        let file = disk.open("a.redb").unwrap();
        let empty = file.size().bytes();
        file.set_len(empty + 1024).unwrap();
        file.write(empty + 1000, b"x").unwrap();
        drop(file);
        let file = disk.open("a.redb").unwrap();
        let mut byte = [0];
        file.read(empty + 1000, &mut byte).unwrap();
        assert_eq!((file.size().bytes(), &byte), (empty + 1024, b"x"));
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file that has lost its content")]
    fn a_database_file_that_was_emptied_is_not_taken_for_a_new_one() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        drop(disk.open("a.redb").unwrap());
        let path = directory.path().join("a.redb");
        fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(0).unwrap();
        let line = disk.open("a.redb").unwrap_err().to_string();
        assert!(line.contains("a.redb: the file is there and empty"), "{line}");
        assert_eq!(fs::metadata(&path).unwrap().len(), 0, "it stays as it was");
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a file that a crash left behind")]
    fn a_database_file_that_was_not_finished_is_begun_anew() {
        let directory = tempfile::tempdir().unwrap();
        let disk = DirectoryDisk::open(directory.path()).unwrap();
        fs::OpenOptions::new()
            .create(true)
            .truncate(true)
            .write(true)
            .open(directory.path().join("a.redb.new"))
            .unwrap()
            .write_all(&[7; 9000])
            .unwrap();
        let database = redb::Builder::new().create_with_backend(disk.open("a.redb").unwrap()).unwrap();
        database.begin_write().unwrap().commit().unwrap();
        assert!(!directory.path().join("a.redb.new").exists());
    }
}
