//! Checks that the archive still has what the writer relies on, because a bucket's rules or a person may delete objects. What is
//! missing is written again, and the lag is high until then.

use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::part::Part;
use berth_shared::seam::BootInstant;

use super::{Failed, Parts, Writer};
use crate::coverage::{highest_count, stored_count};
use crate::folder::{covering, whole_bases};
use crate::location::NAMES_PER_REQUEST;
use crate::names::{self, Log};
use crate::objects::Cluster;
use crate::positions::Taken;

/// Interval between audits while the cluster takes writes.
const BUSY_INTERVAL: Duration = Duration::from_secs(15);
/// An idle cluster only lists its bases this often, because requests cost money, and checks the rest more seldom.
const IDLE_INTERVAL: Duration = Duration::from_secs(120);
const IDLE_FULL_INTERVAL: Duration = Duration::from_secs(1200);

#[derive(Debug, Default)]
pub(super) struct Audits {
    /// When the bases were last found complete.
    listed: Option<BootInstant>,
    /// True if the last listing had a base of every shard.
    has_all: bool,
    /// The requests that this took beyond the first. Listings are that much more seldom.
    more_pages: u32,
    /// When everything was last checked.
    checked: Option<BootInstant>,
    /// The other owners that had no positions then.
    unseen: Vec<NodeId>,
    /// True if one of them had none the time before either. It writes to another folder, or not at all.
    is_apart: bool,
    /// The last log object that this node has written.
    last_log: Option<Log>,
}

impl Audits {
    /// Has the next round check everything.
    pub(super) fn demand(&mut self) {
        (self.listed, self.checked) = (None, None);
    }
}

impl Writer {
    /// Checks what is due.
    pub(super) async fn audit(&self, audits: &mut Audits, is_busy: bool) -> Result<(), Failed> {
        let now = self.parts.seams.clock.now();
        let is_due = |last: Option<BootInstant>, idle_interval: Duration, times: u32| {
            last.is_none_or(|last| now.since(last) >= times * if is_busy { BUSY_INTERVAL } else { idle_interval })
        };
        if is_due(audits.checked, IDLE_FULL_INTERVAL, 1) {
            self.write_cluster(0).await?;
            self.check_last_log(audits).await?;
            self.check_owners(audits).await?;
            audits.checked = Some(now).filter(|_| audits.unseen.is_empty());
        }
        if is_due(audits.listed, IDLE_INTERVAL, 1 + audits.more_pages) {
            match self.check_bases(audits).await? {
                true => audits.listed = Some(now),
                false => audits.demand(),
            }
        }
        self.parts.lag.set_complete(audits.has_all && !audits.is_apart);
        Ok(())
    }

    /// Checks that the log object before `written` is still there, so that an emptied folder is noticed with the next write.
    pub(super) async fn confirm_log(&self, audits: &mut Audits, written: Log) -> Result<(), Failed> {
        self.check_last_log(audits).await?;
        audits.last_log = Some(written);
        Ok(())
    }

    /// Writes the object `cluster`, unless it is there and says the same. It names at least this count.
    pub(super) async fn write_cluster(&self, count: u16) -> Result<(), Failed> {
        let Parts { archive, cluster, shard_table, key_lifetime, keep, interval, .. } = &self.parts;
        self.location.prepare().await?;
        let (stored, is_current) =
            match archive.of_cluster(*cluster).of_timeline(self.timeline).get_with_key::<Cluster>(names::CLUSTER).await
            {
                Ok((stored, _, key)) => (stored, self.location.writes_with(key.as_ref())),
                Err(error) if error.is_of_object() => (Cluster::default(), false),
                Err(error) => return Err(error.into()),
            };
        let hosted = shard_table.all().into_iter().map(|hosted| stored_count(Some(hosted.shard.part())));
        let count = hosted.chain([stored.count, self.described_count.load(Ordering::Relaxed)]).fold(count, u16::max);
        let has_calls = stored.has_calls || self.has_described_calls.load(Ordering::Relaxed) || self.has_had_calls();
        let has_scripts =
            stored.has_scripts || self.has_described_scripts.load(Ordering::Relaxed) || self.has_deployment();
        let has_families = stored.has_families
            || self.has_described_families.load(Ordering::Relaxed)
            || self.needs_layout_of_families();
        let has_timelines = stored.has_timelines || self.parts.has_timelines();
        let mut cluster = Cluster {
            has_timelines,
            has_families,
            has_calls,
            has_scripts,
            shards: shard_table.founded(),
            count,
            key_micros: stored.key_micros.clone(),
            keep_micros: keep.as_micros() as u64,
            interval_micros: interval.as_micros() as u64,
        };
        cluster.key_micros.insert(key_lifetime.as_micros() as u64);
        if !is_current || cluster != stored {
            // The whole folder may have vanished.
            if let Some((ancestors, _)) = self.admission.past() {
                ancestors.note(archive, self.parts.cluster).await?;
            }
            self.location.for_cluster(&cluster).put(names::CLUSTER, cluster, Vec::new()).await?;
        }
        self.described_count.fetch_max(count, Ordering::Relaxed);
        self.has_described_calls.fetch_or(has_calls, Ordering::Relaxed);
        self.has_described_scripts.fetch_or(has_scripts, Ordering::Relaxed);
        self.has_described_timelines.fetch_or(has_timelines, Ordering::Relaxed);
        self.has_described_families.fetch_or(has_families, Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn has_had_calls(&self) -> bool {
        self.parts.shard_table.all().iter().any(|hosted| hosted.shard.machine().agenda.calls.has_had_calls())
    }

    /// True after a group of records, and with a deployment that names its runtime, whose events may have splices.
    pub(super) fn needs_layout_of_families(&self) -> bool {
        self.parts.shard_table.all().iter().any(|hosted| {
            let kinds = hosted.shard.kinds();
            kinds.deployment.as_ref().is_some_and(|deployment| deployment.manifest.runtime > 0)
                || hosted.shard.machine().has_had_groups
        })
    }

    pub(super) fn has_deployment(&self) -> bool {
        self.parts.shard_table.all().iter().any(|hosted| hosted.shard.deployment_id().number > 0)
    }

    async fn check_owners(&self, audits: &mut Audits) -> Result<(), Failed> {
        let mut unseen = self.parts.activity.other_owners();
        if !unseen.is_empty() {
            let stored = self.location.list(names::POSITIONS).await?;
            unseen.retain(|node| !stored.contains(&names::positions(*node)));
        }
        audits.is_apart = unseen.iter().any(|node| audits.unseen.contains(node));
        audits.unseen = unseen;
        Ok(())
    }

    async fn check_last_log(&self, audits: &mut Audits) -> Result<(), Failed> {
        let Some(log) = audits.last_log else { return Ok(()) };
        let mut relying = self.progress.bases();
        relying.retain(|(_, base)| base.micros <= log.micros);
        if !relying.is_empty() && !self.location.has(&log.name()).await? {
            self.begin_anew(relying, "a log object");
            audits.last_log = None;
            audits.demand();
        }
        Ok(())
    }

    /// Returns whether the archive has a base of every shard, and the ones that this node relies on among them.
    async fn check_bases(&self, audits: &mut Audits) -> Result<bool, Failed> {
        // Before the listing, which may miss a base that is finished meanwhile.
        let mut lacking = self.progress.bases();
        let history = self.history().await?;
        let parts = history.list(names::BASES).await?;
        audits.more_pages = (parts.len() / NAMES_PER_REQUEST + history.ancestor_count()) as u32;
        let bases = whole_bases(parts);
        lacking.retain(|(shard, taken)| {
            let mut listed = bases.get(shard).into_iter().flatten();
            // A base without a time is about to be replaced.
            taken.micros > 0 && !listed.any(|(base, _)| base.taken_micros == taken.micros)
        });
        let (founded, counts) =
            (self.parts.shard_table.founded(), bases.values().flatten().map(|(base, _)| base.count()));
        let count = highest_count(founded, counts.chain([self.described_count.load(Ordering::Relaxed)]));
        audits.has_all = Part::all(founded, count).all(|part| !covering(&bases, part).is_empty());
        let is_sound = audits.has_all && lacking.is_empty();
        self.begin_anew(lacking, "a base");
        Ok(is_sound)
    }

    fn begin_anew(&self, mut shards: Vec<(ShardId, Taken)>, missing: &str) {
        shards.retain(|(shard, base)| self.progress.forget(*shard, *base));
        shards.iter().for_each(|(shard, _)| self.parts.lag.forget(*shard));
        if !shards.is_empty() {
            tracing::error!(
                url = self.location.url(),
                shards = shards.len(),
                "{missing} has vanished from the archive, so shards are archived anew. No rule of the bucket may expire objects \
                 sooner than after three times archive.keep"
            );
        }
    }
}
