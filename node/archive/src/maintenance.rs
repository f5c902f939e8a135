//! Prunes and rewrites the folder of a cluster, and those of its ancestors. All that it knows is in the archive, so any node
//! can continue after a crash at any step.

use std::collections::BTreeSet;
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
use super::{Error, Location, coverage, rewrite};

/// A live cluster writes its positions within this time: the longest `archive.interval`, and the difference of clocks.
const SILENCE_MICROS: u64 = 3600 * 1_000_000 + SKEW_MICROS;

/// Removes the data of erased entities, and objects that no restore to the last `keep` needs.
pub async fn maintain(archive: &Location, cluster: ClusterId, now_micros: u64, keep: Duration) -> Result<(), Error> {
    let (own, keep_micros) = (archive.of_cluster(cluster), keep.as_micros() as u64);
    // Erasing does not wait for a storage that refuses deletions.
    let pruned = prune::run(&own, now_micros, keep).await;
    let (described, _): (Cluster, _) = own.get(names::CLUSTER).await?;
    let ledger = rewrite::run(&own, &described, now_micros, Messages::Settled(BTreeSet::new()), true).await?;
    let listed = own.list(names::BASES).await?;
    let bases: Vec<_> = listed.iter().filter_map(|name| Base::parse(name)).collect();
    let counts = bases.iter().map(|(base, ..)| base.count()).chain([described.count]);
    let (count, whole) = (coverage::highest_count(described.shards, counts), whole_bases(listed));
    let is_old = |base: &Base| now_micros.saturating_sub(base.taken_micros) > keep_micros;
    let covers_keep = Part::all(described.shards, count)
        .all(|part| folder::covering(&whole, part).iter().any(|(base, _)| is_old(base)));

    let (ancestors, mut has_ancestors) = (Ancestors::read(&own).await?, false);
    for id in archive.clusters().await? {
        let location = archive.of_cluster(id);
        if !ancestors.names(&location) {
            continue;
        }
        let folder = Folder::read(location.clone()).await?;
        if !ancestors.has_ended(&folder) {
            continue;
        }
        has_ancestors = true;
        let silence_micros = now_micros.saturating_sub(folder.last_sign_micros());
        if folder.positions.fault.as_ref().is_some_and(|fault| !fault.is_damage()) && !folder.has_heartbeat() {
            tracing::warn!(cluster = %id, "erased data may stay in the folder of an earlier cluster, whose key is not given");
        }
        // One without bases is half deleted.
        let is_stopped = folder.has_heartbeat() || folder.bases.is_empty();
        if !is_stopped || silence_micros < SILENCE_MICROS {
            continue;
        }
        let its_micros = folder.cluster.as_ref().map_or(0, |cluster| cluster.keep_micros);
        if covers_keep && silence_micros > its_micros {
            delete(&location).await?;
        } else if let Some(described) = &folder.cluster {
            copy_markers(&own, &ledger, &location).await?;
            // Merging would remove the copies, which would then be made again.
            rewrite::run(&location, described, now_micros, Messages::All, false).await?;
            prune::run(&location, now_micros, keep.max(Duration::from_micros(its_micros))).await?;
        }
    }

    // A marker stays as long as a restore can begin before it.
    let first_micros = bases.iter().map(|(base, ..)| base.taken_micros).min().unwrap_or(0).saturating_sub(SKEW_MICROS);
    let first_needed = names::marker(if has_ancestors { 0 } else { first_micros }, 0);
    own.delete(ledger.needless(&first_needed, now_micros)).await?;
    pruned
}

/// Lets an ancestor's folder be restored alone, also while it is half rewritten.
async fn copy_markers(from: &Location, ledger: &Ledger, to: &Location) -> Result<(), Error> {
    let copied = to.list(names::ERASURES).await?;
    let lacking: Vec<&String> = ledger.unreplaced().filter(|name| copied.binary_search(*name).is_err()).collect();
    for name in lacking {
        if let Some(marker) = from.header::<Erasures>(name).await? {
            to.put(name, marker, Vec::new()).await?;
        }
    }
    Ok(())
}

async fn delete(folder: &Location) -> Result<(), Error> {
    // Bases go first, so that nothing can be restored without its markers.
    for objects in [names::BASES, names::LOG, names::INDEX, names::ERASURES, names::POSITIONS] {
        folder.delete(folder.list(objects).await?).await?;
    }
    folder.delete([names::REWRITTEN, names::ANCESTORS, names::CLUSTER].map(str::to_owned).into()).await?;
    tracing::info!(cluster = folder.cluster(), "the folder of an earlier cluster is deleted from the archive");
    Ok(())
}
