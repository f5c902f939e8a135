//! A file that is written under a hidden name, and appears under its real one only when it is complete and durable. All calls block.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Begins the name of every draft. Flink, Spark and Hadoop ignore names that begin with a dot.
pub(super) const PREFIX: &str = ".berth-connect-";

/// It is removed if it is dropped before [`Self::publish`].
pub(crate) struct Draft {
    file: BufWriter<File>,
    path: PathBuf,
}

impl Draft {
    pub(crate) fn create(folder: &Path) -> io::Result<Self> {
        Self::with_mode(folder, 0o666)
    }

    /// Creates a draft that only its owner can read.
    pub(crate) fn private(folder: &Path) -> io::Result<Self> {
        Self::with_mode(folder, 0o600)
    }

    fn with_mode(folder: &Path, mode: u32) -> io::Result<Self> {
        let path = folder.join(format!("{PREFIX}{:016x}.tmp", rand::random::<u64>()));
        let file = File::options().read(true).write(true).create_new(true).mode(mode).open(&path)?;
        Ok(Self { file: BufWriter::with_capacity(64 << 10, file), path })
    }

    pub(crate) fn set_permissions(&self, permissions: fs::Permissions) -> io::Result<()> {
        self.file.get_ref().set_permissions(permissions)
    }

    /// Opens what has been written so far.
    pub(crate) fn read(&mut self) -> io::Result<File> {
        self.file.flush()?;
        File::open(&self.path)
    }

    /// `path` must be in the draft's file system. A file that has this name is replaced.
    pub(crate) fn publish(mut self, path: &Path) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_all()?;
        fs::rename(&self.path, path)?;
        File::open(folder_of(path))?.sync_all()
    }
}

impl Write for Draft {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for Draft {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Creates a private file that vanishes when it is closed.
pub(crate) fn unnamed(folder: &Path) -> io::Result<File> {
    Draft::private(folder)?.file.get_ref().try_clone()
}

pub(crate) fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
