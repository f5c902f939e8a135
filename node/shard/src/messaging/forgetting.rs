//! Finds the deleted entities that an owner may forget, drops the messages that were meant for them, and proposes the records. It keeps
//! no progress: an entity that is left out is found again by the next pass.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_node_storage::store::{self, Span, Store};
use berth_shared::cluster_version::ClusterVersion;
use berth_shared::ids::ShardId;
use berth_shared::key::{EntityKey, is_ancestor_kind};
use berth_shared::planted::{self, Bug};

use super::dropping::drop_messages;
use crate::state::agenda::{Envelope, Floor, Rows, calls_of, entity_of, number_of};
use crate::table::Replica;

/// Heads per read of the store.
const PAGE_ENTITIES: usize = 1024;
/// A step ends once it has found this many. It may have to read all timers for them, so it should not be small.
const STEP_ENTITIES: usize = 16 * 1024;
/// Entities per record. The shard decides nothing while such a record is under way.
const RECORD_ENTITIES_MAX: usize = 256;
/// Pause after each read and each record, which leaves most of the time to requests.
const PAUSE: Duration = Duration::from_millis(10);

/// Deleted entities, each with the version and the time of its tombstone.
type Tombstones = BTreeMap<EntityKey, Floor>;

/// Forgets some entities of `kind` that were deleted before this time, those after the id `after`. Returns the id after which to
/// continue; `None` at the end, and if this node cannot go on.
pub async fn forget_some(
    replica: &Replica,
    kind: &str,
    before_micros: u64,
    after: String,
) -> Result<Option<String>, store::Error> {
    let (shard, spawner) = (&replica.shard, replica.shard.seams().spawner);
    if replica.group.term().is_none() || !replica.internal.version.allows(ClusterVersion::FORGETTING) || shard.is_full()
    {
        return Ok(None);
    }

    let listed_micros = shard.seams().clock.wall_micros();
    let (mut tombstones, mut next) = (Tombstones::new(), Some(after));
    while tombstones.len() < STEP_ENTITIES
        && let Some(after) = next.take()
    {
        let (store, id, span) = (shard.store.clone(), shard.id, Span { kind: kind.to_owned(), prefix: String::new() });
        let (found, more_after) = shard.blocking(move || list(&store, id, &span, after, before_micros)).await?;
        tombstones.extend(found);
        next = more_after;
        spawner.sleep(PAUSE).await;
    }

    // An entity stays until its calls have ended, because their rows say that their results must be dropped.
    tombstones.retain(|key, _| {
        let machine = shard.machine();
        machine.agenda.calls.under(&calls_of(key)).count() == 0 && !machine.agenda.has_parked_result(key)
    });
    if !drop_messages_to(replica, &tombstones, listed_micros).await {
        return Ok(None);
    }

    let tombstones = Vec::from_iter(tombstones);
    for some in tombstones.chunks(RECORD_ENTITIES_MAX) {
        if !replica.internal.forget(some.to_vec()).await {
            return Ok(None);
        }
        spawner.sleep(PAUSE).await;
    }
    Ok(next)
}

/// The old tombstones in one page of ids, and the id after which the next page begins. Blocks.
fn list(
    store: &Store,
    shard: ShardId,
    span: &Span,
    after: String,
    before_micros: u64,
) -> Result<(Tombstones, Option<String>), store::Error> {
    let page = store.list_all(span, &[(shard, after)], PAGE_ENTITIES)?.pop().unwrap_or_default();
    let keys: Vec<_> = page.entities.iter().filter_map(|(id, _)| EntityKey::new(&span.kind, id).ok()).collect();
    let heads = store.entity_heads(shard, &keys)?;

    // The kind may have had children under an earlier release.
    let mut child_kinds = store.shard_view(shard)?.kinds()?;
    child_kinds.retain(|kind| is_ancestor_kind(&span.kind, kind));

    let mut found = Tombstones::new();
    'entities: for (key, head) in keys.into_iter().zip(heads) {
        let Some(head) = head.filter(|head| head.deleted || planted::is(Bug::ForgetLiveEntity)) else { continue };
        if head.last_event_time_micros >= before_micros {
            continue;
        }
        for kind in &child_kinds {
            let below = Span { kind: kind.clone(), prefix: format!("{}/", key.id()) };
            if store.list_all(&below, &[(shard, String::new())], 1)?.iter().any(|page| !page.entities.is_empty()) {
                continue 'entities;
            }
        }
        found.insert(key, Floor { version: head.version, time_micros: head.last_event_time_micros });
    }
    Ok((found, page.more_after))
}

/// Drops the stored messages that were meant for these entities, so that none reaches the next entity with that id.
/// Those are the ones from before the deletion, and later ones that need an existing receiver. Returns false if one may be left.
///
/// An entity may have returned since `listed_micros`, so messages from after that time stay.
async fn drop_messages_to(replica: &Replica, tombstones: &Tombstones, listed_micros: u64) -> bool {
    let Replica { shard, internal, .. } = replica;
    let is_dropped = |key: &[u8], row: &[u8]| {
        let tombstone = entity_of(key).and_then(|receiver| tombstones.get(&receiver));
        let Some((tombstone, number)) = tombstone.zip(number_of(key)) else { return false };
        let needs_receiver = || Envelope::read(row).is_some_and(|envelope| envelope.if_exists);
        number.time_micros() <= tombstone.time_micros || (number.time_micros() <= listed_micros && needs_receiver())
    };

    // In this order, because a due message may be parked meanwhile.
    let has_postponed = tombstones.keys().any(|key| shard.machine().agenda.may_have_postponed(key));
    if has_postponed && !drop_messages(shard, internal, Rows::due(), &is_dropped).await.is_complete {
        return false;
    }
    let has_backlog = tombstones.keys().any(|key| shard.machine().agenda.backlogs.of(key.as_str()).next().is_some());
    if has_backlog && !drop_messages(shard, internal, Rows::backlogged(), &is_dropped).await.is_complete {
        return false;
    }
    let has_parked = !tombstones.is_empty() && shard.machine().agenda.parked() > 0;
    !has_parked || drop_messages(shard, internal, Rows::parked(&[]), &is_dropped).await.is_complete
}
