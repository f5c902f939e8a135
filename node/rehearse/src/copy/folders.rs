//! Copies the files of stopped nodes, because opening a store writes to it. Of each shard, the newest replica is used.
#![expect(clippy::disallowed_methods, reason = "folders of whole nodes, which do not run")]

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use berth_node_cluster::identity::{self, Identity};
use berth_node_shard::SYSTEM_SHARD;
use berth_node_storage::disk::DirectoryDisk;
use berth_node_storage::journal::{self, Journal, Payload};
use berth_node_storage::store::{self, Store};
use berth_shared::ids::{LogIndex, ShardId};
use berth_shared::part::Part;
use berth_shared::process::private;
use berth_shared::seam::Seams;

use super::{CopiedShard, Copy};
use crate::Error;

/// Entries that are read at once from a journal.
const ENTRIES_BYTES_MAX: u64 = 1 << 20;
/// Missing shards that are named.
const NAMED_MAX: usize = 20;

/// A node's folder, which no node can open while this exists.
struct Stopped {
    path: PathBuf,
    identity: Identity,
    _lock: Option<File>,
}

struct Replica {
    part: Part,
    store: Store,
    /// The incarnation, and the last applied entry.
    position: (u32, LogIndex),
}

/// For each shard, the position of the last entry with events that some journal has beyond its store.
type Unapplied = BTreeMap<ShardId, (u32, LogIndex)>;

impl Copy {
    pub(crate) async fn of_folders(folders: &[PathBuf], into: &Path, seams: &Seams) -> Result<Self, Error> {
        let nodes = stopped_nodes(folders)?;
        let founded = nodes.iter().find_map(|node| node.identity.shards());
        let founded = founded.ok_or_else(|| Error::NoNode(nodes[0].path.clone()))?;
        let (mut copy, mut replicas, mut unapplied) = (Self::default(), Vec::new(), Unapplied::new());
        for (number, node) in nodes.iter().enumerate() {
            let (from, to) = (node.path.clone(), into.join(format!("node-{number}")));
            let folder = seams.spawner.blocking(move || copy_files(&from, &to).map(|()| to)).await?;
            let (disk, store) = copy.open_store(&folder, seams).await?;
            for shard in store.shards().into_iter().filter(|shard| *shard != SYSTEM_SHARD) {
                let head = store.shard_head(shard).unwrap_or_default();
                let position = (head.incarnation, head.applied.map_or(0, |applied| applied.index));
                let part = head.part.or_else(|| Part::first_of(founded, shard));
                replicas.extend(part.map(|part| Replica { part, store: store.clone(), position }));
            }
            copy.find_unapplied(&disk, &store, &mut unapplied, seams).await?;
        }
        let chosen = newest(replicas);
        let count = chosen.iter().map(|replica| replica.part.count()).max().unwrap_or(founded);
        let missing = Part::all(founded, count).filter(|part| !chosen.iter().any(|replica| replica.part.covers(*part)));
        if let Some(shards) = listed(missing.map(Part::shard).collect()) {
            copy.gaps
                .push(format!("{shards} of {count}, which these folders lack; add those of other nodes with --data"));
        }
        let behind = chosen.iter().filter(|replica| unapplied.get(&replica.part.shard()) > Some(&replica.position));
        if let Some(shards) = listed(behind.map(|replica| replica.part.shard()).collect()) {
            copy.gaps.push(format!(
                "the newest writes to {shards}, which are only in the journal, as after a crash; start the nodes, and stop them again"
            ));
        }
        copy.shards =
            chosen.into_iter().map(|Replica { part, store, .. }| CopiedShard { id: part.shard(), store }).collect();
        Ok(copy)
    }

    async fn find_unapplied(
        &self,
        disk: &DirectoryDisk,
        store: &Store,
        unapplied: &mut Unapplied,
        seams: &Seams,
    ) -> Result<(), Error> {
        let config = journal::Config { fatal: self.failure.handler(), ..journal::Config::default() };
        let journal = Journal::open(disk, config, seams.clone()).await?;
        for shard in journal.shards() {
            let head = store.shard_head(shard).unwrap_or_default();
            let mut next = head.applied.map_or(0, |applied| applied.index + 1);
            let end = journal.log_state(shard).last.map_or(0, |last| last.index + 1);
            while next < end {
                let entries = journal.entries_within(shard, next..end, ENTRIES_BYTES_MAX).await;
                let entries = entries.map_err(Error::system("read a journal"))?;
                next = entries.last().map_or(end, |last| last.log_id.index + 1);
                for entry in entries.iter().filter(|entry| has_events(&entry.payload)) {
                    let last = unapplied.entry(shard).or_default();
                    *last = (head.incarnation, entry.log_id.index).max(*last);
                }
            }
        }
        journal.close().await;
        Ok(())
    }
}

fn has_events(payload: &Payload) -> bool {
    matches!(payload, Payload::Batch(batch) if batch.records().iter().any(|record| !record.events.is_empty()))
}

/// The newest replica of each range of keys. One that has missed a split gives way to the halves.
fn newest(mut replicas: Vec<Replica>) -> Vec<Replica> {
    replicas.sort_by_key(|replica| (replica.part.count(), replica.position));
    let mut chosen: Vec<Replica> = Vec::new();
    for replica in replicas.into_iter().rev() {
        if !chosen.iter().any(|newer| newer.part.overlaps(replica.part)) {
            chosen.push(replica);
        }
    }
    chosen.sort_by_key(|replica| replica.part.shard());
    chosen
}

fn listed(shards: Vec<ShardId>) -> Option<String> {
    let mut names: Vec<String> = shards.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    names.extend((shards.len() > NAMED_MAX).then(|| "…".to_owned()));
    (!names.is_empty()).then(|| format!("{} {}", if names.len() == 1 { "shard" } else { "shards" }, names.join(", ")))
}

/// Locks the nodes in these folders, or directly below them. The result is not empty.
fn stopped_nodes(folders: &[PathBuf]) -> Result<Vec<Stopped>, Error> {
    let is_node = |path: &Path| path.join(identity::FILE).exists() && path.join(store_file()).exists();
    let mut nodes: Vec<Stopped> = Vec::new();
    for folder in folders {
        let mut paths = if is_node(folder) { vec![folder.clone()] } else { entries(folder)? };
        paths.retain(|path| is_node(path));
        if paths.is_empty() {
            return Err(Error::NoNode(folder.clone()));
        }
        for path in paths {
            nodes.push(Stopped::lock(path)?);
        }
    }
    let first = nodes.first().ok_or(Error::NoData)?;
    match nodes.iter().find(|node| node.identity.cluster != first.identity.cluster) {
        Some(other) => Err(Error::TwoClusters(first.path.clone(), other.path.clone())),
        None => Ok(nodes),
    }
}

impl Stopped {
    fn lock(path: PathBuf) -> Result<Self, Error> {
        // A copy of the folder may lack the file.
        let lock = match File::open(path.join("lock")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            lock => Some(lock.map_err(Error::file("lock", &path))?),
        };
        match lock.as_ref().map_or(Ok(()), File::try_lock_shared) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Error::InUse(path)),
            Err(TryLockError::Error(error)) => return Err(Error::file("lock", &path)(error)),
        }
        let file = path.join(identity::FILE);
        let identity = fs::read(&file).and_then(|json| Ok(serde_json::from_slice(&json)?));
        Ok(Self { identity: identity.map_err(Error::file("read", &file))?, path, _lock: lock })
    }
}

/// Copies the store and the journal. Blocks.
fn copy_files(from: &Path, to: &Path) -> Result<(), Error> {
    private::make_folder(to).map_err(Error::file("create", to))?;
    for path in entries(from)? {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_segment = name.strip_prefix("log.").is_some_and(|number| number.parse::<u32>().is_ok());
        if is_segment
            || [store_file(), store::name_of_sums(&store_file()), "journal.redb".to_owned()].contains(&name.to_string())
        {
            // `fs::copy` would keep the permissions of a read-only original.
            let copy = || io::copy(&mut File::open(&path)?, &mut File::create(to.join(&*name))?);
            copy().map_err(|error| match error.kind() {
                io::ErrorKind::StorageFull => Error::Copy(error.to_string()),
                _ => Error::file("copy", &path)(error),
            })?;
        }
    }
    Ok(())
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = || fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut paths = read().map_err(Error::file("read", folder))?;
    paths.sort();
    Ok(paths)
}

fn store_file() -> String {
    store::Config::default().file_name
}
