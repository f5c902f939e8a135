//! Finds what a restore reads: the newest cluster of an archive that is whole at the wanted time.

use std::collections::{BTreeMap, BTreeSet};

use berth_shared::cause::in_one_line;
use berth_shared::ids::{ClusterId, LogIndex, ShardId};

use super::ancestors::Ancestors;
use super::erasures::Erasures;
use super::names::{self, Base, Log};
use super::positions::{Position, Stored};
use super::writer::Cluster;
use super::{Error, Location};
use crate::entity::Timestamp;

/// A cluster in an archive, as it was at one time.
#[derive(Clone, Debug)]
pub struct Source {
    pub(super) location: Location,
    shards: u16,
    /// Lifetimes of idempotency keys, as far as the cluster has named them.
    pub(super) key_micros: BTreeSet<u64>,
    /// All erasures, also those after the wanted time.
    pub(super) erasures: Erasures,
    /// The whole bases of each shard with the names of their parts, newest first.
    pub(super) bases: BTreeMap<ShardId, Vec<(Base, Vec<String>)>>,
    pub(super) logs: Vec<Log>,
    /// The last entry that was archived of each shard, by incarnation.
    pub(super) ends: BTreeMap<(ShardId, u32), LogIndex>,
    /// True if `ends` has all of them.
    pub(super) knows_ends: bool,
    /// Only what had happened by this time, in microseconds since 1970, is restored. `None`: everything.
    pub(super) until_micros: Option<u64>,
}

/// Reason why nothing can be restored, although there is something.
#[derive(Debug, thiserror::Error)]
pub enum Incomplete {
    #[error(transparent)]
    Archive(#[from] Error),
    #[error(
        "the archive {url} cannot be restored{at}: it lacks {missing} of {shards} shards. Without archive.restore, a cluster begins empty"
    )]
    Shards { url: String, at: &'static str, missing: usize, shards: u16 },
}

impl Source {
    /// Finds the newest cluster in `archive`, which may also be the folder of one cluster. `None` if the archive is empty. The
    /// cluster `not` does not count. One that was never whole is passed over, and so is a damaged one if it is older.
    pub async fn find(
        archive: &Location,
        until_micros: Option<u64>,
        not: Option<ClusterId>,
    ) -> Result<Option<Self>, Incomplete> {
        let clusters = archive.clusters().await?;
        let mut locations: Vec<Location> =
            clusters.into_iter().filter(|id| Some(*id) != not).map(|id| archive.of_cluster(id)).collect();
        if locations.is_empty() {
            locations.push(archive.clone());
        }
        let (mut whole, mut faults) = (Vec::new(), Vec::new());
        for location in &locations {
            let cluster = location.cluster();
            match Self::read(location.clone(), until_micros).await {
                Ok(None) => {}
                Ok(Some(source)) if source.bases.len() == usize::from(source.shards) => whole.push((cluster, source)),
                Ok(Some(source)) => {
                    let (url, shards) = (archive.url().to_owned(), source.shards);
                    let at = if until_micros.is_some() { " to that time" } else { "" };
                    let missing = usize::from(shards) - source.bases.len();
                    faults.push((0, cluster, Incomplete::Shards { url, at, missing, shards }));
                }
                Err(error) if error.is_damage() => {
                    let names = location.list(names::BASES).await?;
                    let bases = names.iter().filter_map(|name| Base::parse(name));
                    let newest = newest_micros(bases.map(|(base, ..)| base), until_micros);
                    faults.push((newest, cluster, error.into()));
                }
                Err(error) => return Err(error.into()),
            }
        }
        whole.sort_by_key(|(_, source)| source.newest_micros());
        faults.sort_by_key(|(newest, ..)| *newest);
        let Some((cluster, mut source)) = whole.pop() else {
            return faults.pop().map_or(Ok(None), |(.., fault)| Err(fault));
        };
        if let Some((_, _, fault)) = faults.pop_if(|(newest, ..)| *newest > source.newest_micros()) {
            return Err(fault);
        }
        let newest = Timestamp::from_micros(source.newest_micros());
        tracing::info!(%cluster, %newest, "restoring the cluster whose last base is the newest");
        for (_, cluster, fault) in faults {
            tracing::warn!(%cluster, "another cluster in the archive is passed over: {}", in_one_line(&fault));
        }
        source.read_erasures(&locations).await?;
        Ok(Some(source))
    }

    /// Reads the markers of this cluster, and of those among `clusters` that have succeeded it.
    async fn read_erasures(&mut self, clusters: &[Location]) -> Result<(), Error> {
        for location in clusters {
            let is_own = location.cluster() == self.location.cluster();
            if !is_own && Ancestors::read(location).await?.ended(&self.location).await?.is_none() {
                continue;
            }
            match self.erasures.read(location, location.list(names::ERASURES).await?).await? {
                // The log has the erasure too.
                Some(damage) if is_own && self.until_micros.is_none() => {
                    tracing::warn!("an erasure marker is passed over: {}", in_one_line(&damage));
                }
                Some(damage) => return Err(damage),
                None => {}
            }
        }
        Ok(())
    }

    fn newest_micros(&self) -> u64 {
        newest_micros(self.bases.values().flatten().map(|(base, _)| *base), self.until_micros)
    }

    async fn read(location: Location, until_micros: Option<u64>) -> Result<Option<Self>, Error> {
        let Cluster { shards, key_micros, .. } = match location.get::<Cluster>(names::CLUSTER).await {
            Ok((cluster, _)) => cluster,
            Err(error) if error.is_missing() => return Ok(None),
            Err(error) => return Err(error),
        };
        // Before the logs, which are archived first: otherwise some seem to be missing.
        let mut ends = BTreeMap::new();
        let mut knows_ends = true;
        for name in location.list(names::POSITIONS).await? {
            let positions = match location.get::<Stored>(&name).await {
                Ok((positions, _)) => positions,
                // It says only whether something is missing.
                Err(error) if error.is_damage() => {
                    tracing::warn!("the end of the archive is less certain: {}", in_one_line(&error));
                    knows_ends = false;
                    continue;
                }
                Err(error) => return Err(error),
            };
            for (shard, Position { incarnation, index, .. }) in positions {
                let end = ends.entry((ShardId(shard), incarnation)).or_insert(index);
                *end = index.max(*end);
            }
        }
        let mut parts: BTreeMap<Base, (Vec<String>, bool)> = BTreeMap::new();
        for name in location.list(names::BASES).await? {
            if let Some((base, _, is_last)) = Base::parse(&name) {
                let known = parts.entry(base).or_default();
                known.0.push(name);
                known.1 |= is_last;
            }
        }
        let mut bases: BTreeMap<ShardId, Vec<(Base, Vec<String>)>> = BTreeMap::new();
        for (base, (names, is_whole)) in parts.into_iter().rev() {
            if is_whole && until_micros.is_none_or(|until| base.time_micros <= until) && base.shard.0 < shards {
                bases.entry(base.shard).or_default().push((base, names));
            }
        }
        let logs = location.list(names::LOG).await?.iter().filter_map(|name| Log::parse(name)).collect();
        let erasures = Erasures::default();
        Ok(Some(Self { location, shards, key_micros, erasures, bases, logs, ends, knows_ends, until_micros }))
    }

    pub fn url(&self) -> &str {
        self.location.url()
    }

    pub fn shards(&self) -> u16 {
        self.shards
    }
}

/// When the newest of these bases was taken, of those from before the wanted time; 0 if there is none.
fn newest_micros(bases: impl Iterator<Item = Base>, until_micros: Option<u64>) -> u64 {
    let taken = bases.map(|base| base.taken_micros);
    taken.filter(|taken| until_micros.is_none_or(|until| *taken <= until)).max().unwrap_or(0)
}
