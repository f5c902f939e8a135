//! Knows which kinds have access rules, so that the roles which every caller has do not bypass them. It asks no node: the gateway
//! tells it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::{Principal, Refusal};
use crate::seam::Spawner;

/// Time for which a request waits for the first names.
const WAIT_MAX: Duration = Duration::from_secs(3);

/// The names of the kinds with access rules, or `None` while they are unknown. Clones share them.
#[derive(Clone, Debug)]
pub struct KindsWithRules(watch::Sender<Option<Arc<BTreeSet<String>>>>);

impl Default for KindsWithRules {
    /// No kind has rules, as on an admin port.
    fn default() -> Self {
        Self(watch::Sender::new(Some(Arc::default())))
    }
}

impl KindsWithRules {
    /// Holds back the callers that depend on the names, until [`Self::set`] is called.
    pub fn forget(&self) {
        self.0.send_replace(None);
    }

    pub fn set(&self, names: BTreeSet<String>) {
        self.0.send_replace(Some(Arc::new(names)));
    }

    /// Subjects the caller's common roles to the rules.
    pub(super) async fn restrict(&self, principal: Principal, spawner: Spawner) -> Result<Principal, Refusal> {
        let mut receiver = self.0.subscribe();
        let known = async { receiver.wait_for(Option::is_some).await.ok()?.clone() };
        let names = spawner.timeout(WAIT_MAX, known).await.flatten().ok_or(Refusal::NoRules)?;
        if names.is_empty() {
            return Ok(principal);
        }
        Ok(Principal { grants: Arc::new(principal.grants.under_rules(names)), ..principal })
    }
}
