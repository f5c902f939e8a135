//! Restores an archive without any kind. With this release's kinds, a restore would replace the snapshots that they are compared
//! with.

use std::path::Path;
use std::sync::Arc;

use berth_node_archive::{KeyFiles, Location, Request, Restored, Source, Target, restore};
use berth_node_entity::Timestamp;
use berth_node_shard::state::residency::Residency;
use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;

use super::{CopiedShard, Copy};
use crate::{Archive, Error};

/// Memory for entities during the restore. They have no states, so they are small.
const RESIDENT_BYTES_MAX: usize = 8 << 20;
/// Limit on the filters of idempotency keys, which take 2.5 bytes for each key that has not expired.
const FILTER_BYTES_MAX: usize = 64 << 20;

impl Copy {
    pub(crate) async fn of_archive(archive: &Archive, folder: &Path, seams: &Seams) -> Result<Self, Error> {
        let Archive { from, at, key_file, old_key_file, read_unencrypted } = archive;
        let url = from.as_deref().ok_or(Error::NoData)?;
        let keys = KeyFiles { current: key_file.as_deref(), old: old_key_file, read_unencrypted: *read_unencrypted };
        let location = Location::existing(url, keys, seams).await?.ok_or_else(|| Error::NoArchive(url.to_owned()))?;
        let request = Request { until_micros: at.map(Timestamp::as_micros), ..Request::default() };
        let source = Source::find(&location, request).await?;
        let source = source.ok_or_else(|| Error::NoArchive(location.url().to_owned()))?;

        let mut copy = Self::default();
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
