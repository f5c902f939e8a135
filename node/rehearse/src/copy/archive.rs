//! Restores an archive without any kind. With this release's kinds, a restore would replace the snapshots that they are compared
//! with.

use std::path::Path;
use std::sync::Arc;

use berth_node_archive::{KeyFiles, Location, Request, Restored, Source, Target, restore};
use berth_node_entity::Timestamp;
use berth_node_shard::state::residency::Residency;
use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::progress::Meter;
use berth_shared::seam::Seams;

use super::{CopiedShard, Copy};
use crate::{Archive, Error};

/// Memory for entities during the restore. They have no states, so they are small.
const RESIDENT_BYTES_MAX: usize = 8 << 20;
/// Limit on the filters of idempotency keys, which take 2.5 bytes for each key that has not expired.
const FILTER_BYTES_MAX: usize = 64 << 20;
/// The lag that a cluster's present archive may have beyond its interval. An idle cluster gives a sign of life only every 48 s.
const LAG_MICROS_MAX: u64 = 180 * 1_000_000;

impl Copy {
    /// Fails before it restores anything if `cluster` is set, and does not write to this archive.
    pub(crate) async fn of_archive(
        archive: &Archive,
        cluster: Option<ClusterId>,
        folder: &Path,
        meter: &Meter,
        seams: &Seams,
    ) -> Result<Self, Error> {
        let Archive { from, at, key_file, old_key_file, read_unencrypted } = archive;
        let url = from.as_deref().ok_or(Error::NoData)?;
        let keys = KeyFiles { current: key_file.as_deref(), old: old_key_file, read_unencrypted: *read_unencrypted };
        let location = Location::existing(url, keys, seams).await?.ok_or_else(|| Error::NoArchive(url.to_owned()))?;
        let request = Request { until_micros: at.map(Timestamp::as_micros), ..Request::default() };
        let source = Source::find(&location, request).await?;
        let mut source = source.ok_or_else(|| Error::NoArchive(location.url().to_owned()))?;
        source.meter = meter.clone();
        if let Some(cluster) = cluster {
            check_current(&source, location.url(), cluster, seams.clock.wall_micros())?;
        }

        let mut copy = Self { reached: Some(reached(&source)), ..Self::default() };
        let (_, store) = copy.open_store(&folder.join("archive"), seams).await?;
        let residency = Residency::with_keys(RESIDENT_BYTES_MAX, FILTER_BYTES_MAX);
        let target = Target { store: store.clone(), registry: Arc::default(), residency, seams: seams.clone() };
        let shards: Vec<ShardId> = (0..source.shards()).map(ShardId).collect();
        let restored = restore(&source, &shards, &target).await;
        copy.failure.check()?;
        for Restored { shard, lost, .. } in restored? {
            copy.shards.push(CopiedShard { id: shard, store: store.clone() });
            copy.gaps.extend(lost.map(|lost| {
                let since = Timestamp::from_micros(lost.since_micros);
                format!("the writes to shard {shard} after {since}, because {}", lost.why)
            }));
        }
        Ok(copy)
    }
}

/// Fails unless the archive is the one that `wanted` writes to now.
fn check_current(source: &Source, url: &str, wanted: ClusterId, now_micros: u64) -> Result<(), Error> {
    if wanted.to_string() != source.cluster() {
        return Err(Error::OtherCluster { url: url.to_owned(), found: source.cluster(), wanted });
    }
    if now_micros.saturating_sub(source.reached_micros) > source.interval_micros().saturating_add(LAG_MICROS_MAX) {
        return Err(Error::Outdated { url: url.to_owned(), reached: reached(source) });
    }
    Ok(())
}

fn reached(source: &Source) -> Timestamp {
    Timestamp::from_micros(source.until_micros.unwrap_or(source.reached_micros) / 1_000_000 * 1_000_000)
}
