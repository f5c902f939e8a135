//! Reads the plan from the local replica of the system shard.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::seam::Seams;
use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::{Error, plan_key};
use crate::plan::Plan;
use crate::plans::Plans;
use berth_node_shard::reads::waiting::Awaited;
use berth_node_shard::{SYSTEM_SHARD, Shard};
use berth_node_storage::record::SUMMARY;
use berth_node_storage::store::Store;

/// Pause after the plan could not be read.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Passes every plan that the local replica applies to `plans`, until `shutdown`. That is cancelled with the node, or earlier
/// if the replica is removed.
pub fn follow(shard: Arc<Shard>, plans: Plans, seams: &Seams, shutdown: CancellationToken) {
    let task = run(shard, plans, seams.clone());
    seams.spawner.spawn(shutdown.run_until_cancelled_owned(task));
}

async fn run(shard: Arc<Shard>, plans: Plans, seams: Seams) {
    // Registered before the first read, so that no plan is missed. There is none for a replica that is about to go.
    let waiter = plan_key().ok().and_then(|key| shard.waiting().begin(Awaited::Entity(key)));
    let Some(mut waiter) = waiter else { return };
    loop {
        match applied_plan(&shard).await {
            Ok(plan) => {
                plan.map(|plan| plans.offer(plan));
                waiter.woken().await;
            }
            Err(error) => {
                tracing::error!("{error}");
                seams.spawner.sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Returns the plan that this replica has applied, if any. It is the plan in force if this node leads, in a term whose blank
/// entry the replica has applied.
pub async fn applied_plan(shard: &Shard) -> Result<Option<Plan>, Error> {
    applied_state(shard, plan_key()?).await?.map(|json| read(&json)).transpose()
}

/// Returns the state of an entity as JSON; `None` if it has no events.
pub(super) async fn applied_state(shard: &Shard, key: EntityKey) -> Result<Option<Bytes>, Error> {
    let resident = match shard.resident(&key) {
        Some(resident) => Some(resident),
        None => shard.load(vec![key.clone()]).await?.remove(&key),
    };
    let Some(resident) = resident.filter(|resident| resident.version > 0) else { return Ok(None) };
    let unreadable = |why: &str| Error::Unreadable(why.to_owned());
    let state = resident.state.ok_or_else(|| unreadable("this program cannot fold its events"))?;
    let kind = shard.registry().get(key.kind()).cloned().ok_or_else(|| unreadable("the shard has other kinds"))?;
    kind.state_json(&state).map(Some).map_err(|error| Error::Unreadable(error.to_string()))
}

/// Returns the cluster's first plan from this replica's history, or `None` if the replica does not have it yet. The replicas in
/// it are the founding voters of all groups.
pub async fn first_plan(shard: &Shard) -> Result<Option<Plan>, Error> {
    let key = plan_key()?;
    let Some(page) = shard.events(&key, 0, 1).await? else { return Ok(None) };
    if page.events.first().is_some_and(|first| first.event_type == SUMMARY) {
        return Err(Error::FirstPlanRemoved);
    }
    let json = shard.state_at(&key, 1).await?;
    let json = json.ok_or_else(|| Error::Unreadable("this program cannot fold its first event".to_owned()))?;
    read(&json).map(Some)
}

/// Returns the cluster's founding number of shards if `store` has a plan. No replica needs to be open. Blocks.
pub fn stored_shards(store: &Store) -> Result<Option<u16>, Error> {
    /// The data of any event of the plan's entity but a summary, whose data is the plan itself.
    #[derive(serde::Deserialize)]
    struct Data {
        plan: Plan,
    }
    let page = store.events(SYSTEM_SHARD, &plan_key()?, 0, 1, usize::MAX)?;
    let Some(stored) = page.and_then(|page| page.events.into_iter().next()) else { return Ok(None) };
    if stored.event_type == SUMMARY {
        return read(&stored.data).map(|plan| Some(plan.founded()));
    }
    let data: Data = serde_json::from_slice(&stored.data).map_err(|error| Error::Unreadable(error.to_string()))?;
    Ok(Some(data.plan.founded()))
}

fn read(json: &[u8]) -> Result<Plan, Error> {
    let plan: Plan = serde_json::from_slice(json).map_err(|error| Error::Unreadable(error.to_string()))?;
    let unsound = || Error::Unreadable("it names members that it does not have".to_owned());
    plan.is_sound().then_some(plan).ok_or_else(unsound)
}
