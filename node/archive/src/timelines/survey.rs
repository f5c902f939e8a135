//! Reads which timelines an archive has, and gives access to the objects of each. It only reads.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use berth_shared::ids::ClusterId;
use berth_shared::process::cause::in_one_line;

use super::ranking::{Ranking, Timeline};
use super::{Inheritance, Note, Origin, TimelineId};
use crate::folder::{Folder, Positions};
use crate::{Ancestors, Error, Location, names, search};

/// Small objects read at the same time.
const READ_AHEAD: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Survey {
    pub(crate) ranking: Ranking,
    /// The folders of the clusters, by name.
    clusters: BTreeMap<String, Location>,
    /// Set if the URL leads to the folder of one cluster, or of one of its timelines.
    named: Option<(String, Option<TimelineId>)>,
}

impl Survey {
    /// Reads the archive at or around a URL that an operator has given. The cluster `not` is left out.
    pub(crate) async fn around(given: &Location, not: Option<ClusterId>) -> Result<Self, Error> {
        let clusters = search::clusters_in(given, not).await?;
        if !clusters.is_empty() {
            return Self::read(clusters, &Ranking::default()).await;
        }

        let (mut own, mut id) = (given.clone(), None);
        if let Some((cluster, name)) = given.up().await
            && let Some(named) = TimelineId::parse(&name)
            && given.has(Inheritance::NAME).await?
        {
            (own, id) = (cluster, Some(named));
        }

        let mut survey = Self::of_cluster(&own).await?;
        if let Some(archive) = own.parent().await {
            match survey.add_others(&archive, not, &Ranking::default()).await {
                // The credentials may be limited to the named folder.
                Err(error) if error.is_forbidden() => {
                    tracing::warn!("entities that later clusters have erased may come back: {}", in_one_line(&error));
                }
                added => added?,
            }
        }
        Ok(Self { named: Some((own.cluster(), id)), ..survey })
    }

    /// Reads the archive of a running cluster. Origins that are `known` are not read again.
    pub(crate) async fn for_writer(archive: &Location, own: ClusterId, known: &Ranking) -> Result<Self, Error> {
        let mut survey = Self::read(vec![archive.of_cluster(own)], known).await?;
        match survey.add_others(archive, None, known).await {
            // The credentials may be limited to this cluster's folder.
            Err(error) if !error.is_forbidden() => Err(error),
            Ok(()) | Err(_) => Ok(survey),
        }
    }

    pub(crate) async fn of_cluster(cluster: &Location) -> Result<Self, Error> {
        Self::read(vec![cluster.clone()], &Ranking::default()).await
    }

    /// The histories that the URL can mean. One that is rolled back is among them only if the URL names it.
    pub(crate) fn candidates(&self) -> Vec<&Timeline> {
        match &self.named {
            None => self.ranking.tips(),
            Some((cluster, None)) => self.ranking.tips().into_iter().filter(|tip| tip.cluster == *cluster).collect(),
            Some((cluster, Some(id))) => {
                self.ranking.get(cluster, *id).map_or_default(|named| self.ranking.ends_of(named))
            }
        }
    }

    /// The same survey, as if the URL named the archive and no folder in it.
    pub(crate) fn whole_archive(self) -> Self {
        Self { named: None, ..self }
    }

    pub(crate) fn names_cluster(&self) -> bool {
        self.named.is_some()
    }

    pub(crate) fn names_timeline(&self) -> bool {
        matches!(self.named, Some((_, Some(_))))
    }

    /// The folder of a timeline of this survey, without what it inherits.
    pub(crate) fn own_objects(&self, timeline: &Timeline) -> Location {
        self.clusters[&timeline.cluster].of_timeline(timeline.id)
    }

    /// The same folder with the objects that it inherits.
    pub(crate) async fn history(&self, timeline: &Timeline) -> Result<Location, Error> {
        self.history_through(&self.ranking.lineage(timeline)).await
    }

    /// The same for the beginning of a lineage, which must not be empty.
    pub(crate) async fn history_through(&self, lineage: &[&Timeline]) -> Result<Location, Error> {
        let cluster = &self.clusters[&lineage[0].cluster];
        let reads: Vec<_> = lineage.windows(2).map(|pair| Inheritance::read(cluster, pair[0].id)).collect();
        let read: Vec<Option<Inheritance>> = stream::iter(reads).buffered(READ_AHEAD).try_collect().await?;

        let cuts = read.into_iter().map_while(|inheritance| inheritance?.cut);
        let ancestors = lineage[1..].iter().map(|ancestor| ancestor.id).zip(cuts).collect();
        Ok(self.own_objects(lineage[0]).inheriting(ancestors))
    }

    pub(crate) async fn folder(&self, timeline: &Timeline) -> Result<Folder, Error> {
        Folder::read(self.history(timeline).await?).await
    }

    async fn read(clusters: Vec<Location>, known: &Ranking) -> Result<Self, Error> {
        let mut survey = Self::default();
        for cluster in clusters {
            survey.add(cluster, known).await?;
        }
        Ok(survey)
    }

    async fn add_others(&mut self, archive: &Location, not: Option<ClusterId>, known: &Ranking) -> Result<(), Error> {
        for other in search::clusters_in(archive, not).await? {
            if !self.clusters.contains_key(&other.cluster()) {
                self.add(other, known).await?;
            }
        }
        Ok(())
    }

    async fn add(&mut self, location: Location, known: &Ranking) -> Result<(), Error> {
        let (cluster, (folders, objects)) = (location.cluster(), location.children().await?);
        let notes: Vec<(TimelineId, Note)> = objects.iter().filter_map(|name| Note::parse(name)).collect();
        let timeline = |id: TimelineId, origin: Origin, is_ranked: bool| {
            let notes = notes.iter().filter(|(of, _)| *of == id).map(|(_, note)| *note).collect();
            Timeline { cluster: cluster.clone(), id, origin, notes, is_ranked, is_attempt: false }
        };

        let ids: Vec<TimelineId> = folders.iter().filter_map(|name| TimelineId::parse(name)).collect();
        let reads: Vec<_> = ids.iter().map(|id| origin_of(&location, *id, known.get(&cluster, *id))).collect();
        let origins: Vec<Option<Origin>> = stream::iter(reads).buffered(READ_AHEAD).try_collect().await?;
        // Data whose origin is lost may be the newest, so it disputes the others.
        let rank = origins.iter().flatten().map(|origin| origin.rank).max().unwrap_or_default();
        let mut found = Vec::new();
        for (id, origin) in ids.into_iter().zip(origins) {
            if let Some(origin) = origin {
                found.push(timeline(id, origin, true));
            } else if id != TimelineId::FIRST && has_data(&location.of_timeline(id)).await? {
                found.push(timeline(id, Origin { rank, ..Origin::default() }, true));
            }
        }

        let has_first = found.iter().any(|timeline| timeline.id == TimelineId::FIRST);
        let may_have_data = folders.iter().any(|name| name == names::BASES || name == names::LOG);
        let is_parent = found.iter().any(|timeline| timeline.origin.parent == Some(TimelineId::FIRST));
        if found.is_empty() || (!has_first && may_have_data && (is_parent || has_data(&location).await?)) {
            let replaces = match known.get(&cluster, TimelineId::FIRST).filter(|_| !found.is_empty()) {
                Some(known) => known.origin.replaces.clone(),
                None => Ancestors::read(&location).await?.replaced(),
            };
            found.push(timeline(TimelineId::FIRST, Origin { replaces, ..Origin::default() }, false));
        }

        self.ranking.add_cluster(found);
        self.clusters.insert(cluster, location);
        Ok(())
    }
}

/// The last sign of life in the folder of a cluster; 0 if there is none.
pub(crate) async fn last_sign_micros(cluster: &Location) -> Result<u64, Error> {
    let (survey, mut last_micros) = (Survey::of_cluster(cluster).await?, 0);
    for tip in survey.ranking.tips() {
        let positions = Positions::read(&survey.own_objects(tip)).await?;
        // The names of objects need no key, but listing them takes long.
        last_micros = last_micros.max(match positions.heartbeat_micros() {
            micros if micros > 0 && positions.fault.is_none() => micros,
            _ => survey.folder(tip).await?.last_sign_micros(),
        });
    }
    Ok(last_micros)
}

pub(crate) async fn has_data(location: &Location) -> Result<bool, Error> {
    Ok(!location.list(names::BASES).await?.is_empty() || !location.list(names::LOG).await?.is_empty())
}

async fn origin_of(cluster: &Location, id: TimelineId, known: Option<&Timeline>) -> Result<Option<Origin>, Error> {
    if let Some(known) = known.filter(|known| known.origin.opened_micros > 0) {
        return Ok(Some(known.origin.clone()));
    }
    if let Some(origin) = cluster.with_key(None).header(&Note::Origin.name(id)).await? {
        return Ok(Some(origin));
    }
    Ok(Inheritance::read(cluster, id).await?.map(|inheritance| inheritance.origin))
}
