//! Limits the concurrent runs of live queries, and lets tenants take turns.

use std::sync::Arc;

use berth_shared::auth::Principal;
use berth_shared::protocol::query::{PARENT, TENANT};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::operations::lanes::Lanes;
use crate::operations::query::{Condition, Operator};

/// Limit on concurrent runs. It is separate from that of other queries, so that live ones cannot crowd them out. Excess runs
/// queue, one per query.
const RUNS_MAX: usize = 32;
/// Limit on those of one tenant, so that its slow runs leave room for others.
const TENANT_RUNS_MAX: usize = 24;

#[derive(Debug)]
pub(super) struct Turns {
    all: Arc<Semaphore>,
    of_tenant: Lanes<Arc<str>>,
    /// Only one run of each tenant waits for `all`, whose queue therefore goes round the tenants.
    waiting: Lanes<Arc<str>>,
}

/// The right to run, until it is dropped.
pub(super) type Turn = [Option<OwnedSemaphorePermit>; 2];

impl Turns {
    pub(super) fn new() -> Self {
        Self { all: Arc::new(Semaphore::new(RUNS_MAX)), of_tenant: Lanes::new(TENANT_RUNS_MAX), waiting: Lanes::new(1) }
    }

    pub(super) async fn take(&self, tenant: Arc<str>) -> Turn {
        let of_tenant = self.of_tenant.enter(tenant.clone()).await;
        let _first = self.waiting.enter(tenant).await;
        [of_tenant, self.all.clone().acquire_owned().await.ok()]
    }
}

/// The tenant that the conditions name, or else the caller.
pub(super) fn tenant_of(conditions: &[Condition], caller: &Principal) -> Arc<str> {
    let fixes_id = |it: &&Condition| it.operator == Operator::Eq && (it.field == TENANT || it.field == PARENT);
    let Some(Condition { value, .. }) = conditions.iter().find(fixes_id) else { return caller.name.clone() };
    let id = serde_json::from_str::<String>(value).unwrap_or_else(|_| value.clone());
    // The slash tells a tenant from a caller.
    format!("/{}", id.split('/').next().unwrap_or_default()).into()
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_small_tenant_waits_for_one_run_of_each_other() {
        let turns = Turns::new();
        let mut running = Vec::new();
        let mut waiting = Vec::new();
        for tenant in ["a", "b"].into_iter().flat_map(|tenant| [tenant; 30]) {
            let mut take = Box::pin(tokio::task::unconstrained(turns.take(tenant.into())));
            match (&mut take).now_or_never() {
                Some(turn) => running.push((tenant, turn)),
                None => waiting.push(take),
            }
        }
        assert_eq!((running.len(), running.iter().filter(|(tenant, _)| *tenant == "a").count()), (32, 24));
        let mut small = Box::pin(tokio::task::unconstrained(turns.take("c".into())));
        assert!((&mut small).now_or_never().is_none());
        running.truncate(30);
        assert!(small.now_or_never().is_some());
    }
}
