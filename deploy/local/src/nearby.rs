//! Lets the commands in a project's folder find that project's cluster. A cluster notes its addresses in its data folder, and locks
//! the note for as long as it runs. So a note that a killed cluster has left behind leads nobody to a port that is now another's.
#![expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// The default of `--data`. Commands look in no other folder.
pub(crate) const DATA: &str = "data";
/// The note replaces a file of this name, and users may have files of their own in a folder called `data`.
const FILE: &str = ".berth-cluster.json";
const FILE_BYTES_MAX: u64 = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Addresses {
    pub(crate) url: String,
    pub(crate) admin_url: String,
}

/// Dropping it removes the note.
#[derive(Debug)]
pub(crate) struct Note {
    path: PathBuf,
    _lock: File,
}

impl Note {
    /// Writes nothing if no command would look into `data`.
    pub(crate) fn write(data: &Path, addresses: &Addresses) -> io::Result<Option<Self>> {
        if !data.ends_with(DATA) {
            return Ok(None);
        }

        // The note gets its name only once it is whole and locked.
        let mut file = tempfile::NamedTempFile::new_in(data)?;
        file.write_all(&serde_json::to_vec(addresses)?)?;
        file.as_file().lock()?;
        let path = data.join(FILE);
        Ok(Some(Self { _lock: file.persist(&path)?, path }))
    }
}

impl Drop for Note {
    fn drop(&mut self) {
        // A note without a lock does no harm.
        _ = fs::remove_file(&self.path);
    }
}

/// The addresses of the nearest running cluster whose data is in `folder` or in a folder above it.
pub(crate) fn find(folder: &Path) -> Option<Addresses> {
    folder.ancestors().find_map(|project| read(&project.join(DATA).join(FILE)))
}

fn read(path: &Path) -> Option<Addresses> {
    // Commands send credentials, so another user's note, as in /tmp, must not direct them. Opening a pipe would block.
    let is_own = |found: fs::Metadata| found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
    let file = fs::metadata(path).is_ok_and(is_own).then(|| File::open(path))?.ok()?;
    let is_running = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    if !is_running || !file.metadata().is_ok_and(is_own) {
        return None;
    }
    serde_json::from_reader(io::BufReader::new(file.take(FILE_BYTES_MAX))).ok()
}
