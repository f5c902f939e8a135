//! The clusters that a cluster was restored from. It takes over the folder of one that has written nothing since; one that has
//! lived on keeps its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use berth_shared::ids::ClusterId;

use super::names::{self, Base, Log};
use super::positions::Stored;
use super::{Error, Location, Source};

/// Content of the object `ancestors`: by the id of each, the time of its last sign of life when it was restored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ancestors(pub(super) BTreeMap<String, u64>);

/// The last sign of life in a cluster's folder.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastSign {
    pub(super) micros: u64,
    /// False for clusters of earlier releases, which write nothing but bases while they are idle.
    pub(super) has_heartbeat: bool,
}

/// Notes in the folder of a new cluster that it begins with `source`.
pub async fn note_ancestors(archive: &Location, cluster: ClusterId, source: &Source) -> Result<(), Error> {
    let mut ancestors = Ancestors::read(&source.location).await?;
    ancestors.0.insert(source.location.cluster(), LastSign::read(&source.location).await?.micros);
    let present = archive.clusters().await?;
    ancestors.0.retain(|id, _| id.parse().is_ok_and(|id| present.contains(&id)));
    if !ancestors.0.is_empty() {
        let own = archive.of_cluster(cluster);
        own.prepare().await.map_err(|error| Error::Url { url: own.url().to_owned(), source: error.into() })?;
        own.put(names::ANCESTORS, ancestors, Vec::new()).await?;
    }
    Ok(())
}

impl Ancestors {
    pub(super) async fn read(location: &Location) -> Result<Self, Error> {
        Ok(location.header(names::ANCESTORS).await?.unwrap_or_default())
    }

    /// The last sign of the cluster at `location`, if it is an ancestor and has given none since it was restored.
    pub(super) async fn ended(&self, location: &Location) -> Result<Option<LastSign>, Error> {
        let Some(restored_micros) = self.0.get(&location.cluster()) else { return Ok(None) };
        Ok(Some(LastSign::read(location).await?).filter(|sign| sign.micros <= *restored_micros))
    }
}

impl LastSign {
    async fn read(location: &Location) -> Result<Self, Error> {
        let mut heartbeat = 0;
        for name in location.list(names::POSITIONS).await? {
            let stored: Stored = location.header(&name).await?.unwrap_or_default();
            heartbeat = stored.values().map(|position| position.whole_micros).fold(heartbeat, u64::max);
        }
        let (bases, logs) = (location.list(names::BASES).await?, location.list(names::LOG).await?);
        let bases = bases.iter().filter_map(|name| Base::parse(name)).map(|(base, ..)| base.taken_micros);
        let logs = logs.iter().filter_map(|name| Log::parse(name)).map(|log| log.micros);
        Ok(Self { micros: bases.chain(logs).fold(heartbeat, u64::max), has_heartbeat: heartbeat > 0 })
    }
}
