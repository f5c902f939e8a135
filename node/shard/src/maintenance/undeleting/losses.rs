//! Finds what an entity lacks when it returns: the result of a call, or a unique value. It reads that from the entity's history and
//! state, and changes nothing.

use berth_node_storage::record::is_tombstone;
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::key::EntityKey;
use berth_shared::views::undeletion_view::{Affected, Loss};

use super::event_after;
use crate::Shard;
use crate::maintenance::undeleting::descendants::last_event;
use crate::state::dropped_results;
use crate::state::summary::Undeleted;

/// The losses of an entity that the deletion of this time has taken along. Those of unique values are known only once the undeletion
/// has ended.
pub(super) async fn of(
    shard: &Shard,
    key: &EntityKey,
    since_micros: u64,
    ended_micros: Option<u64>,
) -> Result<Vec<Affected>, store::Error> {
    let Some(tombstone) = first_tombstone(shard, key, since_micros, ended_micros.unwrap_or(u64::MAX)).await? else {
        return Ok(Vec::new());
    };

    let result = dropped_results::is_marked(&tombstone).then_some(Loss::CallResult);
    let value = if ended_micros.is_some() { lost_value(shard, key, &tombstone).await? } else { None };
    let is_deleted_again = ended_micros.is_some()
        && last_event(shard, key)
            .await?
            .is_some_and(|last| last.version > tombstone.version && is_tombstone(&last.event_type));

    Ok(result
        .into_iter()
        .chain(value)
        .chain(is_deleted_again.then_some(Loss::DeletedAgain))
        .map(|loss| Affected { entity: key.as_str().to_owned(), loss })
        .collect())
}

/// The entity's first tombstone between two times. Only migrations can come before it.
async fn first_tombstone(
    shard: &Shard,
    key: &EntityKey,
    since_micros: u64,
    until_micros: u64,
) -> Result<Option<StoredEvent>, store::Error> {
    let mut after = shard.version_at(key, since_micros.saturating_sub(1)).await?.unwrap_or(0);
    loop {
        match event_after(shard, key, after).await?.filter(|event| event.time_micros <= until_micros) {
            Some(event) if !is_tombstone(&event.event_type) => after = event.version,
            found => return Ok(found),
        }
    }
}

/// `None` if the entity has a value again in each unique field that had one.
async fn lost_value(shard: &Shard, key: &EntityKey, tombstone: &StoredEvent) -> Result<Option<Loss>, store::Error> {
    let registry = shard.registry();
    let Some(fields) = registry.unique_fields(key.kind()) else { return Ok(None) };
    let summary = event_after(shard, key, tombstone.version).await?;
    let reclaimed = summary.as_ref().and_then(Undeleted::of).unwrap_or_default().reclaimed;
    if reclaimed.is_empty() {
        return Ok(None);
    }

    let resident = Box::pin(shard.load_for_client(key)).await?;
    let Some(state) = resident.filter(|resident| !resident.deleted).and_then(|resident| resident.state) else {
        return Ok(None);
    };
    let held = fields.held(key, &state).unwrap_or_default();
    if reclaimed.iter().all(|field| held.iter().any(|(name, _)| *name == field.as_str())) {
        return Ok(None);
    }

    // There is one claim for each value that it holds or wants.
    let wants_more = fields.claims(key, Some(&state)).is_ok_and(|claims| claims.len() > held.len());
    Ok(Some(if wants_more { Loss::UnansweredClaim } else { Loss::UniqueValue }))
}
