//! The clusters that a cluster was restored from. It takes over the folder of one that has written nothing since; one that has
//! lived on keeps its own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use berth_shared::ids::ClusterId;

use super::folder::Folder;
use super::{Error, Location, Source, names};

/// Content of the object `ancestors`: by the id of each, the time of its last sign of life when it was restored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Ancestors(BTreeMap<String, u64>);

/// Notes in the folder of a new cluster that it begins with `source`, if that is in the same archive.
pub async fn note_ancestors(archive: &Location, cluster: ClusterId, source: &Source) -> Result<(), Error> {
    let mut ancestors = Ancestors::read(&source.folder.location).await?;
    ancestors.0.insert(source.cluster(), source.folder.last_sign_micros());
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
    /// Empty if the object is missing or cannot be read.
    pub(super) async fn read(location: &Location) -> Result<Self, Error> {
        Ok(location.header(names::ANCESTORS).await?.unwrap_or_default())
    }

    pub(super) fn names(&self, location: &Location) -> bool {
        self.0.contains_key(&location.cluster())
    }

    /// True if the cluster of `folder` is an ancestor, and has given no sign of life since it was restored.
    pub(super) fn has_ended(&self, folder: &Folder) -> bool {
        self.0.get(&folder.location.cluster()).is_some_and(|restored| folder.last_sign_micros() <= *restored)
    }
}
