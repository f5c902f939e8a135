//! Keeps a cluster out of an archive that belongs to another one, and notes its ancestors in any other. This precedes the first
//! write after each start, because the archive may be switched on or changed long after a restore, and old nodes may come back.

use berth_node_shard::reads::restores;
use berth_node_shard::table::Replica;
use berth_shared::ids::ShardId;

use super::{Failed, Parts, Writer};
use crate::ancestors::{Ancestors, stored_rows};
use crate::folder::{Folder, Positions};
use crate::{Error, Location, search};

impl Writer {
    /// Fails if this cluster must not write to the archive. Returns false if no replica on this node can tell that yet.
    pub(super) async fn is_admitted(&self) -> Result<bool, Failed> {
        if self.ancestors.get().is_some() {
            return Ok(true);
        }

        let Parts { archive, cluster, shard_table, store, seams, .. } = &self.parts;
        let shards: Vec<ShardId> =
            shard_table.all().iter().filter(|hosted| self.is_current(hosted)).map(|hosted| hosted.shard.id()).collect();
        if shards.is_empty() {
            return Ok(false);
        }
        let store = store.clone();
        let rows = seams.spawner.blocking(move || stored_rows(&store, &shards)).await?;
        let ancestors = Ancestors::of_rows(&rows, &cluster.to_string());

        let url = archive.url().to_owned();
        if let Some(original) = ancestors.original_in(archive, *cluster).await? {
            return Err(Failed::Copy { url, original });
        }
        if let Some(other) = self.overtaken_by(&ancestors, restores::last_cut_micros(&rows)).await? {
            return Err(Failed::Overtaken { url, other });
        }
        match Box::pin(self.replaced_by()).await {
            Ok(Some(successor)) => return Err(Failed::Replaced { url, successor }),
            // The credentials may be limited to this cluster's folder.
            Err(error) if !error.is_forbidden() => return Err(error.into()),
            Ok(None) | Err(_) => {}
        }

        ancestors.note(archive, *cluster).await?;
        self.ancestors.get_or_init(|| ancestors);
        Ok(true)
    }

    /// True if the replica has applied the rows that a restore has put at the end of its log.
    fn is_current(&self, hosted: &Replica) -> bool {
        let last = self.parts.journal.log_state(hosted.shard.id()).last;
        let applied = hosted.shard.machine().head().applied;
        applied.is_some() && (applied >= last || hosted.group.term().is_some())
    }

    /// Finds a cluster that has held this one's place in the archive since the restore: an ancestor that came back, or another
    /// successor. A cluster that has its folder already goes on, so that a stray start of an old node cannot end its backups.
    async fn overtaken_by(&self, ancestors: &Ancestors, restored_micros: u64) -> Result<Option<String>, Error> {
        let Parts { archive, cluster, .. } = &self.parts;
        let Some((_, parent_micros)) = ancestors.parent() else { return Ok(None) };
        let clusters = archive.clusters().await?;
        if clusters.contains(cluster) {
            return Ok(None);
        }

        for id in clusters {
            let other = archive.of_cluster(id);
            if ancestors.has_place_of(&other, &Ancestors::read(&other).await?)
                && last_sign_micros(other).await? > restored_micros.max(parent_micros)
            {
                return Ok(Some(id.to_string()));
            }
        }
        Ok(None)
    }

    /// Finds a cluster that was restored to replace this one and has written to the archive, while this one has been silent ever
    /// since that restore. One more write would make it the `latest`, and free it from its successor's erasures. A cluster that has
    /// given any sign of life since the restore goes on, whichever of its nodes gave it.
    async fn replaced_by(&self) -> Result<Option<String>, Error> {
        let Parts { archive, cluster, .. } = &self.parts;
        for other in search::clusters_in(archive, Some(*cluster)).await? {
            let (id, theirs) = (other.cluster(), Ancestors::read(&other).await?);
            if !theirs.replaces(&cluster.to_string()) {
                continue;
            }

            let own = Folder::read(archive.of_cluster(*cluster)).await?;
            // Positions that cannot be read may hide a later sign.
            let has_ended = own.positions.fault.is_none() && theirs.has_ended(&own);
            if has_ended && Folder::read(other).await?.life.is_some() {
                return Ok(Some(id));
            }
        }
        Ok(None)
    }
}

/// Lists the whole folder only if its positions cannot be read. The names of objects need no key.
async fn last_sign_micros(location: Location) -> Result<u64, Error> {
    let positions = Positions::read(&location).await?;
    if positions.fault.is_none() {
        return Ok(positions.heartbeat_micros());
    }
    Ok(Folder::read(location).await?.last_sign_micros())
}
