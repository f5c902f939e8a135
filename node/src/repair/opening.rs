//! Opens a node's journal and store, and replaces whichever of them is damaged or missing. It deletes nothing, and a crash at any
//! point leads to the same repair again.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;
use berth_shared::seam::simulation::{self, Phase};

use super::history::History;
use super::room::FREE_BYTES_MIN;
use crate::cluster::identity::Identity;
use crate::disk::Disk;
use crate::error::Error;
use crate::journal::{self, Journal};
use crate::store::{self, Store};
use crate::{raft, replica_files};

/// Pause before a file that seems damaged is read once more. A volume may fail reads for a moment.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct Opener<'a> {
    pub(crate) disk: &'a Arc<dyn Disk>,
    pub(crate) identity: &'a Identity,
    pub(crate) journal: journal::Config,
    pub(crate) store: store::Config,
    pub(crate) seams: &'a Seams,
}

pub(crate) struct Files {
    pub(crate) journal: Journal,
    pub(crate) store: Store,
    pub(crate) history: History,
    /// The shards that the repair has left out for lack of room.
    pub(crate) left_out: BTreeSet<ShardId>,
}

struct OpenStore {
    store: Store,
    is_replaced: bool,
    left_out: BTreeSet<ShardId>,
}

/// The journal, or why it cannot be used.
type Found = Result<Journal, String>;
/// The journal that the store's checkpoints wait for. Nothing is applied while there is none.
type Slot = Arc<Mutex<Option<Journal>>>;

impl Opener<'_> {
    pub(crate) async fn open(&self) -> Result<Files, Error> {
        let mut history = self.on_disk(History::read).await;
        let (mut found, slot) = (self.open_journal().await?, Slot::default());
        let opened = self.open_store(&found, &slot).await;
        if let (Err(Error::NoRoomForRepair { .. }), Ok(journal)) = (&opened, found.clone()) {
            journal.close().await;
        }
        let OpenStore { store, is_replaced: is_store_replaced, left_out } = opened?;
        // A whole journal that does not fit the store may come from another cluster.
        let is_ours = found.is_err();
        if let Ok(journal) = found.clone()
            && let Some(why) = self.falls_behind(&journal, &store)
        {
            journal.close().await;
            found = Err(why);
        }
        let is_repaired = is_store_replaced || found.is_err();
        let journal = match found {
            Ok(journal) => journal,
            Err(why) => match self.replace_journal(&why, is_ours, &store, &mut history).await {
                Err(error @ Error::NoRoomForRepair { .. }) => {
                    store.close().await?;
                    return Err(error);
                }
                replaced => replaced?,
            },
        };
        *slot.lock() = Some(journal.clone());
        journal.set_checkpoints(store.checkpoints());
        replica_files::finish_deletions(&journal, &store).await?;
        if is_repaired {
            history.note_repair(self.seams.clock.wall_micros());
            self.write(history.clone()).await?;
        }
        Ok(Files { journal, store, history, left_out })
    }

    async fn open_journal(&self) -> Result<Found, Error> {
        let name = journal::data_file(&**self.disk).map_err(Error::Repair)?;
        if self.is_lost(&name)? {
            return Ok(Err(format!("{} is missing", self.disk.describe(&name))));
        }
        let open = || Journal::open(&**self.disk, self.journal.clone(), self.seams.for_consensus());
        let mut opened = open().await;
        if opened.as_ref().is_err_and(journal::Error::is_damage) {
            self.seams.spawner.sleep(RETRY_PAUSE).await;
            opened = open().await;
        }
        match opened {
            // A journal of the first format is left as it is, because every start would try to convert it again.
            Err(error) if error.is_damage() && journal::is_file(&name) => Ok(Err(error.to_string())),
            opened => Ok(Ok(opened?)),
        }
    }

    async fn open_store(&self, journal: &Found, slot: &Slot) -> Result<OpenStore, Error> {
        let is_lost = self.is_lost(&self.store.file_name)?;
        let _phase = is_lost.then(|| simulation::during(Phase::Repair));
        if is_lost {
            tracing::error!("{} is missing; its replicas are rebuilt", self.disk.describe(&self.store.file_name));
        }
        let open = || Store::open(&**self.disk, barrier(slot.clone()), self.store.clone(), self.seams.clone());
        let complete_and_open = || {
            let (config, journal) = (self.store.clone(), journal.clone().ok());
            let is_continued = move |shard, applied| journal.as_ref().is_none_or(|journal| journal.has(shard, applied));
            async move {
                let left_out = self.on_disk(move |disk| store::rescue_again(disk, &config, &is_continued)).await?;
                open().await.map(|store| OpenStore { store, is_replaced: is_lost, left_out })
            }
        };
        let mut opened = complete_and_open().await;
        if opened.as_ref().is_err_and(store::Error::is_damage) {
            self.seams.spawner.sleep(RETRY_PAUSE).await;
            opened = complete_and_open().await;
        }
        match opened {
            Err(error) if error.is_damage() => {
                self.check_room(0)?;
                let (_phase, config) = (simulation::during(Phase::Repair), self.store.clone());
                tracing::error!("{error}; the store is damaged, so its readable shards are copied to a new one");
                let left_out = self.on_disk(move |disk| store::rescue(disk, &config)).await?;
                Ok(OpenStore { store: open().await?, is_replaced: true, left_out })
            }
            opened => Ok(opened?),
        }
    }

    /// Describes a shard whose store has entries that its log has lost.
    fn falls_behind(&self, journal: &Journal, store: &Store) -> Option<String> {
        if self.is_restoring() {
            return None;
        }
        let deleting = journal.deleting();
        store.shards().into_iter().filter(|shard| !deleting.contains(shard)).find_map(|shard| {
            let why = raft::check_journal(shard, &store.shard_head(shard)?, journal).err()?;
            Some(format!("the journal has lost entries of shard {shard}: {why}"))
        })
    }

    async fn replace_journal(
        &self,
        why: &str,
        is_ours: bool,
        store: &Store,
        history: &mut History,
    ) -> Result<Journal, Error> {
        if self.is_restoring() {
            let message = format!("{why}. It was being restored: delete the data of all nodes, and restore again");
            return Err(Error::Repair(io::Error::other(message)));
        }
        let applied = |shard| Some((shard, store.shard_head(shard)?.applied?));
        let applied: BTreeMap<_, _> = store.shards().into_iter().filter_map(applied).collect();
        let continued = applied.clone();
        let find = move |disk: &dyn Disk| if is_ours { journal::remains(disk, &continued) } else { BTreeMap::new() };
        let remains = self.on_disk(find).await;
        self.check_room(journal::room_for(&remains))?;
        let _phase = simulation::during(Phase::Repair);
        tracing::error!(
            "{why}; a new journal begins, and this node has no vote until other nodes have brought it up to date"
        );
        if self.identity.hosted {
            history.forgotten_below = History::ALL_SHARDS;
            self.write(history.clone()).await?;
        }
        let random = self.seams.random.clone();
        let replace = move |disk: &dyn Disk| journal::begin_anew(disk, &applied, &remains, &*random).map(|()| remains);
        let remains = self.on_disk(replace).await.map_err(Error::Repair)?;
        let journal = Journal::open(&**self.disk, self.journal.clone(), self.seams.for_consensus()).await?;
        for (shard, entries) in remains {
            for entry in entries {
                journal.append(shard, vec![entry], Box::new(drop)).await.map_err(Error::Repair)?;
            }
        }
        journal.flushed().await.map_err(Error::Repair)?;
        Ok(journal)
    }

    /// Fails unless a new file fits, with so many bytes of content.
    fn check_room(&self, bytes: u64) -> Result<(), Error> {
        let needed_bytes = FREE_BYTES_MIN + bytes;
        let is_short = self.disk.space().is_ok_and(|space| space.free < needed_bytes);
        if is_short { Err(Error::NoRoomForRepair { needed_bytes }) } else { Ok(()) }
    }

    /// A restore fills the store before the journal, and begins again if it is interrupted.
    fn is_restoring(&self) -> bool {
        self.identity.is_restoring && !self.identity.founded
    }

    fn is_lost(&self, name: &str) -> Result<bool, Error> {
        Ok(self.identity.hosted && !self.disk.holds(name).map_err(Error::Repair)?)
    }

    async fn write(&self, history: History) -> Result<(), Error> {
        self.on_disk(move |disk| history.write(disk)).await.map_err(Error::Repair)
    }

    async fn on_disk<T: Send + 'static>(&self, work: impl FnOnce(&dyn Disk) -> T + Send + 'static) -> T {
        let disk = self.disk.clone();
        self.seams.spawner.blocking(move || work(&*disk)).await
    }
}

fn barrier(slot: Slot) -> store::JournalFlushed {
    Arc::new(move || {
        let journal = slot.lock().clone();
        Box::pin(async move {
            match journal {
                Some(journal) => journal.flushed().await,
                None => Ok(()),
            }
        })
    })
}
