//! Finds the timeline that the cluster writes to, and watches whether it still leads. The leader of the system shard does that for
//! all nodes. Until a node has heard from it, the node only checks whether its cluster was replaced.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;

use berth_shared::process::cause::in_one_line;
use berth_shared::seam::BootInstant;

use super::admission::Admission;
use super::standing::Announcement;
use super::{Failed, LOOK_INTERVAL, Parts};
use crate::planted::{self, Bug};
use crate::prune::SKEW_MICROS;
use crate::timelines::ranking::{Ranking, Timeline, Verdict};
use crate::timelines::survey::{Survey, has_data};
use crate::timelines::{CLONE_INTERVAL, Inheritance, Note, Origin, TimelineId, opening};
use crate::{Ancestors, Location, names, search};

/// Interval between surveys while the cluster is idle and leads. Otherwise it is two rounds of the writer, if that is shorter.
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
/// Interval between attempts to read the origins that the survey remembers.
const ORIGINS_INTERVAL: Duration = Duration::from_secs(1200);
/// Pause between steps until there is a timeline.
const START_PAUSE: Duration = Duration::from_millis(50);
/// Limit on the pause after a failure.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A node that stands still for longer may have been taken for lost.
const STALL_MICROS_MAX: u64 = 10 * 1_000_000;
/// Limit on the timelines that the system shard remembers.
const REMEMBERED_MAX: usize = 16;

/// What the system shard remembers. It tells which timeline the disks come from, but gives no right to write there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The last timelines, oldest first; empty for the first one. Some may be in other archives, or were never written.
    pub timelines: Vec<u64>,
    /// That of the system shard when it opened the last one. A recovery may leave the other nodes running elsewhere.
    pub incarnation: u32,
    /// Keeps a hold through a restart at which the archive is away.
    pub is_held: bool,
}

/// Access to the [`Record`]. Both calls fail unless a majority confirms that this node leads the system shard.
pub trait Register: fmt::Debug + Send + Sync {
    fn read(&self) -> BoxFuture<'_, Option<Record>>;
    fn write(&self, record: Record) -> BoxFuture<'_, Option<()>>;
}

#[derive(Debug)]
pub(super) struct Keeper {
    parts: Parts,
    admission: Arc<Admission>,
    /// The cluster's folder.
    folder: Location,
    survey: Survey,
    /// When the last step was completed, and whether this node led then.
    stepped: Option<(BootInstant, bool)>,
    /// When the cluster's folder was last listed for clones, and the objects in it then.
    listed: Option<(BootInstant, Vec<String>)>,
    /// A timeline that this process has begun to open.
    opening: Option<TimelineId>,
    /// Since when this node has run and reached the archive without a gap, and when that was last seen.
    steady_micros: (u64, u64),
    /// When the origins of the cluster's timelines were last known not to be in cold storage.
    origins_read: BootInstant,
}

impl Keeper {
    pub(super) fn new(parts: Parts, admission: Arc<Admission>) -> Self {
        let folder = parts.archive.of_cluster(parts.cluster);
        Self {
            origins_read: parts.seams.clock.now(),
            parts,
            admission,
            folder,
            survey: Survey::default(),
            stepped: None,
            listed: None,
            opening: None,
            steady_micros: (0, 0),
        }
    }

    pub(super) async fn run(&mut self) {
        let (spawner, mut has_failed) = (self.parts.seams.spawner, false);
        loop {
            self.note_time(self.parts.lag.failure().is_none());
            let mut pause = if self.parts.standing.is_held().is_none() { START_PAUSE } else { LOOK_INTERVAL };
            if self.is_due() || self.has_news().await {
                let stepped = Box::pin(self.step()).await;
                self.parts.lag.set_timeline_failure(self.parts.cause_of(&stepped));
                if let Err(error) = &stepped {
                    if !has_failed {
                        tracing::error!("writes are not archived until this is mended: {}", in_one_line(error));
                    }
                    (self.stepped, pause) = (None, self.parts.interval.min(RETRY_PAUSE_MAX));
                }
                has_failed = stepped.is_err();
            }
            spawner.sleep(pause).await;
        }
    }

    pub(super) async fn step(&mut self) -> Result<(), Failed> {
        let (now, leads) = (self.parts.seams.clock.now(), self.parts.leads());
        if leads && self.parts.standing.get().announced.is_none() {
            let Some(record) = self.parts.register.read().await else { return Ok(()) };
            if record.is_held {
                self.announce(Announcement { verdict: Verdict::Replaced, is_held: true, ..Announcement::default() });
            }
        }

        if leads || self.announced().is_none() {
            // Without any replica, the node goes by what the others have noted.
            if !self.admission.can_tell() && !self.parts.shard_table.all().is_empty() {
                return Ok(());
            }
            self.look().await?;
            let is_admitted = self.check_alone().await?;
            if leads && !(is_admitted && Box::pin(self.lead()).await?) {
                self.parts.seams.spawner.sleep(LOOK_INTERVAL).await;
                return Ok(());
            }
        }
        self.stepped = Some((now, leads));
        Ok(())
    }

    fn is_due(&self) -> bool {
        let Parts { activity, standing, interval, seams, .. } = &self.parts;
        let Some((stepped, _)) = self.stepped.filter(|(_, led)| *led == self.parts.leads()) else { return true };
        let now = seams.clock.now();
        let leads_archive =
            standing.get().current().is_some_and(|own| own.verdict == Verdict::Leading && !own.is_passed_over);
        let is_busy = self.parts.leads() && (activity.writes(now) || activity.others_write());
        now.since(stepped) >= if leads_archive && !is_busy { IDLE_INTERVAL } else { IDLE_INTERVAL.min(2 * *interval) }
    }

    /// True if the cluster's folder may have a new timeline or note. That takes one request, so an idle leader can afford it.
    async fn has_news(&mut self) -> bool {
        let now = self.parts.seams.clock.now();
        if !self.parts.leads() || self.listed.as_ref().is_some_and(|(listed, _)| now.since(*listed) < CLONE_INTERVAL) {
            return false;
        }

        let Ok((_, mut objects)) = self.folder.children().await else { return true };
        objects.sort_unstable();
        self.listed.replace((now, objects.clone())).is_none_or(|(_, before)| before != objects)
    }

    /// Finds out what a node can without the leader. Returns whether the cluster is known to be admitted to the archive.
    async fn check_alone(&self) -> Result<bool, Failed> {
        let (ranking, name, standing) = (&self.survey.ranking, self.folder.cluster(), &self.parts.standing);
        let admitted = self.admission.check().await;
        let is_replaced = matches!(admitted, Err(Failed::Replaced { .. }))
            || ranking.best_of(&name).is_some_and(|best| self.has_successor(best));

        let before = standing.get().found;
        let timeline = before.and_then(|before| before.timeline);
        let is_refused = matches!(admitted, Err(Failed::Copy { .. } | Failed::Overtaken { .. }));
        if is_replaced || is_refused || (admitted.is_ok() && before.is_some()) {
            let verdict = if is_replaced { Verdict::Replaced } else { Verdict::Leading };
            let is_held = is_replaced && before.is_none_or(|before| before.is_held);
            standing.set_found(Announcement { timeline, verdict, is_held, is_passed_over: false });
        }

        if !admitted? {
            return Ok(self.folder.has(names::CLUSTER).await?);
        }
        // This tells a leader without replicas that the cluster is admitted.
        if self.announced().is_none() && !self.folder.has(names::CLUSTER).await? {
            self.prepare_later_timeline().await?;
        }
        Ok(true)
    }

    /// A restored cluster has no rank before its first timeline, so until then only its descendants count.
    fn has_successor(&self, own: &Timeline) -> bool {
        let counts = |tip: &Timeline| own.is_ranked || tip.origin.replaces.contains(&own.cluster);
        self.survey.ranking.tips().into_iter().any(|tip| tip.outranks(own) && counts(tip))
    }

    /// Announces the timeline and the verdict on it. Returns false if this node has turned out not to lead.
    async fn lead(&mut self) -> Result<bool, Failed> {
        // Read after the survey, so that a timeline which the record lacks is certainly another cluster's.
        let Some(mut record) = self.parts.register.read().await else { return Ok(false) };
        let Some(own) = self.find_timeline(&mut record).await? else { return Ok(false) };

        // Opening takes several requests. Another node may have led meanwhile, and opened a timeline in this one's place.
        if self.announced() != Some(own.id) && !self.is_current(&record).await {
            return Ok(false);
        }

        self.replace_lost_origins(&own).await?;

        let (ranking, before) = (&self.survey.ranking, self.parts.standing.get().current());
        let verdict = ranking.verdict(&own);
        let is_starting = before.is_none_or(|before| before.timeline.is_none());
        let was_held = record.is_held || before.is_some_and(|before| before.is_held);
        let is_held = verdict != Verdict::Leading && (was_held || (is_starting && ranking.is_outranked(&own)));
        if is_held != record.is_held && self.parts.register.write(Record { is_held, ..record }).await.is_none() {
            return Ok(false);
        }

        let is_passed_over = ranking.is_passed_over(&own);
        self.announce(Announcement { timeline: Some(own.id), verdict, is_held, is_passed_over });
        self.opening = None;
        Ok(true)
    }

    /// The survey remembers origins that the archive has lost since, or has moved to cold storage, whereas a restore would take
    /// their timelines for rivals.
    async fn replace_lost_origins(&mut self, own: &Timeline) -> Result<(), Failed> {
        let now = self.parts.seams.clock.now();
        let reads = self.survey.ranking.0.len() > 1 && now.since(self.origins_read) >= ORIGINS_INTERVAL;
        for timeline in self.survey.ranking.lineage(own).into_iter().filter(|one| one.origin.opened_micros > 0) {
            let is_missing = !timeline.notes.contains(&Note::Origin);
            if is_missing || (reads && self.folder.is_cold(&Note::Origin.name(timeline.id)).await?) {
                opening::put_origin(&self.folder, timeline.id, timeline.origin.clone()).await?;
            }
        }
        if reads {
            self.origins_read = now;
        }
        Ok(())
    }

    /// True if this node still leads, and the system shard has this record.
    async fn is_current(&self, record: &Record) -> bool {
        self.parts.register.read().await.as_ref() == Some(record)
    }

    /// Returns the timeline to which this cluster has the right, and opens one if there is none.
    async fn find_timeline(&mut self, record: &mut Record) -> Result<Option<Timeline>, Failed> {
        let last = record.timelines.last().map_or(TimelineId::FIRST, |id| TimelineId(*id));
        let is_opened = self.opening == Some(last) && self.described(last).is_some();
        let has_right = (self.announced() == Some(last) || is_opened) && record.incarnation == self.incarnation();

        // The cluster is new, or has got another archive node by node, or its folder has vanished. If other timelines are there,
        // one of them may have deleted this one, so the shards must be compared as after a start.
        let is_alone =
            self.survey.ranking.of_cluster(&self.folder.cluster()).iter().all(|own| own.id == last || !own.is_ranked);
        if has_right && is_alone && self.described(last).is_none() {
            self.describe_alone(last, self.attempts(record, last, None)).await?;
            self.look().await?;
        }

        if has_right && let Some(own) = self.described(last) {
            if !own.is_chosen() && (!self.survey.ranking.is_continued(&own) || planted::is(Bug::IgnoreClones)) {
                return Ok(Some(own));
            }
            if !own.is_chosen() && self.has_outlived_rivals(&own) {
                tracing::warn!(
                    "a clone of this cluster's disks has written to the archive; restores will pass it over"
                );
                Note::Outlived(own.rank().clones.saturating_add(1)).put(&self.folder, last).await?;
                self.look().await?;
                return Ok(self.described(last));
            }
        }

        let unfinished = self.opening.filter(|id| *id == last && !is_opened);
        self.open(unfinished.unwrap_or_else(|| TimelineId(self.folder.random().max(1))), record).await
    }

    async fn open(&mut self, id: TimelineId, record: &mut Record) -> Result<Option<Timeline>, Failed> {
        let parent = self.parent(record, id).await?;
        if parent.as_ref().is_some_and(|parent| parent.is_rolled_back() && !parent.is_chosen()) {
            return Ok(parent);
        }

        // The disks know of the timeline before the archive does, or the next start would take it for a clone's.
        let (before, added) =
            (record.clone(), parent.iter().map(|parent| parent.id.0).chain([id.0]).collect::<Vec<_>>());
        record.timelines.retain(|known| !added.contains(known));
        record.timelines.extend(added);
        record.timelines.drain(..record.timelines.len().saturating_sub(REMEMBERED_MAX));
        (record.incarnation, self.opening) = (self.incarnation(), Some(id));
        if *record != before
            && !(self.is_current(&before).await && self.parts.register.write(record.clone()).await.is_some())
        {
            return Ok(None);
        }

        self.prepare_later_timeline().await?;
        let attempts = self.attempts(record, id, parent.as_ref());
        match parent {
            Some(mut parent) => {
                if !parent.is_ranked && search::would_restore(&self.survey, &parent).await? {
                    parent.origin = self.first_origin().await?;
                }
                let now_micros = self.parts.seams.clock.wall_micros();
                opening::continue_from(&self.survey, &parent, id, attempts, now_micros).await?;
            }
            None => self.describe_alone(id, attempts).await?,
        }
        tracing::info!(timeline = %id, "the cluster archives into a new timeline");
        self.look().await?;
        Ok(self.described(id))
    }

    /// The timeline that the disks come from. If the archive has none of those, the shards are compared with its best one.
    async fn parent(&self, record: &Record, child: TimelineId) -> Result<Option<Timeline>, Failed> {
        let (ranking, name) = (&self.survey.ranking, self.folder.cluster());
        let mut ids: Vec<TimelineId> = record.timelines.iter().copied().map(TimelineId).collect();
        if ids.is_empty() {
            ids.push(TimelineId::FIRST);
        }
        // A recovered system shard may have forgotten it.
        if let Some(announced) = self.announced().filter(|announced| !ids.contains(announced)) {
            ids.push(announced);
        }

        let remembered = ids.iter().rev().filter(|id| **id != child).find_map(|id| ranking.get(&name, *id));
        let Some(parent) = remembered.or_else(|| ranking.best_of(&name)) else { return Ok(None) };
        let exists = parent.id != child && (parent.is_ranked || has_data(&self.folder).await?);
        Ok(exists.then(|| parent.clone()))
    }

    /// The timelines that this cluster has begun to open, and from which `child` does not descend. A former leader may still
    /// finish one of them.
    fn attempts(&self, record: &Record, child: TimelineId, parent: Option<&Timeline>) -> BTreeSet<TimelineId> {
        let (ranking, name) = (&self.survey.ranking, self.folder.cluster());
        let lineage = parent.map_or_default(|parent| ranking.lineage(parent));
        let recorded = record.timelines.iter().copied().map(TimelineId);
        // The record forgets them in the end, and so does the archive when the parent is deleted.
        let inherited = parent.into_iter().flat_map(|parent| parent.origin.attempts.iter().copied());
        let all = recorded.chain(inherited.filter(|id| ranking.get(&name, *id).is_some()));
        all.filter(|id| ![child, TimelineId::FIRST].contains(id) && !lineage.iter().any(|own| own.id == *id)).collect()
    }

    /// Describes a timeline that inherits no objects.
    async fn describe_alone(&self, id: TimelineId, attempts: BTreeSet<TimelineId>) -> Result<(), Failed> {
        let mut origin = Origin { attempts, ..self.first_origin().await? };
        if id == TimelineId::FIRST {
            self.folder.prepare().await?;
        } else {
            // Nodes that have not heard of this timeline yet may still write to the first one.
            origin.parent = Some(TimelineId::FIRST);
            self.prepare_later_timeline().await?;
        }
        Ok(opening::describe(&self.folder, id, Inheritance { origin, cut: None }).await?)
    }

    /// The origin of the cluster's first ranked timeline in this archive.
    async fn first_origin(&self) -> Result<Origin, Failed> {
        let (ancestors, restored_micros) = match self.admission.past() {
            Some(past) => past.clone(),
            None => (Ancestors::read(&self.folder).await?, u64::MAX),
        };
        let replaces = ancestors.replaced();
        let origin = Origin { replaces, opened_micros: self.parts.seams.clock.wall_micros(), ..Origin::default() };
        let mut own = Timeline { cluster: self.folder.cluster(), origin, ..Timeline::default() };

        // A replaced cluster may come back after its successor has deleted its folder.
        let relatives =
            self.survey.ranking.0.iter().filter(|other| other.cluster != own.cluster && other.is_related(&own));
        let relatives = Ranking(relatives.cloned().collect());
        let is_later = |other: &Timeline| {
            other.origin.replaces.contains(&own.cluster)
                || other.origin.opened_micros > restored_micros.saturating_add(SKEW_MICROS)
        };
        if !relatives.0.iter().any(is_later) {
            own.origin.rank.choices = relatives.next_restore(&own).max(own.origin.replaces.len() as u32);
        }

        // A restore does not change which of several unrelated clusters counts.
        own.origin.yields_to = relatives.0.iter().flat_map(|other| other.origin.yields_to.clone()).collect();
        if ancestors.is_empty() && !has_data(&self.folder).await? && !planted::is(Bug::IgnoreOtherBackups) {
            let others = Box::pin(search::other_backups(&self.survey, &own)).await?;
            own.origin.yields_to.extend(others);
        }
        Ok(own.origin)
    }

    /// True if all rivals have branched off this timeline while it was demonstrably running. Otherwise one may be its replacement.
    fn has_outlived_rivals(&self, own: &Timeline) -> bool {
        let (ranking, (since_micros, now_micros)) = (&self.survey.ranking, self.steady_micros);
        let is_clone = |rival: &&Timeline| {
            let lineage = ranking.lineage(rival);
            let branched = lineage.windows(2).find(|pair| pair[1].is(own)).map(|pair| pair[0].origin.opened_micros);
            rival.rank() == own.rank()
                && branched.is_some_and(|micros| (since_micros..now_micros + STALL_MICROS_MAX).contains(&micros))
        };
        ranking.rivals(own).iter().filter(|rival| rival.cluster == own.cluster).all(is_clone)
    }

    async fn prepare_later_timeline(&self) -> Result<(), Failed> {
        self.folder.prepare().await?;
        Ok(opening::exclude_earlier_releases(&self.folder, self.parts.shard_table.founded()).await?)
    }

    async fn look(&mut self) -> Result<(), Failed> {
        self.survey =
            Box::pin(Survey::for_writer(&self.parts.archive, self.parts.cluster, &self.survey.ranking)).await?;
        self.note_time(true);
        Ok(())
    }

    fn note_time(&mut self, is_archiving: bool) {
        let ((since_micros, seen_micros), now_micros) = (self.steady_micros, self.parts.seams.clock.wall_micros());
        let has_stalled = now_micros.abs_diff(seen_micros) > STALL_MICROS_MAX;
        self.steady_micros = (if is_archiving && !has_stalled { since_micros } else { now_micros }, now_micros);
        if has_stalled {
            self.stepped = None;
        }
    }

    fn announce(&self, announcement: Announcement) {
        let Parts { standing, seams, .. } = &self.parts;
        let before = standing.conflict();
        standing.announce(announcement, seams.clock.wall_micros());
        if let Some(conflict) = standing.conflict().filter(|conflict| Some(conflict) != before.as_ref()) {
            tracing::error!("{conflict}");
        }
    }

    fn announced(&self) -> Option<TimelineId> {
        self.parts.standing.get().announced?.1.timeline
    }

    /// A timeline of this cluster, if the archive has its origin.
    fn described(&self, id: TimelineId) -> Option<Timeline> {
        self.survey.ranking.get(&self.folder.cluster(), id).filter(|own| own.origin.opened_micros > 0).cloned()
    }

    fn incarnation(&self) -> u32 {
        self.parts.shard_table.system().map_or(0, |hosted| hosted.shard.machine().head().incarnation)
    }
}
