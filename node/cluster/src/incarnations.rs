//! The latest incarnation of each shard that this node has seen, which fences messages between shards. Former members of a
//! recovered shard may return and elect one of themselves. That owner would deliver messages of the lost history, and confirm
//! messages that the recovered shard never gets. So deliveries and confirmations name their owner's term, and both ends refuse a
//! term of an outlived incarnation.
//!
//! A node learns of an incarnation from its own replicas, from gossip, and from deliveries and confirmations. It keeps that in a
//! small file, so that the fence holds after a restart even while the recovered shard is away.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use berth_shared::ids::{ShardId, Term};
use berth_shared::planted::{self, Bug};
use parking_lot::Mutex;
use tokio::sync::Notify;

use berth_node_shard::state::incarnation::is_of_earlier_incarnation;
use berth_node_shard::table::{Replica, ShardTable};
use berth_node_storage::disk::Disk;

/// A JSON object with a term of the latest incarnation for each shard that has been recovered or restored.
pub const FILE: &str = "incarnations.json";

#[derive(Debug)]
pub struct Incarnations {
    shard_table: Arc<ShardTable>,
    /// Bounded by the number of shards.
    terms: Mutex<BTreeMap<u16, Term>>,
    /// Notified when there is something new to store.
    pub changed: Notify,
}

impl Incarnations {
    /// Reads what the data directory knows. Blocks. A damaged file costs only what gossip tells again.
    pub fn open(disk: &dyn Disk, shard_table: Arc<ShardTable>) -> Self {
        let read = || -> io::Result<_> {
            Ok(disk.read_small(FILE)?.map(|bytes| serde_json::from_slice(&bytes)).transpose()?.unwrap_or_default())
        };
        let terms = read().inspect_err(|error| tracing::warn!(%error, "cannot read {FILE}; it is ignored"));
        Self { shard_table, terms: Mutex::new(terms.unwrap_or_default()), changed: Notify::new() }
    }

    /// Writes what is known now. Blocks.
    pub fn store(&self, disk: &dyn Disk) -> io::Result<()> {
        let bytes = serde_json::to_vec(&*self.terms.lock())?;
        disk.write_small(FILE, &bytes)
    }

    /// Notes that `shard` has had this term. Returns a term of its latest incarnation.
    pub fn note(&self, shard: ShardId, term: Term) -> Term {
        let mut terms = self.terms.lock();
        let known = terms.get(&shard.0).copied().unwrap_or(0);
        if !is_of_earlier_incarnation(known, term) || shard.0 >= self.shard_table.shards() {
            return known;
        }
        terms.insert(shard.0, term);
        self.changed.notify_one();
        term
    }

    /// A term of the latest incarnation of `shard` that this node knows.
    pub fn latest(&self, shard: ShardId) -> Term {
        self.note(shard, self.shard_table.get(shard).map_or(0, |hosted| hosted.group.status().term))
    }

    /// A sentence for `berth status`, if this node owns a shard in an outlived incarnation. That lasts only if the recovered
    /// copy is lost, and its former members have returned.
    pub fn notice(&self) -> Option<String> {
        let is_outlived = |hosted: &Arc<Replica>| {
            hosted.group.term().is_some_and(|term| is_of_earlier_incarnation(term, self.latest(hosted.shard.id())))
        };
        let outlived = self.shard_table.all().into_iter().filter(is_outlived);
        let shards: Vec<String> = outlived.map(|hosted| hosted.shard.id().to_string()).collect();
        (!shards.is_empty()).then(|| {
            format!(
                "it owns shard {} as it was before a recovery, so messages from and to it are refused. Start the node on which \
                 it was recovered. If that is lost for good, stop the shard's other nodes, run `berth recover --shard` on this \
                 one, and start them again",
                shards.join(", ")
            )
        })
    }

    /// Notes the term of an owner of `shard`, and returns whether its incarnation is the latest.
    pub fn is_current(&self, shard: ShardId, term: Term) -> bool {
        self.note(shard, term);
        let is_outlived = is_of_earlier_incarnation(term, self.latest(shard));
        if is_outlived {
            tracing::debug!(%shard, term, "an owner from before a recovery is refused");
        }
        !is_outlived || planted::is(Bug::DeliverFromOutlivedIncarnation)
    }
}
