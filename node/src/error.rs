//! Errors that keep a node from starting, or end it.

use std::io;

use berth_shared::ids::NodeId;
use berth_shared::process::watched;
use berth_shared::protocol::peer::security;
use berth_shared::{auth, telemetry};

use crate::cluster::{bootstrap, identity};
use crate::entity::registry;
use crate::{journal, raft, recovery, replica_files, store};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error(
        "this program is built with panic = \"abort\", so a panic in a kind would end the process, and so would a correct command \
         that uses run, read or query. Set panic = \"unwind\" in the profile in Cargo.toml"
    )]
    PanicsAbort,
    #[error(
        "the kind {kind} is built without overflow checks, so an integer that overflows would be stored as a wrong number. Set \
         overflow-checks = true under [profile.release] in Cargo.toml, for the packages that define and register your kinds"
    )]
    IntegersWrap { kind: &'static str },
    #[error("endpoints.{name} cannot be used: {cause}")]
    Endpoint { name: String, cause: String },
    #[error(transparent)]
    Bootstrap(#[from] bootstrap::Error),
    #[error(transparent)]
    Journal(#[from] journal::Error),
    #[error("the store cannot be opened: {0}")]
    Store(#[from] store::Error),
    #[error(transparent)]
    ReplicaFiles(#[from] replica_files::Error),
    #[error("the node's files cannot be repaired: {0}")]
    Repair(io::Error),
    #[error(
        "the node's files are damaged, and their repair needs {} MB of free space to begin. Enlarge the disk, or remove files \
         that are not Berth's",
        needed_bytes.div_ceil(1_000_000)
    )]
    NoRoomForRepair { needed_bytes: u64 },
    #[error(transparent)]
    Raft(#[from] raft::Error),
    #[error(transparent)]
    Recovery(#[from] recovery::Error),
    #[error(transparent)]
    Telemetry(#[from] telemetry::Error),
    #[error(transparent)]
    Peer(#[from] security::Error),
    #[error("admin_tls: {0}")]
    Tls(#[from] watched::Error),
    #[error("admin_auth: {0}")]
    Auth(#[from] auth::Error),
    #[error("cannot listen on {address}: {source}")]
    Listen { address: String, source: io::Error },
    #[error(transparent)]
    Archive(#[from] crate::archive::Error),
    #[error(transparent)]
    Incomplete(#[from] crate::archive::Incomplete),
    #[error(transparent)]
    Unclaimed(#[from] Box<crate::archive::Unclaimed>),
    #[error("the archive cannot be restored: {0}")]
    Restore(#[from] crate::archive::Failed),
    #[error("archive.restore names a time, and the archive {0} is empty")]
    NothingArchived(String),
    #[error(
        "archive.restore_from: there is no archive at {0}. Check its spelling, and that the folder is mounted. Only the \
         cluster's own archive.url may be empty"
    )]
    NoArchive(String),
    #[error(
        "this node finds {found} at {url}, but node {node} has found {other}. All nodes must see the same archive: check that all \
         have its folder mounted, and the same [archive]. To begin with something else, delete the data of all \
         nodes"
    )]
    OtherBeginning { url: String, found: String, node: NodeId, other: String },
    #[error(
        "the archive {0} has another cluster than a moment ago: name the right one's folder in archive.restore_from"
    )]
    ArchiveChanged(String),
    #[error(
        "the cluster {cluster} still runs and writes to {url}, so this one must not use that archive.url. For a copy, name it \
         in archive.restore_from, and give this cluster another archive.url or none. To replace that cluster, \
         stop all its nodes first"
    )]
    ArchiveInUse { url: String, cluster: String },
    #[error(
        "the cluster {cluster} still runs and writes to {url}, so this one cannot be its successor. Stop all its nodes first. \
         For a copy, leave out archive.successor or --successor, and give this cluster an archive.url of its own or none"
    )]
    PredecessorRuns { url: String, cluster: String },
    #[error(
        "{url} has the backup of the cluster {cluster}, which is not related to the one in archive.restore_from. Set archive.url \
         to an empty place. To restore that backup instead, remove archive.restore_from and archive.successor"
    )]
    OtherBackup { url: String, cluster: String },
    #[error(
        "this cluster is a copy, so it must not write to {0}, where its original or another cluster is archived. Name the \
         original's archive in archive.restore_from, and give the copy another archive.url or none. If a copy has lost its disks \
         and this is its own archive, remove archive.copy; a hold that it had stays"
    )]
    CopyInArchive(String),
    #[error(
        "this cluster is a copy or descends from one, so it must not write to {0}, where its original or another cluster \
         is archived. A release does not change that. Set archive.url to an empty place, or move the old archive away \
         if its cluster has ended for good"
    )]
    UndeclaredCopyInArchive(String),
    #[error(
        "the state named by archive.restore and archive.restore_from was restored before, and has led to the cluster {cluster} in \
         {url}. Restoring it again would undo all writes since. To bring those back, remove archive.restore_from, \
         archive.successor and archive.restore. To give them up, set another archive.url, or name another time of that archive. To refresh \
         a copy, set archive.copy"
    )]
    RestoredBefore { url: String, cluster: String },
    #[error(transparent)]
    Unarchived(#[from] crate::archive::writer::Unarchived),
    #[error(
        "a restore was interrupted here, and must end first: set [archive] as it was, or delete the data of all nodes"
    )]
    Interrupted,
    #[error(
        "the archive {url} has {archived} shards, but this cluster was founded with {founded}, because another node has that \
         setting or did not find this archive. To restore into {founded} shards, set cluster.shards = {founded} on this node. To \
         keep {archived}, delete the data of all nodes, and start them with the same [archive] and without cluster.shards"
    )]
    OtherShardsArchived { url: String, archived: u16, founded: u16 },
    #[error(
        "the cluster was founded with {planned} shards, but another node has reported {reported}. Correct cluster.shards there, and start this \
         node again"
    )]
    OtherShardsReported { planned: u16, reported: u16 },
    #[error("the node was stopped before it had learned the cluster's number of shards")]
    ShardsUnknown,
    #[error(
        "the node was stopped before the drain that was asked for on its admin port had finished. The cluster may still need its \
         data, so keep the data directory. To remove the node, start it and drain it again"
    )]
    DrainUnfinished,
    #[error("the kinds of the system shard: {0}")]
    Kinds(#[from] registry::Error),
    #[error("scripts.enabled is set, but this program was built without the feature `scripts` of berth-node")]
    NoEngine,
    #[error("scripts.examples names {kind:?}, which is no example kind of this program; it has these: [{examples}]")]
    NoExample { kind: String, examples: String },
    #[error("indexes: {0}")]
    Index(#[from] crate::entity::indexes::Error),
    #[error(transparent)]
    Feed(#[from] crate::shard::derived::Error),
    #[error("the task that runs the node panicked")]
    Panicked,
    /// A failure that would have ended a process of the node's own.
    #[error("{0}")]
    Fatal(String),
}
