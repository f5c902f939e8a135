//! Searches an archive for the cluster to restore, and its other folders for erasures that this cluster does not know of.

use berth_shared::ids::ClusterId;
use berth_shared::part::Part;
use berth_shared::process::cause::in_one_line;

use super::ancestors::Ancestors;
use super::choice::{Life, choose};
use super::erasures::Erasures;
use super::folder::{self, Folder};
use super::{Error, Incomplete, Location, names};

/// A cluster that is lost within this time, before all its shards have a base, is passed over.
const BRIEF_MICROS: u64 = 60 * 1_000_000;

/// The cluster that a restore reads.
pub(super) struct Chosen {
    pub(super) folder: Folder,
    /// Describes each cluster that is passed over although no other one has succeeded it.
    pub(super) passed_over: Vec<String>,
}

/// Reads the folder of the cluster that counts at `until_micros`; `None` if the archive is empty. `archive` may also be the folder
/// of one cluster. The cluster `not` does not count.
pub(super) async fn chosen(
    archive: &Location,
    until_micros: Option<u64>,
    not: Option<ClusterId>,
) -> Result<Option<Chosen>, Incomplete> {
    let mut locations = clusters_in(archive, not).await?;
    if locations.is_empty() {
        locations.push(archive.clone());
    }
    let mut folders = Vec::new();
    for location in locations {
        let folder = Folder::read(location).await?;
        if folder.life.is_some() || folder.cluster.is_some() || folder.fault.is_some() {
            folders.push(folder);
        }
    }
    if folders.iter().all(|folder| folder.life.is_none()) {
        return Ok(folders.pop().map(|folder| Chosen { folder, passed_over: Vec::new() }));
    }
    folders.retain(|folder| folder.life.is_some());
    if !folders.iter().all(was_never_whole) {
        for folder in folders.extract_if(.., |folder| was_never_whole(folder)) {
            let cluster = folder.location.cluster();
            tracing::warn!(cluster, "a cluster is passed over, because it ended before all its shards were archived");
        }
    }
    let first_micros = |folder: &Folder| folder.life.map_or(0, |life| life.first_micros);
    if let Some(until) = until_micros.max(until_micros.and(folders.iter().map(first_micros).min())) {
        folders.retain(|folder| first_micros(folder) <= until);
    }
    last_writer(archive, without_ancestors(folders).await?)
}

/// Chooses among folders that all have a life. A copy is never preferred to its original, beside which somebody may have moved it.
fn last_writer(archive: &Location, mut folders: Vec<(Folder, Ancestors)>) -> Result<Option<Chosen>, Incomplete> {
    folders.sort_by_key(|(folder, _)| folder.life.map(|life| life.first_micros));
    let lives: Vec<Life> = folders.iter().filter_map(|(folder, _)| folder.life).collect();
    let id = |place: usize| folders[place].0.location.cluster();
    let original_of =
        |place: usize| folders.iter().position(|(other, theirs)| folders[place].1.is_copy_of(&other.location, theirs));

    let line = |place: usize| {
        let origin = match (original_of(place), folders[place].1.parent()) {
            (Some(original), _) => format!("a copy of {}, ", id(original)),
            (None, Some((parent, _))) => format!("restored from {parent}, "),
            (None, None) => String::new(),
        };
        format!("{} ({origin}{})", id(place), lives[place])
    };

    let places = match choose(&lives) {
        None => return Ok(None),
        Some(Err(places)) => places,
        Some(Ok(place)) => {
            let Some(original) = original_of(place) else {
                let passed_over: Vec<String> = (0..lives.len()).filter(|other| *other != place).map(line).collect();
                for other in &passed_over {
                    tracing::warn!(
                        "another cluster in the archive is passed over: {other}. To restore that one, add its id to the URL in \
                         archive.restore_from or --from"
                    );
                }
                return Ok(Some(Chosen { folder: folders.swap_remove(place).0, passed_over }));
            };
            vec![original, place]
        }
    };

    let clusters = places.into_iter().map(line).collect::<Vec<_>>().join("; ");
    Err(Incomplete::SideBySide { url: archive.url().to_owned(), clusters })
}

/// Says why a restore of `archive` would not bring back `cluster`, if it would not.
pub(super) async fn obstacle(archive: &Location, cluster: ClusterId) -> Result<Option<String>, Error> {
    match chosen(archive, None, None).await {
        Ok(Some(Chosen { folder, .. })) if folder.location.cluster() != cluster.to_string() => Ok(Some(format!(
            "a restore would bring back the cluster {}, which uses the archive {} too",
            folder.location.cluster(),
            archive.url()
        ))),
        Ok(_) => Ok(None),
        Err(Incomplete::Archive(error)) => Err(error),
        Err(refusal) => Ok(Some(format!("a restore would be refused: {refusal}"))),
    }
}

/// The folders of the other clusters in the archive, also if `archive` is the folder of `own` itself.
pub(super) async fn beside(archive: &Location, own: &Folder, not: Option<ClusterId>) -> Result<Vec<Location>, Error> {
    let mut others = clusters_in(archive, not).await?;
    if others.is_empty()
        && let Some(parent) = archive.parent().await
    {
        match clusters_in(&parent, not).await {
            Ok(found) => others = found,
            // The credentials may be limited to the named folder.
            Err(error) if error.is_forbidden() => {
                tracing::warn!("entities that later clusters have erased may come back: {}", in_one_line(&error));
            }
            Err(error) => return Err(error),
        }
    }
    others.retain(|other| other.cluster() != own.location.cluster());
    Ok(others)
}

/// Reads the markers of a cluster, and of those among `others` that have succeeded it.
pub(super) async fn erasures(own: &Folder, others: &[Location], until_micros: Option<u64>) -> Result<Erasures, Error> {
    let mut erasures = Erasures::default();
    // The restored entries have the erasures up to the wanted time too.
    let last_restored = names::marker(until_micros.unwrap_or(u64::MAX), u64::MAX);
    let markers = own.location.list(names::ERASURES).await?;
    for (name, error) in erasures.read_all(&own.location, markers, "").await? {
        if name > last_restored {
            return Err(error);
        } else if error.is_damage() {
            tracing::warn!("an erasure marker is passed over: {}", in_one_line(&error));
        }
    }
    for other in others {
        let markers = other.list(names::ERASURES).await?;
        if markers.is_empty() {
            continue;
        }
        let after = match has_succeeded(other, own).await {
            Ok(true) => String::new(),
            Ok(false) => continue,
            // It may be a successor, so its later markers count.
            Err(error) if error.is_unreadable() => names::marker(own.last_sign_micros(), u64::MAX),
            Err(error) => return Err(error),
        };
        if let Some((_, error)) = erasures.read_all(other, markers, &after).await?.pop() {
            return Err(error);
        }
    }
    Ok(erasures)
}

/// True if `other` has taken the place of `own`. It may also have begun with an earlier state of `own`, or with an ancestor of it.
async fn has_succeeded(other: &Location, own: &Folder) -> Result<bool, Error> {
    let noted = match other.get::<Ancestors>(names::ANCESTORS).await {
        Ok((ancestors, _)) if ancestors.has_ended(own) => return Ok(true),
        Ok((ancestors, _)) => Some(ancestors),
        Err(error) if error.is_missing() => None,
        Err(error) => return Err(error),
    };

    let of_own = Ancestors::read(&own.location).await?;
    if of_own.names(other) {
        return Ok(false);
    }
    let folder = Folder::read(other.clone()).await?;
    if folder.life.is_none_or(|life| life.first_micros <= own.last_sign_micros()) {
        return Ok(false);
    }

    let ancestors = match noted {
        Some(ancestors) => ancestors,
        None => Ancestors::of_base(&folder).await?,
    };
    Ok(ancestors.has_place_of(&own.location, &of_own))
}

/// The cluster that `own` was restored from, if it is among `others` and its shards can be split into those of `own`.
pub(super) async fn parent_of(own: &Folder, others: &[Location]) -> Result<Option<Folder>, Error> {
    let ancestors = Ancestors::read(&own.location).await?;
    let shards = |folder: &Folder| folder.cluster.as_ref().map(|cluster| cluster.shards);
    let fits = |folder: &Folder| shards(own).is_none_or(|founded| folder.count(founded) <= own.count(founded));
    let mut found = Vec::new();
    for other in others.iter().filter(|other| ancestors.names(other)) {
        let folder = Folder::read(other.clone()).await?;
        if ancestors.has_ended(&folder) && shards(&folder) == shards(own) && fits(&folder) {
            found.push(folder);
        }
    }
    Ok(found.into_iter().max_by_key(Folder::last_sign_micros))
}

/// Finds a cluster in `archive`, other than `not`, that descends from `source` and has archived all its shards.
pub(super) async fn descendant_in(
    archive: &Location,
    source: &Location,
    not: ClusterId,
) -> Result<Option<String>, Error> {
    for other in clusters_in(archive, Some(not)).await? {
        if Ancestors::read(&other).await?.names(source) {
            let folder = Folder::read(other).await?;
            if has_all_bases(&folder) {
                return Ok(Some(folder.location.cluster()));
            }
        }
    }
    Ok(None)
}

pub(super) async fn clusters_in(archive: &Location, not: Option<ClusterId>) -> Result<Vec<Location>, Error> {
    let clusters = archive.clusters().await?;
    Ok(clusters.into_iter().filter(|id| Some(*id) != not).map(|id| archive.of_cluster(id)).collect())
}

/// Leaves out the clusters that another one has succeeded, whatever their clocks said. Returns the rest with their ancestors.
async fn without_ancestors(folders: Vec<Folder>) -> Result<Vec<(Folder, Ancestors)>, Error> {
    let mut lists = Vec::new();
    for folder in &folders {
        lists.push(Ancestors::read(&folder.location).await?);
    }
    let is_succeeded = |folder: &Folder| lists.iter().any(|ancestors| ancestors.has_ended(folder));
    Ok(folders.into_iter().zip(lists.iter().cloned()).filter(|(folder, _)| !is_succeeded(folder)).collect())
}

fn has_all_bases(folder: &Folder) -> bool {
    let Some(cluster) = &folder.cluster else { return false };
    Part::all(cluster.shards, folder.count(cluster.shards))
        .all(|part| !folder::covering(&folder.bases, part).is_empty())
}

/// True if a cluster ended while it wrote its first bases. A position shows that a shard once had a base.
fn was_never_whole(folder: &Folder) -> bool {
    let (Some(cluster), Some(life)) = (&folder.cluster, folder.life) else { return false };
    let parts = Part::all(cluster.shards, folder.count(cluster.shards));
    let lacking: Vec<Part> = parts.filter(|part| folder::covering(&folder.bases, *part).is_empty()).collect();
    life.last_sign_micros - life.first_micros < BRIEF_MICROS
        && !lacking.is_empty()
        && folder.positions.covering(lacking.into_iter()).is_empty()
}
