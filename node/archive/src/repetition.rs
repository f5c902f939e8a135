//! Lets settings that name a source or a time restore only once. If they stay in the configuration, the next loss of all disks
//! would otherwise bring back the old state, and undo all writes since.
//!
//! The object `restored` lists the times that have led to a cluster, with `null` for `latest`. It is not encrypted.

use berth_shared::ids::ClusterId;

use super::timelines::survey::Survey;
use super::{Ancestors, Error, Location, Source, names, search};

/// Notes that the cluster was made by a restore to one of these times.
pub async fn note_restore(archive: &Location, cluster: ClusterId, wanted: Vec<Option<u64>>) -> Result<(), Error> {
    archive.of_cluster(cluster).with_key(None).put(names::RESTORED, wanted, Vec::new()).await.map(drop)
}

/// Finds a cluster in `archive`, other than `new`, that a restore of `source` to the `wanted` time has led to before.
pub async fn restored_before(
    archive: &Location,
    source: &Source,
    wanted: Option<u64>,
    new: ClusterId,
) -> Result<Option<String>, Error> {
    let (survey, is_at_home) = (Survey::around(archive, Some(new)).await?, source.is_archived_in(archive).await?);
    for tip in survey.ranking.tips() {
        let cluster = survey.own_objects(tip).cluster_folder();
        let descends = tip.origin.replaces.contains(&source.cluster())
            || Ancestors::read(&cluster).await?.names(&source.folder.location);
        if !descends || (is_at_home && wanted.is_none() && source.timeline.outranks(tip)) {
            continue;
        }

        // Within one archive, another time is a new decision of the operator, and the descendant's erasures apply to it.
        let used: Option<Vec<Option<u64>>> = cluster.with_key(None).header(names::RESTORED).await?;
        let is_new = is_at_home && used.is_some_and(|used| !used.contains(&wanted));
        if !is_new && search::has_all_bases(&survey.folder(tip).await?) {
            return Ok(Some(tip.cluster.clone()));
        }
    }
    Ok(None)
}
