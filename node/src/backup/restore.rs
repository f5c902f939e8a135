//! Begins a new cluster with what an archive has.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::{ClusterId, NodeId, ReplicaId, ShardId};
use berth_shared::progress::{Meter, Unit, Work};
use berth_shared::seam::Seams;
use berth_shared::views::finding::Code;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::archives::{Archives, find, request};
use super::beginning::{Agreement, Beginning, Founder, Stance, agree};
use super::copies::{self, Past};
use crate::archive::{self, Ancestors, Claim, LaterErasures, Restored, Source, Target};
use crate::cluster::identity::{self, Identity};
use crate::cluster::membership::ArchiveGossip;
use crate::cluster::plan::Plan;
use crate::config::{self, Config};
use crate::disk::Disk;
use crate::entity::{Registry, Timestamp};
use crate::error::Error;
use crate::health::notices::Notices;
use crate::journal::Journal;
use crate::links::Links;
use crate::replicas::Replicas;
use crate::shard::messaging::agenda::Hold;
use crate::shard::reads::breaks::Break;
use crate::shard::reads::histories::RestorePoint;
use crate::shard::reads::survival;
use crate::shard::state::residency::Residency;
use crate::store::{self, Store};
use crate::stored_identity::StoredIdentity;
use crate::{recovery, replica_files};

/// File of an archive's shards while they are divided among another number of them.
pub(crate) const WHOLE: &str = "restored.redb";

/// Interval between looks at what the other founders have found, and between log lines about it.
const AGREE_INTERVAL: Duration = Duration::from_millis(50);
const SAY_INTERVAL: Duration = Duration::from_secs(10);
/// Time for which `berth status` tells that the cluster has taken over an archive.
const TAKEOVER_SHOWN_FOR: Duration = Duration::from_hours(24);

/// A founder's part in the beginning of a cluster.
pub(crate) struct Restore<'a> {
    pub(crate) config: &'a Config,
    pub(crate) cluster: ClusterId,
    /// As of joining the cluster.
    pub(crate) identity: &'a Identity,
    pub(crate) stored_identity: &'a Arc<StoredIdentity>,
    pub(crate) links: &'a Links,
    pub(crate) archive_facts: &'a Mutex<ArchiveGossip>,
    /// Wakes the announcer.
    pub(crate) facts_changed: &'a Notify,
    pub(crate) registry: &'a Arc<Registry>,
    pub(crate) disk: &'a Arc<dyn Disk>,
    pub(crate) journal: &'a Journal,
    pub(crate) store: &'a Store,
    pub(crate) residency: &'a Arc<Residency>,
    pub(crate) replicas: &'a Arc<Replicas>,
    /// Receives the report.
    pub(crate) later_erasures: &'a Mutex<LaterErasures>,
    pub(crate) notices: &'a Notices,
    /// Receives the progress.
    pub(crate) meter: Meter,
    pub(crate) seams: &'a Seams,
}

/// The archived cluster that a new one begins with.
pub(crate) struct Original {
    source: Source,
    /// True if the new cluster is a copy of that one, and does not replace it.
    is_copied: bool,
    /// The ancestors of the new cluster, as far as the archive names them.
    ancestors: Ancestors,
}

impl Restore<'_> {
    /// Makes sure that no other new cluster begins in this one's archive. The caller must withdraw `claim`, also after a failure.
    pub(crate) async fn claim(&self, archives: &Archives, claim: &mut Option<Claim>) -> Result<(), Error> {
        let Some(archive) = &archives.written else { return Ok(()) };
        let watch_max = self.config.archive.forced_watch_max.unwrap_or(archive::WATCH_MAX);
        let filed = Claim::file(archive, self.cluster, self.links.node, watch_max, self.meter.clone(), self.seams);
        claim.insert(filed).granted().await.map_err(Box::new)?;
        self.end_wait();
        Ok(())
    }

    /// Finds what a new cluster begins with, together with the other founders; `None` if it begins empty.
    pub(crate) async fn to_restore(&self, archives: &Archives) -> Result<Option<Original>, Error> {
        let config = &self.config.archive;
        let Some(archive) = &archives.restored else { return Ok(None) };
        let request = request(config, Some(self.cluster));
        let until_micros = request.until_micros;
        let watch_max = config.forced_watch_max.unwrap_or(archive::WATCH_MAX);
        Box::pin(archive::await_objections(archive, self.cluster, watch_max, &self.meter, self.seams)).await?;
        self.end_wait();
        let mut source = find(archive, config, request.not).await?;
        // Other nodes may have restored their part already.
        if source.is_none() && self.identity.is_restoring {
            return Err(Error::Interrupted);
        }
        let mut found = Beginning::of(source.as_ref(), until_micros);
        if let Some(source) = &mut source {
            source.meter = self.meter.clone();
            found.is_copy = Box::pin(copies::is_copy(archives, source, self.cluster, config, self.seams)).await?;
            self.end_wait();
            Box::pin(copies::check_first_restore(archives, source, self.cluster, config)).await?;
            source.check_messages().map_err(|misfit| *misfit)?;
        }
        let agreed = self.agree_with_founders(&found, archive.url()).await?;
        // After the agreement, which names the cause if a founder does not see the archive.
        let founded = self.links.shard_table.founded();
        if let Some(archived) = source.as_ref().map(Source::founded).filter(|archived| *archived != founded)
            && self.config.cluster.shards != Some(founded)
            && !self.identity.is_restoring
        {
            return Err(Error::OtherShardsArchived { url: archive.url().to_owned(), archived, founded });
        }
        self.archive_facts.lock().beginning = Stance::Decided(agreed.clone()).text();
        if agreed.until != found.until {
            // The archived cluster still runs, and the agreed time may be later than what was listed here.
            source = Source::find(archive, request).await?;
            let again = Beginning::of(source.as_ref(), until_micros);
            if !again.fits(&agreed) {
                return Err(Error::ArchiveChanged(archive.url().to_owned()));
            }
            source.iter_mut().for_each(|source| source.until_micros = agreed.until);
        }
        let Some(mut source) = source else {
            tracing::info!(url = archive.url(), "the archive is empty, and so is the new cluster");
            return Ok(None);
        };
        source.meter = self.meter.clone();
        if let Some(last_start) = source.last_start() {
            tracing::warn!("{last_start}");
        }
        let ancestors =
            Box::pin(copies::note_ancestors(archives, &source, self.cluster, agreed.is_copy, until_micros)).await?;
        if let Some(written) = archives.written.as_ref().filter(|_| !agreed.is_copy)
            && source.is_archived_in(written).await?
        {
            self.report_takeover(&source);
        }
        Ok(Some(Original { source, is_copied: agreed.is_copy, ancestors }))
    }

    /// A drill with the settings of a stopped cluster looks like the loss of that one's disks, so it cannot be refused.
    fn report_takeover(&self, source: &Source) {
        let text = format!(
            "this cluster began with the backup of cluster {} in its own archive.url, and has taken over that archive. If it is \
             only a drill, stop it, and move its folder {} out of the archive",
            source.cluster(),
            self.cluster
        );
        tracing::warn!("{text}");

        let clock = self.seams.clock.clone();
        let until = clock.now() + TAKEOVER_SHOWN_FOR;
        self.notices.add(Code::ArchiveTakenOver, move || (clock.now() < until).then(|| text.clone()));
    }

    /// A wait never counts as stalled, but what follows it may.
    fn end_wait(&self) {
        self.meter.set(Work::Restore.count(Unit::Bytes, 0, None));
    }

    async fn agree_with_founders(&self, found: &Beginning, url: &str) -> Result<Beginning, Error> {
        self.archive_facts.lock().beginning = Stance::Found(found.clone()).text();
        self.facts_changed.notify_one();
        let mut said = self.seams.clock.now();
        loop {
            let others = other_founders(self.links, self.identity);
            match agree(self.links.node, found, &others) {
                Agreement::Begin(mut beginning) => {
                    beginning.is_copy = found.is_copy || others.iter().any(Founder::begins_copy);
                    return Ok(beginning);
                }
                Agreement::Differs(node, other) => {
                    let (url, found, other) = (url.to_owned(), found.to_string(), other.to_string());
                    return Err(Error::OtherBeginning { url, found, node, other });
                }
                Agreement::WaitFor(node) if self.seams.clock.now().since(said) >= SAY_INTERVAL => {
                    said = self.seams.clock.now();
                    tracing::warn!(
                        "the cluster cannot begin until node {node} has found {found} too. See that node's log. If it is gone for \
                         good, delete the data of all nodes and start them again"
                    );
                }
                Agreement::WaitFor(_) => {}
            }
            self.seams.spawner.sleep(AGREE_INTERVAL).await;
        }
    }

    /// Stores that this node has started its groups of the first plan, and what the founders have agreed on.
    pub(crate) async fn mark_founded(&self) -> Result<(), Error> {
        let beginning = self.archive_facts.lock().beginning.clone();
        Ok(self
            .stored_identity
            .mark(self.seams, |identity| (identity.founded, identity.beginning) = (true, beginning))
            .await?)
    }

    /// Restores the shards that the first plan assigns to this node. Each begins as a group of one, in an incarnation of its own,
    /// as after a recovery; its other replicas join later.
    ///
    /// The first plan has only the founding shards. If those have split in the archive, the planner doubles its plan once it hears
    /// of the halves.
    ///
    /// A crash leaves replicas that are not whole. They are marked as such before, and deleted at the next start.
    pub(crate) async fn restore_groups(&self, first: &Plan, original: &Original) -> Result<(), Error> {
        let (node, source) = (self.links.node, &original.source);
        let (founded, keeps_shards) = (first.founded(), source.founded() == first.founded());
        let count = if keeps_shards { source.shards() } else { founded };
        let is_ours = |shard: &ShardId| restorer(first, count, *shard) == Some(node);
        let shards: Vec<ShardId> = (0..count).map(ShardId).filter(is_ours).collect();
        tracing::info!(shards = shards.len(), url = source.url(), "restoring shards from the archive");
        self.stored_identity.mark(self.seams, |identity| identity.is_restoring = true).await?;
        if count > founded {
            tracing::info!(
                "the cluster gets {count} shards, because the archived one was founded with {founded} and has split. For another \
                 number, restore with a cluster.shards other than {founded}"
            );
        }
        let target = Target {
            store: self.store.clone(),
            registry: self.registry.clone(),
            residency: self.residency.clone(),
            seams: self.seams.clone(),
        };
        let (restored, past) = if keeps_shards {
            let restored = self.accepted(archive::restore(source, &shards, &target).await?)?;
            (restored, Past::of(source, self.store, &shards, self.seams).await?)
        } else {
            self.restore_divided(source, founded, &shards, &target).await?
        };
        let later_erasures = LaterErasures::of(&restored);
        later_erasures.log();
        *self.later_erasures.lock() = later_erasures;
        let until_micros = restored.iter().map(|restored| restored.time_micros).max().unwrap_or(0);
        // A hold that the archived cluster had stays in any case.
        let hold = if original.is_copied || past.was_held {
            tracing::warn!(
                "this cluster is a copy, so it runs no flows, consumer groups or calls until `berth calls release`"
            );
            Some(Hold::Copy)
        } else {
            (!(keeps_shards && self.releases_calls(source))).then_some(Hold::Calls)
        };
        let mut ancestors = original.ancestors.clone();
        ancestors.add_older(past.ancestors);
        for Restored { shard, last, ended, time_micros, .. } in restored {
            let replica = ReplicaId(self.seams.random.next_u64());
            let only_voter = (replica, node, self.identity.address.as_str());
            let common_micros = ended.first().map_or(time_micros, |ended| ended.time_micros);
            let time = survival::row(self.seams.clock.wall_micros(), common_micros);
            let point = source.restore_point(time_micros).map(RestorePoint::row);
            let rows = ended.iter().map(Break::row).chain([time, ancestors.row()]);
            let rows = rows.chain(point).chain(hold.map(Hold::begin)).collect();
            recovery::begin_restored(self.journal, self.store, shard, only_voter, last, rows).await?;
        }
        self.store.checkpoint().await?;
        let last_write = Timestamp::from_micros(until_micros);
        tracing::info!(shards = shards.len(), %last_write, "shards restored");
        self.mark_founded().await?;
        for shard in shards {
            self.replicas.open(shard, &[], true).await?;
        }
        Ok(())
    }

    /// True if `archive.release_calls` applies: this is the automatic restore of an installation that has lost its disks.
    fn releases_calls(&self, source: &Source) -> bool {
        let archive = &self.config.archive;
        let archived = source.cluster().parse().ok();
        archive.release_calls
            && archive.wanted() == Some(config::Restore::Latest)
            && archive.restore_from.is_none()
            && self.config.bootstrap().installation.zip(archived).is_some_and(|(own, archived)| own.fits(archived))
    }

    /// Restores all shards of an archive into a file of its own, and takes from there what belongs to `ours`, of `count` shards.
    async fn restore_divided(
        &self,
        source: &Source,
        count: u16,
        ours: &[ShardId],
        target: &Target,
    ) -> Result<(Vec<Restored>, Past), Error> {
        self.remove_whole().await?;
        let archived: Vec<ShardId> = (0..source.shards()).map(ShardId).collect();
        let (registry, seams) = (self.registry.clone(), self.seams);
        let (whole, restored) = archive::restore_aside(source, &archived, &**self.disk, WHOLE, registry, seams).await?;
        let restored = self.accepted(restored)?;
        let divided = archive::divide(&whole, &restored, count, ours, target, &self.meter).await?;
        let past = Past::of(source, &whole, &archived, seams).await?;
        whole.close().await?;
        self.remove_whole().await?;
        Ok((divided, past))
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
    pub(crate) async fn forget_restored(&self) -> Result<(), Error> {
        self.remove_whole().await?;
        let left = replica_files::replicas(self.journal, self.store);
        for shard in left.into_iter().filter(|shard| *shard != crate::shard::SYSTEM_SHARD) {
            replica_files::delete_replica(self.journal, self.store, shard).await?;
        }
        Ok(())
    }
}

/// The founder that restores a shard, among `count`. Halves go where their ancestor is planned, unless that would leave founders
/// empty and might fill the disks of the others.
fn restorer(first: &Plan, count: u16, shard: ShardId) -> Option<NodeId> {
    let (founded, members) = (first.founded(), first.members());
    let member = match count > founded && members.len() > founded.into() {
        true => members.get(usize::from(shard.0) % members.len()),
        false => first.owner_of(ShardId(shard.0 % founded)),
    };
    member.map(|member| member.node)
}

/// The founders besides this node, ascending by id.
fn other_founders(links: &Links, identity: &Identity) -> Vec<Founder> {
    let (members, plan) = (links.gossip.members().borrow().clone(), links.plans.newest());
    let named = identity.record().into_iter().flat_map(|record| &record.members).map(|member| member.node);
    let founder = |node| Founder {
        node,
        is_planned: plan.as_ref().is_none_or(|plan| plan.members().iter().any(|member| member.node == node)),
        is_heard: members.get(node).is_some_and(|member| member.suspected.is_none()),
        stance: members.get(node).and_then(|member| Stance::read(&member.facts.archive.beginning)),
    };
    named.filter(|node| *node != links.node).map(founder).collect()
}
