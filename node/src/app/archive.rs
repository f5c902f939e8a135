//! Archives the node's shards, and begins a new cluster with what an archive has.

use std::sync::Arc;

use berth_shared::ids::{ReplicaId, ShardId};
use berth_shared::seam::BootInstant;

use super::Error;
use super::context::NodeContext;
use super::stages::Node;
use crate::archive::{self, Lag, Location, Progress, Restored, Source, Target, Writer};
use crate::cluster::identity;
use crate::cluster::plan::Plan;
use crate::config::Restore;
use crate::entity::Timestamp;
use crate::recovery;
use crate::replica_files;
use crate::store;

/// File of an archive's shards while they are divided among another number of them.
pub(super) const WHOLE: &str = "restored.redb";

/// Where the node archives, and what it restores if it founds a cluster.
#[derive(Debug, Default)]
pub(super) struct Archives {
    written: Option<Location>,
    restored: Option<Location>,
    /// When the node started, unless it was a founding member by then.
    started: Option<BootInstant>,
}

impl Node {
    /// Opens what the configuration names.
    pub(super) async fn open_archives(&self) -> Result<Archives, Error> {
        let config = &self.config.archive;
        let restored = config.restore_from.as_ref().or(config.url.as_ref()).filter(|_| config.restore.is_some());
        Ok(Archives {
            written: self.open_archive(config.url.as_ref()).await?,
            restored: self.open_archive(restored).await?,
            started: self.identity.record().is_none().then(|| self.seams.clock.now()),
        })
    }

    async fn open_archive(&self, url: Option<&String>) -> Result<Option<Location>, Error> {
        let Some(url) = url else { return Ok(None) };
        Ok(Some(Location::open(url, self.config.archive.key_file.as_deref(), &self.seams).await?))
    }

    /// Archives the shards that this node owns, while it runs.
    pub(super) fn archive(&self, context: &NodeContext, archives: &Archives) {
        let Some(archive) = &archives.written else { return };
        let founded = archives.started.filter(|_| context.identity.record().is_some());
        // By a clock that is far ahead, history would be pruned early.
        let seams = super::clocks::corrected(&self.seams, &context.clock);
        let lag = Arc::new(Lag::new(context.shard_table.clone(), founded, seams.clone()));
        super::observe::archive(&self.metrics, &lag);
        context.notices.of_archive(&lag);
        let writer = Writer {
            archive: archive.clone(),
            cluster: context.cluster,
            location: archive.of_cluster(context.cluster),
            node: context.identity.node,
            journal: context.journal.clone(),
            shard_table: context.shard_table.clone(),
            progress: Progress::default(),
            lag,
            key_lifetime: self.config.shard.key_lifetime.0,
            interval: self.config.archive.interval.0,
            keep: self.config.archive.keep.0,
            seams,
        };
        self.while_running(writer.run());
    }

    /// Finds what a new cluster begins with; `None` if it begins empty.
    pub(super) async fn to_restore(&self, context: &NodeContext, archives: &Archives) -> Result<Option<Source>, Error> {
        let (Some(archive), Some(restore)) = (&archives.restored, self.config.archive.restore) else { return Ok(None) };
        let until_micros = match restore {
            Restore::Latest => None,
            Restore::Time(time) => Some(time.as_micros()),
        };
        let source = Source::find(archive, until_micros, Some(context.cluster)).await?;
        if source.is_none() {
            if until_micros.is_some() {
                return Err(Error::NothingArchived(archive.url().to_owned()));
            }
            tracing::info!(url = archive.url(), "the archive is empty, and so is the new cluster");
        }
        if let (Some(source), Some(written)) = (&source, &archives.written)
            && source.url().starts_with(written.url().trim_end_matches('/'))
        {
            archive::note_ancestors(written, context.cluster, source).await?;
        }
        Ok(source)
    }

    /// Restores the shards that the first plan assigns to this node. Each begins as a group of one, in an incarnation of its own,
    /// as after a recovery; its other replicas join later.
    ///
    /// A crash leaves replicas that are not whole. They are marked as such before, and deleted at the next start.
    pub(super) async fn restore_groups(
        &self,
        context: &Arc<NodeContext>,
        first: &Plan,
        source: &Source,
    ) -> Result<(), Error> {
        let node = context.identity.node;
        let is_ours = |shard: &ShardId| first.owner_of(*shard).is_some_and(|owner| owner.node == node);
        let shards: Vec<ShardId> = (0..first.shards()).map(ShardId).filter(is_ours).collect();
        tracing::info!(shards = shards.len(), url = source.url(), "restoring shards from the archive");
        self.mark(context, |identity| identity.is_restoring = true).await?;
        let target = Target {
            store: context.store.clone(),
            registry: self.registry.clone(),
            residency: context.residency.clone(),
            seams: self.seams.clone(),
        };
        let restored = match source.shards() == first.shards() {
            true => self.accepted(archive::restore(source, &shards, &target).await?)?,
            false => self.restore_divided(source, first.shards(), &shards, &target).await?,
        };
        let until_micros = restored.iter().map(|restored| restored.time_micros).max().unwrap_or(0);
        for Restored { shard, last, .. } in restored {
            let replica = ReplicaId(self.seams.random.next_u64());
            let only_voter = (replica, node, context.identity.address.as_str());
            recovery::begin_restored(&context.journal, &context.store, shard, only_voter, last).await?;
        }
        context.store.checkpoint().await?;
        let last_write = Timestamp::from_micros(until_micros);
        tracing::info!(shards = shards.len(), %last_write, "shards restored");
        self.mark(context, |identity| identity.founded = true).await?;
        for shard in shards {
            context.replicas.open(shard, &[], true).await?;
        }
        Ok(())
    }

    /// Restores all shards of an archive into a file of its own, and takes from there what belongs to `ours`, of `count` shards.
    async fn restore_divided(
        &self,
        source: &Source,
        count: u16,
        ours: &[ShardId],
        target: &Target,
    ) -> Result<Vec<Restored>, Error> {
        self.remove_whole().await?;
        let archived: Vec<ShardId> = (0..source.shards()).map(ShardId).collect();
        let (registry, seams) = (self.registry.clone(), &self.seams);
        let (whole, restored) = archive::restore_aside(source, &archived, &*self.disk, WHOLE, registry, seams).await?;
        let restored = self.accepted(restored)?;
        let divided = archive::divide(&whole, &restored, count, ours, target).await?;
        whole.close().await?;
        self.remove_whole().await?;
        Ok(divided)
    }

    /// Refuses shards that lack something, unless the operator accepts that.
    fn accepted(&self, restored: Vec<Restored>) -> Result<Vec<Restored>, Error> {
        if !self.config.archive.accept_loss {
            archive::check_whole(&restored)?;
        }
        for (shard, lost) in restored.iter().filter_map(|restored| Some((restored.shard, restored.lost.as_ref()?))) {
            let since = Timestamp::from_micros(lost.since_micros);
            tracing::error!(%shard, %since, why = lost.why, "later writes of a shard are not restored");
        }
        Ok(restored)
    }

    async fn remove_whole(&self) -> Result<(), Error> {
        let disk = self.disk.share();
        self.seams
            .spawner
            .blocking(move || disk.remove(WHOLE).and_then(|()| disk.remove(&store::name_of_sums(WHOLE))))
            .await
            .map_err(|error| identity::Error::from(error).into())
    }

    /// Deletes what an interrupted restore has left.
    pub(super) async fn forget_restored(&self, context: &Arc<NodeContext>) -> Result<(), Error> {
        let left = replica_files::replicas(&context.journal, &context.store);
        for shard in left.into_iter().filter(|shard| *shard != crate::shard::SYSTEM_SHARD) {
            replica_files::delete_replica(&context.journal, &context.store, shard).await?;
        }
        Ok(())
    }
}
