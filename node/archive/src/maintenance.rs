//! Prunes and rewrites the history of a cluster, and the folders of those that it has replaced.
//! All that it knows is in the archive, so any node
//! can continue after a crash at any step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::ClusterId;
use berth_shared::part::Part;

use super::ancestors::Ancestors;
use super::erasures::Erasures;
use super::folder::{self, Folder, whole_bases};
use super::ledger::Ledger;
use super::names::{self, Base};
use super::objects::Cluster;
use super::prune::{self, SKEW_MICROS};
use super::redact::Messages;
use super::timelines::ranking::{Ranking, Timeline, Verdict};
use super::timelines::survey::Survey;
use super::timelines::{Inheritance, TimelineId, opening};
use super::{Error, Location, coverage, rewrite};

/// A live cluster writes its positions within this time: the longest `archive.interval`, and the difference of clocks.
const SILENCE_MICROS: u64 = 3600 * 1_000_000 + SKEW_MICROS;

/// What the pass over the own history leaves for those over other folders.
struct Pass<'a> {
    survey: &'a Survey,
    timeline: &'a Timeline,
    /// The own history, in which the ledger's markers were listed.
    own: Location,
    ledger: Ledger,
    /// True if the own history reaches back as far as the archive is kept.
    covers_keep: bool,
    now_micros: u64,
    keep: Duration,
}

/// Removes the data of erased entities, and objects that no restore to the last `keep` needs. Does nothing unless the cluster has a
/// timeline that leads undisputed.
pub async fn maintain(archive: &Location, cluster: ClusterId, now_micros: u64, keep: Duration) -> Result<(), Error> {
    let survey = Survey::for_writer(archive, cluster, &Ranking::default()).await?;
    match survey.ranking.best_of(&cluster.to_string()) {
        Some(best) => Box::pin(run(&survey, best, now_micros, keep)).await,
        None => Ok(()),
    }
}

/// The same for this timeline.
pub(super) async fn run(survey: &Survey, timeline: &Timeline, now_micros: u64, keep: Duration) -> Result<(), Error> {
    if survey.ranking.verdict(timeline) != Verdict::Leading {
        return Ok(());
    }

    // An ancestor that has outlived this history may still be running.
    let mut lineage = survey.ranking.lineage(timeline);
    lineage.truncate(1 + lineage[1..].iter().take_while(|ancestor| survey.ranking.is_continued(ancestor)).count());
    let (own, keep_micros) = (survey.history_through(&lineage).await?, keep.as_micros() as u64);
    lineage.truncate(1 + own.ancestor_count());

    // Erasing does not wait for a storage that refuses deletions.
    let pruned = prune::run(&own, now_micros, keep).await;
    let (described, _): (Cluster, _) = own.get(names::CLUSTER).await?;
    let uncut = own.uncut();
    let ledger =
        rewrite::run(&uncut, &described, now_micros, Messages::Settled(BTreeSet::new()), true, &BTreeSet::new())
            .await?;
    let listed = own.list(names::BASES).await?;
    let bases: Vec<_> = listed.iter().filter_map(|name| Base::parse(name)).collect();
    let counts = bases.iter().map(|(base, ..)| base.count()).chain([described.count]);
    let (count, whole) = (coverage::highest_count(described.shards, counts), whole_bases(listed));
    let is_old = |base: &Base| now_micros.saturating_sub(base.taken_micros) > keep_micros;
    let covers_keep = Part::all(described.shards, count)
        .all(|part| folder::covering(&whole, part).iter().any(|(base, _)| is_old(base)));

    let pass = Pass { survey, timeline, own: uncut, ledger, covers_keep, now_micros, keep };
    let mut has_replaced = false;
    for others in branches(&survey.ranking, &lineage) {
        has_replaced |= Box::pin(pass.over_others(others)).await?;
    }

    // A marker stays as long as a restore can begin before it.
    let first_micros = bases.iter().map(|(base, ..)| base.taken_micros).min().unwrap_or(0).saturating_sub(SKEW_MICROS);
    let first_needed = names::marker(if has_replaced { 0 } else { first_micros }, 0);
    pass.own.delete(pass.ledger.needless(&first_needed, now_micros)).await?;

    if timeline.id != TimelineId::FIRST {
        opening::exclude_earlier_releases(&own.cluster_folder(), described.shards).await?;
    }
    if covers_keep && lineage.len() > 1 {
        delete_emptied(survey, &own, &lineage).await?;
    }
    pruned
}

/// The relatives of a lineage, in groups that may share objects: each other cluster, and each branch of its own.
fn branches<'a>(ranking: &'a Ranking, lineage: &[&Timeline]) -> Vec<Vec<&'a Timeline>> {
    let is_apart = |other: &Timeline| other.is_related(lineage[0]) && !lineage.iter().any(|own| own.is(other));
    let mut groups: BTreeMap<_, Vec<&Timeline>> = BTreeMap::new();
    for other in ranking.0.iter().filter(|other| is_apart(other)) {
        let first = ranking.lineage(other).into_iter().take_while(|one| is_apart(one)).last();
        let branch = first.filter(|first| first.cluster == lineage[0].cluster).map(|first| first.id);
        groups.entry((&other.cluster, branch)).or_default().push(other);
    }
    groups.into_values().collect()
}

impl Pass<'_> {
    /// Maintains these timelines of one cluster, once all are silent. Returns whether the own one has taken their place.
    async fn over_others(&self, mut others: Vec<&Timeline>) -> Result<bool, Error> {
        let Self { survey, timeline, now_micros, .. } = *self;
        // Parents go first, or they would become tips.
        others.sort_by_cached_key(|other| survey.ranking.lineage(other).len());
        let Some(last) = others.last().copied() else { return Ok(false) };
        let mut folders = Vec::new();
        for other in &others {
            folders.push(Folder::read(survey.own_objects(other)).await?);
        }

        let ancestors = Ancestors::read(&self.own).await?;
        if !timeline.competes_with(last) && !folders.iter().all(|folder| ancestors.has_ended(folder)) {
            return Ok(timeline.outranks(last));
        }
        if folders.iter().any(|folder| folder.positions.fault.as_ref().is_some_and(|fault| !fault.is_damage())) {
            tracing::warn!(
                cluster = last.cluster,
                "erased data may stay in the folder of an earlier cluster, whose key is not given"
            );
        }

        let signs =
            folders.iter().map(Folder::last_sign_micros).chain(others.iter().map(|other| other.origin.opened_micros));
        let silence_micros = now_micros.saturating_sub(signs.max().unwrap_or(0));
        // One without bases is half deleted.
        let is_stopped = folders.last().is_some_and(|folder| folder.has_heartbeat() || folder.bases.is_empty());
        if !is_stopped || silence_micros < SILENCE_MICROS {
            return Ok(true);
        }

        let its_micros =
            folders.iter().filter_map(|folder| Some(folder.cluster.as_ref()?.keep_micros)).max().unwrap_or(0);
        let is_other_cluster = last.cluster != timeline.cluster;
        if self.covers_keep && silence_micros > its_micros {
            delete(survey, &others).await?;
            if is_other_cluster {
                let shared = [names::RESTORED, names::ANCESTORS, names::CLUSTER].map(str::to_owned);
                survey.own_objects(last).cluster_folder().delete(shared.into()).await?;
            }
            return Ok(true);
        }

        let mut ends = others.clone();
        ends.retain(|other| !survey.ranking.is_continued(other));
        for end in &ends {
            let mut lineage = survey.ranking.lineage(end);
            lineage.truncate(lineage.iter().take_while(|one| others.iter().any(|other| other.is(one))).count());
            let history = survey.history_through(&lineage).await?;
            self.erase_in(&history, end).await?;
            if is_other_cluster && ends.len() == 1 {
                prune::run(&history, now_micros, self.keep.max(Duration::from_micros(its_micros))).await?;
            }
        }
        Ok(true)
    }

    async fn erase_in(&self, history: &Location, end: &Timeline) -> Result<(), Error> {
        let folder = Folder::read(self.survey.own_objects(end)).await?;
        let Some(described) = &folder.cluster else { return Ok(()) };
        let parted_micros = self.survey.ranking.parted_micros(self.timeline, end);
        copy_markers(&self.own, &self.ledger, &folder, parted_micros).await?;

        // An earlier cluster's objects are this history's past. What its clones erased, or it did when it came back, stays there.
        let (ranking, mut ignored) = (&self.survey.ranking, BTreeSet::<String>::new());
        if end.cluster != self.timeline.cluster {
            let is_clone = ranking.best_of(&end.cluster).is_some_and(|best| best.outranks(end)) || end.is_rolled_back();
            let last = names::marker(if is_clone { 0 } else { ranking.replaced_micros(end) }, u64::MAX);
            ignored.extend(history.list(names::ERASURES).await?.into_iter().filter(|name| *name > last));
            for copied in self.ledger.unreplaced() {
                ignored.remove(copied);
            }
        }

        // Merging would remove the copies, which would then be made again.
        rewrite::run(&history.uncut(), described, self.now_micros, Messages::All, false, &ignored).await.map(drop)
    }
}

/// Lets an ancestor's folder be restored alone, also while it is half rewritten.
async fn copy_markers(from: &Location, ledger: &Ledger, to: &Folder, parted_micros: u64) -> Result<(), Error> {
    let copied = to.location.list(names::ERASURES).await?;
    let lacking: Vec<&String> = ledger.unreplaced().filter(|name| copied.binary_search(*name).is_err()).collect();
    for name in lacking {
        match Erasures::get(from, name).await {
            Ok((mut marker, _)) => {
                marker.postpone(parted_micros, to.last_record_micros());
                to.location.put(name, marker, Vec::new()).await?;
            }
            Err(error) if error.is_unreadable() => tracing::warn!("an erasure marker is passed over: {error}"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Deletes the oldest timelines of a lineage, if pruning has left nothing of them.
async fn delete_emptied(survey: &Survey, own: &Location, lineage: &[&Timeline]) -> Result<(), Error> {
    let mut depth = 0;
    for objects in [names::BASES, names::LOG, names::ERASURES] {
        depth = own.list(objects).await?.iter().map(|name| own.depth_of(name)).fold(depth, usize::max);
    }
    let emptied: Vec<&Timeline> = lineage[depth + 1..].iter().rev().copied().collect();
    delete(survey, &emptied).await
}

/// Deletes timelines, among which parents come first. The object `cluster` of a first timeline stays, for earlier releases.
async fn delete(survey: &Survey, timelines: &[&Timeline]) -> Result<(), Error> {
    // Bases go first, so that nothing can be restored without its markers.
    for objects in [names::BASES, names::LOG, names::INDEX, names::ERASURES, names::POSITIONS] {
        for timeline in timelines {
            let folder = survey.own_objects(timeline);
            folder.delete(folder.list(objects).await?).await?;
        }
    }

    for timeline in timelines {
        let (folder, id) = (survey.own_objects(timeline), timeline.id);
        let described = (id != TimelineId::FIRST).then_some(names::CLUSTER);
        let small: Vec<String> = described.into_iter().chain([names::REWRITTEN]).map(str::to_owned).collect();
        let notes: Vec<String> = timeline.notes.iter().map(|note| note.name(id)).collect();
        folder.delete(small).await?;
        folder.cluster_folder().delete(vec![Inheritance::name(id)]).await?;
        folder.cluster_folder().delete(notes).await?;
        tracing::info!(folder = timeline.path(), "an earlier folder is deleted from the archive");
    }
    Ok(())
}
