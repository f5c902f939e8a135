//! Table of the shards that this node hosts, with their entry points. Every request reads it while shards come and go.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;

use berth_shared::ids::ShardId;
use berth_shared::part::{Part, SHARDS_MAX};

use crate::executor::Mailbox;
use crate::executor::agenda::mailbox::InternalMailbox;
use crate::executor::pause::Pause;
use crate::group::Group;
use crate::reads::reader::Reader;
use crate::{SYSTEM_SHARD, Shard};

/// A shard that this node hosts.
#[derive(Debug)]
pub struct Replica {
    pub shard: Arc<Shard>,
    pub group: Arc<dyn Group>,
    pub reader: Reader,
    pub mailbox: Mailbox,
    /// For messages and timers.
    pub internal: InternalMailbox,
    /// Pauses the executor's decisions.
    pub pause: Pause,
}

/// All hosted shards, by number. The table is replaced as a whole, so that requests read it without waiting.
#[derive(Debug)]
pub struct ShardTable {
    founded: u16,
    /// Grows when a shard that a split has created is added.
    table: ArcSwap<Vec<Option<Arc<Replica>>>>,
    /// Separate from the table, so that no shard number from a client leads to it.
    system: watch::Sender<Option<Arc<Replica>>>,
}

impl ShardTable {
    /// Creates an empty table for a cluster that was founded with this many shards.
    pub fn new(founded: u16) -> Arc<Self> {
        Arc::new(Self { founded, table: ArcSwap::default(), system: watch::Sender::new(None) })
    }

    /// The number of shards with which the cluster was founded.
    pub fn founded(&self) -> u16 {
        self.founded
    }

    pub fn get(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.table.load().get(usize::from(shard.0))?.clone()
    }

    /// The hosted replica that is exactly `part`: it has neither split it, nor has yet to apply the split that begins it.
    pub fn of_part(&self, part: Part) -> Option<Arc<Replica>> {
        self.get(part.shard()).filter(|hosted| hosted.shard.part() == part)
    }

    /// The hosted replica of another shard that still holds the keys of `shard` (rule S8). A blank one counts, because it may
    /// get the log from before the split.
    pub fn covering(&self, shard: ShardId) -> Option<Arc<Replica>> {
        let first = Part::first_of(self.founded, shard)?;
        first.lineage().skip(1).find_map(|ancestor| self.of_part(ancestor))
    }

    /// The system shard, if it is hosted.
    pub fn system(&self) -> Option<Arc<Replica>> {
        self.system.borrow().clone()
    }

    /// Watches the system shard as it comes and goes.
    pub fn watch_system(&self) -> watch::Receiver<Option<Arc<Replica>>> {
        self.system.subscribe()
    }

    /// Returns the shard, which may be the system shard.
    pub fn any(&self, shard: ShardId) -> Option<Arc<Replica>> {
        if shard == SYSTEM_SHARD { self.system() } else { self.get(shard) }
    }

    /// Every hosted shard but the system shard, ascending.
    pub fn all(&self) -> Vec<Arc<Replica>> {
        self.table.load().iter().flatten().cloned().collect()
    }

    /// Removes all shards, the system shard included, and returns them.
    pub fn clear(&self) -> Vec<Arc<Replica>> {
        self.table.swap(Arc::default()).iter().flatten().cloned().chain(self.system.send_replace(None)).collect()
    }

    /// Adds a hosted shard.
    pub fn add(&self, hosted: Replica) {
        self.set(hosted.shard.id(), Some(Arc::new(hosted)));
    }

    /// Removes a shard that is no longer hosted.
    pub fn remove(&self, shard: ShardId) {
        self.set(shard, None);
    }

    fn set(&self, shard: ShardId, hosted: Option<Arc<Replica>>) {
        if shard == SYSTEM_SHARD {
            self.system.send_replace(hosted);
            return;
        }
        self.table.rcu(|table| {
            let mut table = Vec::clone(table);
            if hosted.is_some() && shard.0 < SHARDS_MAX {
                table.resize(table.len().max(usize::from(shard.0) + 1), None);
            }
            if let Some(slot) = table.get_mut(usize::from(shard.0)) {
                slot.clone_from(&hosted);
            }
            table
        });
    }
}
