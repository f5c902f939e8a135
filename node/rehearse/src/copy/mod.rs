//! A private copy of a cluster's data, in stores that no node uses. The original is only read.

mod archive;
mod folders;

use std::path::Path;
use std::sync::{Arc, OnceLock};

use berth_node_entity::Timestamp;
use berth_node_storage::disk::DirectoryDisk;
use berth_node_storage::store::{self, Store};
use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;

use crate::Error;

/// Memory of each store, for its pages and for changes that are not in its file yet.
const CACHE_BYTES: usize = 16 << 20;
const QUEUE_BYTES_MAX: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct Copy {
    /// No two of them hold the same entity.
    pub(crate) shards: Vec<CopiedShard>,
    /// The data that is missing, for people.
    pub(crate) gaps: Vec<String>,
    /// The time up to which an archive has all writes, in whole seconds.
    pub(crate) reached: Option<Timestamp>,
    pub(crate) failure: Failure,
}

#[derive(Clone, Debug)]
pub(crate) struct CopiedShard {
    pub(crate) id: ShardId,
    pub(crate) store: Store,
}

/// The reason why a file of the copy has failed. A node would abort, and that would leave the copy behind.
#[derive(Clone, Debug, Default)]
pub(crate) struct Failure(Arc<OnceLock<String>>);

impl Failure {
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.0.get().map_or(Ok(()), |reason| Err(Error::Copy(reason.clone())))
    }

    fn handler(&self) -> store::FatalHandler {
        let failure = self.0.clone();
        Arc::new(move |reason| _ = failure.set(reason.to_owned()))
    }
}

impl Copy {
    /// Opens or creates the store in a folder of the copy.
    async fn open_store(&self, folder: &Path, seams: &Seams) -> Result<(DirectoryDisk, Store), Error> {
        let disk = DirectoryDisk::open(folder).map_err(Error::file("open", folder))?;
        let config = store::Config {
            cache_bytes: CACHE_BYTES,
            queue_bytes_max: QUEUE_BYTES_MAX,
            vacuum_bytes_min: u64::MAX,
            fatal: self.failure.handler(),
            ..store::Config::default()
        };
        let no_journal: store::JournalFlushed = Arc::new(|| Box::pin(async { Ok(()) }));
        let store = Store::open(&disk, no_journal, config, seams.clone()).await?;
        Ok((disk, store))
    }
}
