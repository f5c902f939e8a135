//! Asks an entity's owner who may read it now. A watch tells the same, but only some time after the change.

use std::sync::Arc;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;

use super::reader::Reader;
use super::{Snapshot, Watches};
use crate::nodes::Nodes;

#[derive(Debug)]
pub(crate) struct AccessCheck<N>(Arc<Reader<N>>);

impl<N: Nodes> Watches<N> {
    pub(crate) fn access_check(&self) -> AccessCheck<N> {
        AccessCheck(self.reader.clone())
    }
}

impl<N: Nodes> AccessCheck<N> {
    /// Returns whether each end user may read the entity, after all changes that were acknowledged before this call.
    /// `None` if the owner has not answered.
    pub(crate) async fn may_read(&self, key: &EntityKey, users: &[Principal]) -> Option<Vec<bool>> {
        let mut names: Vec<&str> = users.iter().map(|user| &*user.name).collect();
        names.sort_unstable();
        names.dedup();

        let (snapshot, audience, _) = self.0.shown(key, &names, &[]).await?;
        let exists = matches!(snapshot, Snapshot::State(..));
        Some(users.iter().map(|user| exists && audience.judge(user, key).is_some()).collect())
    }
}
