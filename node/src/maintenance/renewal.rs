//! Renews stored states in the background after the state version of a kind has changed, so that no later request has to wait
//! for the fold of a long history: at a start with a changed program, and when a replica came from a node with another one.
//! A small file names the versions of the states on this disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::seam::Seams;

use crate::disk::Disk;
use crate::entity::Registry;
use crate::shard::Shard;
use crate::shard::table::ShardTable;
use crate::store;

/// State versions by kind, as JSON: null while there may be several. A kind that is not in it has version 0.
pub(crate) const FILE: &str = "state-versions.json";
/// Pause after each step, which leaves most of the disk and the processor to requests.
const PAUSE: Duration = Duration::from_millis(10);
/// Interval at which replicas are looked through.
const INTERVAL: Duration = Duration::from_secs(5);

type Versions = BTreeMap<String, Option<u32>>;

pub(crate) async fn run(disk: Weak<dyn Disk>, registry: Arc<Registry>, shard_table: Arc<ShardTable>, seams: Seams) {
    let current: Versions = registry.iter().map(|kind| (kind.name().to_owned(), Some(kind.state_version()))).collect();
    let reads = disk.clone();
    let mut stored = seams.spawner.blocking(move || read(&reads)).await;
    let changed: Vec<&String> = current
        .iter()
        .filter(|(kind, version)| stored.get(*kind).copied().unwrap_or(Some(0)) != **version)
        .map(|(kind, _)| kind)
        .collect();
    if !changed.is_empty() {
        tracing::info!(?changed, "states are folded anew, because their kinds have another state version");
        // The next start may be of the former program, and must know that there are both.
        stored.extend(changed.iter().map(|kind| ((*kind).clone(), None)));
        write(&disk, &stored, &seams).await;
        for hosted in shard_table.all() {
            changed.iter().for_each(|kind| hosted.shard.set_outdated(kind, true));
        }
    }
    loop {
        let mut is_done = true;
        for hosted in shard_table.all() {
            for kind in hosted.shard.outdated_kinds() {
                match renew(&hosted.shard, &kind, &seams).await {
                    Ok(()) => hosted.shard.set_outdated(&kind, false),
                    // Such as while a snapshot is installed.
                    Err(error) => {
                        tracing::info!(kind, shard = %hosted.shard.id(), %error, "states are folded anew later");
                        is_done = false;
                    }
                }
            }
        }
        // A shard that a split has created meanwhile inherits the states that were still outdated.
        is_done &= shard_table.all().iter().all(|hosted| hosted.shard.outdated_kinds().is_empty());
        if is_done && current.iter().any(|(kind, version)| stored.get(kind).copied().unwrap_or(Some(0)) != *version) {
            stored.clone_from(&current);
            write(&disk, &stored, &seams).await;
            tracing::info!("all states are of the versions of their kinds");
        }
        seams.spawner.sleep(INTERVAL).await;
    }
}

async fn renew(shard: &Shard, kind: &str, seams: &Seams) -> Result<(), store::Error> {
    let mut after = Some(String::new());
    while let Some(last) = after {
        after = shard.renew_states(kind, last).await?;
        seams.spawner.sleep(PAUSE).await;
    }
    Ok(())
}

fn read(disk: &Weak<dyn Disk>) -> Versions {
    let bytes = disk.upgrade().and_then(|disk| disk.read_small(FILE).ok().flatten());
    // An unreadable file only delays the renewal until an entity is needed.
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

async fn write(disk: &Weak<dyn Disk>, versions: &Versions, seams: &Seams) {
    let (disk, bytes) = (disk.clone(), serde_json::to_vec(versions));
    let write = move || -> io::Result<()> {
        let Some(disk) = disk.upgrade() else { return Ok(()) };
        disk.write_small(FILE, &bytes?)
    };
    if let Err(error) = seams.spawner.blocking(write).await {
        tracing::warn!(%error, "cannot store the versions of states");
    }
}
