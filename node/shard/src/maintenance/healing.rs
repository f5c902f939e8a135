//! Compares unverified states with their events, and corrects those that differ. It writes nothing to the log.
//!
//! A snapshot from before cluster version 21 does not say which code has folded it. Nearly all are right, so they go on
//! serving while their histories are folded here, without a lock. The entity may change meanwhile. A right state stays
//! right, and only needs a new snapshot. The replacement for a wrong one catches up with the later events first. Decisions
//! are paused for that last step, because those in flight carry states that would bring the mistake back.

use std::time::Duration;

use serde_json::Value;

use berth_node_entity::erased::State;
use berth_node_storage::store;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;

use super::digests::hash_value;
use crate::Shard;
use crate::executor::pause::Pause;
use crate::state::announced::Announced;
use crate::state::entities::Resident;
use crate::state::history::PAGE_BYTES_MAX;
use crate::state::machine::SNAPSHOT_EVENTS;
use crate::state::summary::fold_stored;

/// Limit on the wait for decisions in flight, which never end without a quorum.
const SETTLING_MAX: Duration = Duration::from_secs(10);
/// Limit on the attempts to catch up with one busy entity in one pass.
const ATTEMPTS_MAX: usize = 8;

/// The state that an entity's events up to a version add up to.
struct Refolded {
    state: State,
    version: Version,
}

/// Verifies entities that were loaded in `generation`. Returns false if some must be tried again.
pub(super) async fn verify(
    shard: &Shard,
    entities: Vec<(EntityKey, Resident)>,
    generation: u32,
    pause: Option<&Pause>,
) -> Result<bool, store::Error> {
    let (mut differing, mut is_complete) = (Vec::new(), true);
    for (key, resident) in entities.into_iter().filter(|(_, resident)| resident.is_unverified) {
        let version = resident.version;
        let Some(state) = shard.fold_anew(&key, version).await? else {
            is_complete &= adopt(shard, &key, version, generation).await?;
            continue;
        };

        let (kind, states) = (shard.registry().get(key.kind()).cloned(), [resident.state, Some(state.clone())]);
        let parse = move |state: Option<State>| serde_json::from_slice(&kind.as_ref()?.state_json(&state?).ok()?).ok();
        let [served, right]: [Option<Value>; 2] = shard.blocking(move || states.map(parse)).await;
        if served == right {
            is_complete &= store_verified(shard, &key, None, generation).await?;
        } else {
            // Another order of items is replaced too. It is not counted, because it may be that of a `HashSet`.
            let is_wrong = served.as_ref().map(hash_value) != right.as_ref().map(hash_value);
            differing.push((key, Refolded { state, version }, is_wrong));
        }
    }

    let _paused = match pause.filter(|_| !differing.is_empty()) {
        None => None,
        Some(pause) => match shard.seams.spawner.timeout(SETTLING_MAX, pause.begin()).await.flatten() {
            None => return Ok(false),
            paused => paused,
        },
    };
    for (key, refolded, is_wrong) in differing {
        let is_stored = store_verified(shard, &key, Some(refolded), generation).await?;
        if is_stored && is_wrong {
            tracing::warn!(entity = key.as_str(), "a state differed from its events, and is corrected");
            shard.state.refolds.lock().entry(key.kind().to_owned()).or_default().healed += 1;
        }
        is_complete &= is_stored;
    }
    Ok(is_complete)
}

/// Keeps the state of an entity whose fold up to `version` has failed, unless that was because its events were removed.
async fn adopt(shard: &Shard, key: &EntityKey, version: Version, generation: u32) -> Result<bool, store::Error> {
    let first = shard.events_within(key, 0, 1, 0).await?.and_then(|page| Some(page.events.first()?.version));
    let is_adopted =
        first.is_some_and(|first| first <= version) && store_verified(shard, key, None, generation).await?;
    if is_adopted {
        shard.note_adopted(key);
    }
    Ok(is_adopted)
}

/// Stores a snapshot that names the kind's shape: of the present state, or of its replacement. Returns false if it cannot.
async fn store_verified(
    shard: &Shard,
    key: &EntityKey,
    mut replacement: Option<Refolded>,
    generation: u32,
) -> Result<bool, store::Error> {
    for _ in 0..ATTEMPTS_MAX {
        shard.store.room().await?;
        let announced = Announced::new(shard, vec![key.clone()]);
        let loaded = match shard.resident(key) {
            None => shard.load(vec![key.clone()]).await?.remove(key),
            resident => resident,
        };
        let Some(loaded) = loaded else { return Ok(false) };
        if let Some(Refolded { state, version }) = replacement {
            let Some(state) = shard.fold_between(key, state, version, loaded.version).await? else {
                return Ok(false);
            };
            replacement = Some(Refolded { state, version: loaded.version });
        }

        // A split holds this lock while it divides the store.
        let _turn = shard.state.deriving.lock().await;
        let loads = announced.into_loads();
        let (mut machine, tick) = (shard.machine(), shard.state.residency.tick());
        let is_unchanged = loads.iter().all(|(key, ticket)| machine.entities.finish_load(key, *ticket, None, tick));
        if machine.head().generation != generation || machine.derived.is_closed {
            return Ok(false);
        }
        let Some(mut resident) = machine.entities.peek(key).cloned().or(is_unchanged.then_some(loaded)) else {
            continue;
        };
        if let Some(refolded) = &replacement {
            let Some(state) = with_queued_events(shard, key, refolded, resident.version) else { continue };
            (resident.state, resident.json) = (Some(state), None);
        }

        resident.is_unverified = false;
        resident.unsnapshotted.events = resident.unsnapshotted.events.max(SNAPSHOT_EVENTS);
        machine.entities.put(key.clone(), resident, tick);
        machine.shapes.verifications += 1;
        let changes = machine.take_due_snapshots(vec![key.clone()], tick);
        shard.report(&machine);
        return changes.map(|changes| shard.store.write_now(changes)).transpose().map(|_| true);
    }
    Ok(false)
}

/// The state at `until`, if the missing events are still in memory. A follower cannot pause them. Does not block.
fn with_queued_events(shard: &Shard, key: &EntityKey, refolded: &Refolded, until: Version) -> Option<State> {
    if refolded.version == until {
        return Some(refolded.state.clone());
    }

    let page = shard.store.queued_events(shard.id, key, refolded.version, SNAPSHOT_EVENTS as usize, PAGE_BYTES_MAX)?;
    page.events.last().filter(|last| last.version == until)?;
    fold_stored(&shard.registry(), key, refolded.state.clone(), &page.events)
}
