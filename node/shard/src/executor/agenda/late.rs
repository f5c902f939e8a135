//! Drops a message that was sent before its receiver was removed, so that it neither revives that entity nor reaches the next one
//! with its id (rule M6).
//!
//! A message that arrives has the time of its sender's shard. If the nodes' clocks are known to differ, it counts as that much later, so
//! that none is lost which has followed the removal. One that is stored has passed this check, so only its time of arrival counts, which
//! needs no second clock. Nearly all messages are newer than the shard's [recent removals](RemovalTimes), and cost no read.

use std::collections::BTreeMap;
use std::time::Duration;

use hashbrown::HashMap;

use berth_node_storage::store;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;

use crate::Shard;
use crate::executor::basis::Basis;
use crate::executor::internal_command::InternalCommand;
use crate::executor::loading::Loaded;
use crate::executor::removal_times::RemovalTimes;
use crate::executor::undecided::Undecided;
use crate::metrics::Batches;
use crate::state::agenda::Envelope;
use crate::state::last_removal::LastRemoval;

/// A tombstone that is further ahead of the wall clock is not compared with the time of another shard.
const AHEAD_MICROS_MAX: u64 = 1_000_000;
/// A round waits only briefly for the search of more events than this, and a later one continues it.
const QUICK_EVENTS_MAX: u64 = 4096;
const WAIT_MAX: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(in crate::executor) enum Search {
    Found(LastRemoval),
    Unfinished,
}

/// The receiver and its ancestors, as far as they may have been removed since the message's time, which each comes with.
pub(in crate::executor) fn suspects(internal: &InternalCommand, times: &RemovalTimes) -> Vec<(EntityKey, u64)> {
    let lapsing = internal.envelope().filter(|it| it.lapses && !matches!(internal, InternalCommand::Discard { .. }));
    let Some(envelope) = lapsing else { return Vec::new() };

    let micros = envelope.stored_micros(internal.number());
    if !times.has_any_after(micros) {
        return Vec::new();
    }
    let lineage = envelope.receiver().into_iter().flat_map(|receiver| receiver.lineage());
    lineage.filter(|key| times.may_have_after(key, micros)).map(|key| (key, micros)).collect()
}

/// Reads the last removals of these suspects.
pub(in crate::executor) async fn load(
    shard: &Shard,
    suspects: Vec<(EntityKey, u64)>,
) -> Result<HashMap<EntityKey, Search>, store::Error> {
    let mut earliest = BTreeMap::new();
    for (key, micros) in suspects.into_iter().filter(|(key, _)| !shard.has_lost(key) && !is_replicated(shard, key)) {
        let known = earliest.entry(key).or_insert(micros);
        *known = micros.min(*known);
    }

    let mut searches = HashMap::new();
    let mut waits_until = None;
    for (key, micros) in earliest {
        let Some(stretch) = shard.changed_after(&key, micros).await? else { continue };
        let search = shard.last_removal(&key, stretch.after);
        let found = if stretch.events <= QUICK_EVENTS_MAX {
            Some(search.await)
        } else {
            let now = shard.seams.clock.now();
            shard.seams.spawner.timeout(waits_until.get_or_insert(now + WAIT_MAX).since(now), search).await
        };

        let search = found.transpose()?.map_or(Some(Search::Unfinished), |found| found.map(Search::Found));
        searches.extend(search.map(|search| (key, search)));
    }
    Ok(searches)
}

/// Drops a late message, and holds up one of which that is not known yet.
pub(in crate::executor) fn check_late(
    basis: &Basis,
    internal: &InternalCommand,
    loaded: &Loaded,
) -> Result<(), Undecided> {
    let Some(envelope) = internal.envelope() else { return Ok(()) };
    let is_postponing = matches!(internal, InternalCommand::Postpone { .. });

    for (key, micros) in suspects(internal, &basis.speculation.removal_times) {
        let in_flight = match basis.shard.retires_ids(key.kind()) {
            true => basis.speculation.erased_version(&key),
            false => basis.speculation.deleted_version(&key),
        };
        if in_flight.is_some() && !is_replicated(&basis.shard, &key) {
            return Err(Undecided::Unsettled);
        }

        let removal = match loaded.removals.get(&key) {
            Some(Search::Found(removal)) if precedes(basis, (envelope, micros), &key, removal) => removal,
            Some(Search::Unfinished) => {
                return Err(Undecided::Refused(Code::InProgress, "its receiver's history is being read"));
            }
            _ => continue,
        };
        if basis.shard.machine().agenda.is_undeleting(&key, removal.version) {
            return if is_postponing { Ok(()) } else { Err(Undecided::Delayed("its receiver is being undeleted")) };
        }
        // Its own condition refuses it, with another code.
        let is_refused = envelope.if_exists && !is_postponing && lacks_receiver(basis, envelope, loaded);
        if !is_refused {
            return Err(Undecided::Discarded);
        }
    }
    Ok(())
}

/// Reports a discarded message if it is late, and its sender neither expects that nor learns of it.
pub(in crate::executor) fn report_late(basis: &Basis, batches: &Batches, internal: &InternalCommand, loaded: &Loaded) {
    let Some(envelope) = internal.envelope().filter(|it| it.answer.is_none() && !it.if_exists) else { return };
    if matches!(check_late(basis, internal, loaded), Err(Undecided::Discarded)) {
        batches.unheard_rejections.increment();
        tracing::warn!(
            id = envelope.id(),
            to = envelope.to,
            "a message is dropped, because its receiver was removed after it was sent; send it with ifExists if that is expected, \
             or with ifExists: false or even_if_deleted() if it is to create the entity anew"
        );
    }
}

/// True if the message, which has this time, was meant for the entity that `removal` has ended.
fn precedes(basis: &Basis, (envelope, micros): (&Envelope, u64), removed: &EntityKey, removal: &LastRemoval) -> bool {
    let is_comparable =
        envelope.arrived_micros.is_some() || removal.time_micros <= basis.seams.clock.wall_micros() + AHEAD_MICROS_MAX;
    // An entity can outlive its expiry for long, if that is held back or a deployment has moved it into the past.
    let ended_micros = if envelope.at_micros.is_some() { removal.time_micros } else { removal.ended_micros };
    let has_own_clock =
        envelope.arrived_micros.is_some() || envelope.sender().is_some_and(|it| basis.shard.part().holds(&it));
    let latest_micros = if has_own_clock { micros } else { micros + basis.skew_micros };
    is_comparable && latest_micros < ended_micros && !envelope.follows_removal(&removal.cause, removed)
}

fn lacks_receiver(basis: &Basis, envelope: &Envelope, loaded: &Loaded) -> bool {
    envelope.receiver().is_some_and(|key| match basis.speculation.view(&key) {
        Some(view) => view.deleted,
        None => loaded.resident(&basis.shard, &key).is_some_and(|it| it.deleted || it.version == 0),
    })
}

/// Such an entity has generations in place of tombstones that end it.
fn is_replicated(shard: &Shard, key: &EntityKey) -> bool {
    shard.registry().get(key.kind()).is_some_and(|kind| kind.is_replicated())
}
