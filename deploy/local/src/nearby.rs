//! Lets the commands in a project's folder find that project's cluster. A cluster notes its addresses in its data folder, and locks
//! the note for as long as it serves. A note without a lock stays, and makes commands refuse: its ports may now be another cluster's,
//! and so may the default ones.
#![expect(clippy::disallowed_methods, reason = "the user's files are in no simulation")]

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use berth_gateway::{LOCAL_NODES_PATH, LocalNodeList};
use berth_shared::process::private;
use berth_shared::seam::Seams;
use serde::{Deserialize, Serialize};

use crate::admin_port::{Access, Address, ask_within};

/// The default of `--data`. Commands look in no other folder.
pub(crate) const DATA: &str = "data";
/// The note replaces a file of this name, and users may have files of their own in a folder called `data`.
const FILE: &str = ".berth-cluster.json";
/// The note of a cluster that was started in the project's folder, but has its data elsewhere. It counts only while it is locked.
const SECOND_FILE: &str = ".berth-second-cluster.json";
const FILE_BYTES_MAX: u64 = 4096;
const PROBE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Addresses {
    pub(crate) url: String,
    pub(crate) admin_url: String,
}

impl Addresses {
    /// True if commands use these addresses even without a note.
    pub(crate) fn are_default(&self) -> bool {
        self.url == "http://127.0.0.1:8080" && self.admin_url == "http://127.0.0.1:8090"
    }
}

/// What a note says about its cluster.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    pub(crate) data: PathBuf,
    pub(crate) addresses: Addresses,
    /// False if the cluster has stopped, or is still starting.
    pub(crate) is_serving: bool,
}

impl Found {
    /// True if commands may call the default ports although this cluster does not serve. It must have used them, and no other
    /// one-process cluster may have taken them. They may also be forwarded to a cluster in production.
    pub(crate) fn allows_default_ports(&self) -> bool {
        self.addresses.are_default() && !is_local_cluster(&self.addresses.admin_url)
    }
}

fn is_local_cluster(admin_url: &str) -> bool {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let (Ok(runtime), Ok(address)) = (runtime, admin_url.parse::<Address>()) else { return false };
    runtime.block_on(async {
        let (seams, access) = (Seams::system(), Access::default());
        let nodes = ask_within(PROBE_MAX, &seams, &address, &access, "", async |port| {
            port.get::<LocalNodeList>(LOCAL_NODES_PATH).await
        });
        nodes.await.is_ok()
    })
}

/// Dropping it unlocks the note.
#[derive(Debug)]
pub(crate) struct Note {
    _lock: File,
}

impl Note {
    /// If no command would look into `data`, the note goes beside that of the working directory's cluster, if there is one.
    pub(crate) fn write(data: &Path, addresses: &Addresses) -> io::Result<Option<Self>> {
        let (data, name) = if data.ends_with(DATA) { (data, FILE) } else { (Path::new(DATA), SECOND_FILE) };
        if name == SECOND_FILE && read(data).is_none() {
            return Ok(None);
        }

        // The note gets its name only once it is whole and locked.
        let mut file = tempfile::NamedTempFile::new_in(data)?;
        file.write_all(&serde_json::to_vec(addresses)?)?;
        file.as_file().lock()?;
        Ok(Some(Self { _lock: file.persist(data.join(name))? }))
    }

    /// Writes a note without a lock, for a cluster that is about to start. Default addresses replace no earlier note, because the
    /// start may fail on finding another cluster there.
    pub(crate) fn announce(data: &Path, addresses: &Addresses) -> io::Result<()> {
        if addresses.are_default() || !data.ends_with(DATA) {
            return Ok(());
        }
        private::make_folder(data)?;
        Self::write(data, addresses).map(drop)
    }
}

/// The nearest cluster whose data is in `folder` or in a folder above it.
pub(crate) fn find(folder: &Path) -> Option<Found> {
    let first = folder.ancestors().find_map(|project| read(&project.join(DATA)))?;
    let second = read_file(&first.data, SECOND_FILE).filter(|second| second.is_serving && !first.is_serving);
    second.or(Some(first))
}

/// The cluster of this data folder.
pub(crate) fn read(data: &Path) -> Option<Found> {
    read_file(data, FILE)
}

fn read_file(data: &Path, name: &str) -> Option<Found> {
    let path = &data.join(name);
    // Commands send credentials, so another user's note, as in /tmp, must not direct them. Opening a pipe would block.
    let is_own = |found: fs::Metadata| found.is_file() && found.uid() == rustix::process::geteuid().as_raw();
    let file = fs::metadata(path).is_ok_and(is_own).then(|| File::open(path))?.ok()?;
    if !file.metadata().is_ok_and(is_own) {
        return None;
    }
    let is_serving = matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock));
    let addresses = serde_json::from_reader(io::BufReader::new(file.take(FILE_BYTES_MAX))).ok()?;
    Some(Found { data: data.to_owned(), addresses, is_serving })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_outlasts_its_cluster_and_a_failed_start() {
        let project = tempfile::tempdir().unwrap();
        let data = project.path().join(DATA);
        let at = |port: u16| Addresses {
            url: format!("http://127.0.0.1:{port}"),
            admin_url: format!("http://127.0.0.1:{}", port + 10),
        };

        Note::announce(&data, &at(8180)).unwrap();
        assert_eq!(find(project.path()).unwrap().addresses, at(8180));
        let note = Note::write(&data, &at(8280)).unwrap();
        assert!(find(project.path()).unwrap().is_serving);

        drop(note);
        Note::announce(&data, &at(8080)).unwrap();
        assert_eq!(find(project.path()).unwrap().addresses, at(8280));
    }
}
