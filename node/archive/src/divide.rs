//! Divides restored shards among another number of them.

mod agenda_rows;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use berth_node_shard::messaging::agenda;
use berth_node_shard::reads::breaks::{self, Break};
use berth_node_shard::state::extensions::Extensions;
use berth_node_shard::state::segments::{self, Segments};
use berth_node_shard::state::window::{CLIENT_KEY_MICROS, GATEWAY_KEY_MICROS};
use berth_node_storage::record::{AgendaChange, RowSort, Status};
use berth_node_storage::store::keys::{KeyName, KeyRow};
use berth_node_storage::store::{
    Changes, EntityChange, Lane, OutcomeRow, Parts, RowBounds, RowChange, SnapshotItem, Store,
};
use berth_shared::ids::{LogId, ShardId, Version};
use berth_shared::part;
use berth_shared::progress::{Meter, Unit, Work};

use super::restore::{Failed, Restored, Target};

/// The new shard of each recent event of one restored shard, by its time and version.
type Places = HashMap<(u64, Version), ShardId>;

/// A shard that is being filled.
#[derive(Default)]
struct Filling {
    entities: Vec<EntityChange>,
    outcomes: Vec<OutcomeRow>,
    agenda: Vec<AgendaChange>,
    /// By the keys of their rows.
    breaks: BTreeMap<Bytes, Break>,
    segments: Segments,
    key_rows: Vec<RowChange>,
    time_micros: u64,
    index: u64,
}

/// The inputs of one division.
struct Division<'a> {
    from: &'a Store,
    count: u16,
    target: &'a Target,
    meter: &'a Meter,
    /// Each lifetime that keys of clients have had.
    key_micros: &'a BTreeSet<u64>,
    /// The latest time of all restored shards, at which the new ones begin.
    time_micros: u64,
}

/// Fills the shards `ours`, of `count` in all, with what belongs to them of `shards` in `from`. The new shards have not split.
pub async fn divide(
    from: &Store,
    shards: &[Restored],
    count: u16,
    ours: &[ShardId],
    target: &Target,
    meter: &Meter,
) -> Result<Vec<Restored>, Failed> {
    let mut filling: BTreeMap<ShardId, Filling> = ours.iter().map(|shard| (*shard, Filling::default())).collect();
    let mut key_micros: BTreeSet<u64> = shards.iter().flat_map(|restored| &restored.key_micros).copied().collect();
    if key_micros.is_empty() {
        key_micros.insert(CLIENT_KEY_MICROS);
    }
    let time_micros = shards.iter().map(|restored| restored.time_micros).max().unwrap_or(0);
    let division = Division { from, count, target, meter, key_micros: &key_micros, time_micros };
    meter.set(Work::RestoreDivision.count(Unit::Bytes, 0, None));
    for (place, restored) in shards.iter().enumerate() {
        division.distribute(restored, (shards.len() - place) as u64, &mut filling).await?;
    }
    let received = agenda_rows::received(from, shards)?;
    for restored in shards {
        for (entity, change) in agenda_rows::of_entities(from, restored, &received, count)? {
            if let Some(filling) = filling.get_mut(&entity) {
                filling.agenda.push(change);
            }
        }
        for ended in breaks::all(from, restored.shard)?.iter().chain(&restored.ended) {
            let is_concerned = |shard| part::Part::new(count, count, shard).is_some_and(|to| ended.concerns_part(to));
            for (_, filling) in filling.iter_mut().filter(|(shard, _)| is_concerned(**shard)) {
                // Both halves of a split have its earlier breaks, and a restore before 0.6.0 may have moved one copy.
                let known = filling.breaks.entry(ended.row().key).or_insert_with(|| ended.clone());
                known.time_micros = known.time_micros.min(ended.time_micros);
            }
        }
    }
    let merged = agenda_rows::merged(from, shards)?;
    let mut divided = Vec::with_capacity(filling.len());
    for (shard, mut filling) in filling {
        let part = part::Part::new(count, count, shard).ok_or(Failed::NoSuchShard(shard))?;
        filling.agenda.extend(filling.breaks.values().map(Break::row).chain(merged.iter().cloned()));
        let mut outcomes = in_order_of_expiry(std::mem::take(&mut filling.outcomes));
        outcomes.iter_mut().zip(1..).for_each(|(outcome, row)| outcome.row = row);
        // Later rows are numbered after the log's entries, and must follow these.
        filling.index += 1 + (outcomes.len() as u64 >> 16);
        // Its keys may have come from any of them.
        filling.time_micros = time_micros;
        let last = write(shard, &mut filling, outcomes, target).await?;
        let erased_later = shards.iter().flat_map(|restored| &restored.erased_later);
        divided.push(Restored {
            shard,
            part,
            last,
            time_micros,
            content_hash: 0,
            key_micros: key_micros.clone(),
            lost: None,
            ended: Vec::new(),
            erased_later: erased_later.filter(|key| part.holds(key)).cloned().collect(),
        });
    }
    Ok(divided)
}

impl Division<'_> {
    /// Distributes the entities, sequence numbers and idempotency keys of one restored shard. Each key keeps the rest of its lifetime.
    /// `shards_left` includes this one.
    async fn distribute(
        &self,
        restored: &Restored,
        shards_left: u64,
        filling: &mut BTreeMap<ShardId, Filling>,
    ) -> Result<(), Failed> {
        let &Self { from, count, target, meter, key_micros, time_micros } = self;
        let before = meter.get().map_or(0, |count| count.done);
        let extensions = extensions_of(from, restored.shard)?;
        let key_time_micros = segments::gaps(&|scan| from.rows(restored.shard, scan))?.key_time(restored.time_micros);
        let mut parts = Parts::new(restored.shard);
        let mut snapshot = from.snapshot(restored.shard).await?;
        // The outcomes of earlier events have expired.
        let longest_micros = key_micros.iter().copied().fold(GATEWAY_KEY_MICROS, u64::max);
        let since_micros = restored.time_micros.saturating_sub(longest_micros).saturating_sub(extensions.of(0).0);
        let (mut places, needs_places) = (Places::new(), has_outcomes_in_memory(from, restored.shard)?);
        while let Some(chunk) = snapshot.next_chunk().await? {
            let (done, total) = snapshot.progress();
            meter.set(Work::RestoreDivision.count(
                Unit::Bytes,
                before + done,
                total.map(|total| before + total * shards_left),
            ));
            for part in parts.take(&chunk).map_err(berth_node_storage::store::Error::from)? {
                match part {
                    SnapshotItem::Entity(change) => {
                        let shard = change.key.shard(count);
                        let recent =
                            change.events.iter().filter(|event| needs_places && event.time_micros >= since_micros);
                        places.extend(recent.map(|event| ((event.time_micros, event.version), shard)));
                        if let Some(filling) = filling.get_mut(&shard) {
                            filling.entities.push(change);
                        }
                    }
                    SnapshotItem::Agenda(change) => distribute_streamed(change, count, filling),
                    SnapshotItem::Outcome(mut outcome) => {
                        let found = shards_of(&outcome, &places, key_micros);
                        let extension = extensions.of(outcome.row).0.saturating_add(time_micros - restored.time_micros);
                        outcome.expires_micros = outcome.expires_micros.saturating_add(extension);
                        let of = |shard: &ShardId| found.is_empty() || found.contains(shard);
                        filling.iter_mut().filter(|(shard, _)| of(shard)).for_each(|(_, filling)| {
                            filling.outcomes.push(outcome.clone());
                        });
                    }
                    SnapshotItem::Key(KeyName { segment, entity, scope }, row) => {
                        let left_micros = row.expires_micros.saturating_sub(key_time_micros);
                        if let Some(filling) = filling.get_mut(&entity.shard(count)).filter(|_| left_micros > 0) {
                            let row = KeyRow { expires_micros: time_micros.saturating_add(left_micros), ..row };
                            filling.segments.insert(
                                segment.lane,
                                (&entity, &scope),
                                row,
                                time_micros,
                                &mut filling.key_rows,
                            );
                        }
                    }
                }
            }
            for (shard, filling) in &mut *filling {
                if !filling.entities.is_empty() || !filling.key_rows.is_empty() || !filling.agenda.is_empty() {
                    filling.segments.finish(time_micros, &mut filling.key_rows);
                    // The filters are on their way to the store, and nothing is looked up here.
                    while filling.segments.halve_sparsest() > 0 {}
                    filling.time_micros = filling.time_micros.max(restored.time_micros);
                    write(*shard, filling, Vec::new(), target).await?;
                }
            }
        }
        Ok(())
    }
}

/// Passes on a row that is not collected in memory. The rest of the agenda is divided afterwards.
fn distribute_streamed(change: AgendaChange, count: u16, filling: &mut BTreeMap<ShardId, Filling>) {
    let entity = agenda::entity_of(&change.key).filter(|_| agenda_rows::is_streamed(&change.key));
    if let Some(filling) = entity.and_then(|entity| filling.get_mut(&entity.shard(count))) {
        filling.agenda.push(change);
    }
}

/// Sorts outcomes as a lane needs them. Of one that both halves of a split have inherited, the copy stays that lives longer.
fn in_order_of_expiry(mut outcomes: Vec<OutcomeRow>) -> Vec<OutcomeRow> {
    outcomes.sort_by_key(|outcome| outcome.expires_micros);
    outcomes.reverse();
    let mut scopes = HashSet::new();
    outcomes.retain(|outcome| scopes.insert(outcome.scope));
    outcomes.reverse();
    outcomes
}

/// True if the shard has outcomes that do not name their entity.
fn has_outcomes_in_memory(from: &Store, shard: ShardId) -> Result<bool, Failed> {
    let mut has_some = false;
    from.outcomes(shard, &mut |_| has_some = true)?;
    Ok(has_some)
}

fn extensions_of(from: &Store, shard: ShardId) -> Result<Extensions, Failed> {
    let rows = from.agenda(shard, RowSort::Extensions.prefix(), &[], 1)?;
    let stored = rows.first().filter(|(key, _)| RowSort::of(key) == RowSort::Extensions);
    Ok(stored.map_or_default(|(_, row)| Extensions::read(row)))
}

/// The shards where an outcome may belong; none if it cannot be told.
///
/// An outcome from before cluster version 9 does not name its entity. But it expires one lifetime after its last event, whose time and version no other event
/// of its shard has. One without an event goes to every shard, where it answers nobody else: its key contains the entity's.
fn shards_of(outcome: &OutcomeRow, places: &Places, key_micros: &BTreeSet<u64>) -> Vec<ShardId> {
    let place =
        |lifetime: &u64| places.get(&(outcome.expires_micros.checked_sub(*lifetime)?, outcome.version)).copied();
    match outcome.lane {
        _ if outcome.outcome.status != Status::Accepted => Vec::new(),
        Lane::Gateway => place(&GATEWAY_KEY_MICROS).into_iter().collect(),
        Lane::Client => key_micros.iter().filter_map(place).collect(),
    }
}

async fn write(
    shard: ShardId,
    filling: &mut Filling,
    outcomes: Vec<OutcomeRow>,
    target: &Target,
) -> Result<LogId, Failed> {
    filling.index += 1;
    let applied = LogId { term: 1, index: filling.index };
    let mut head = target.store.shard_head(shard).unwrap_or_default();
    head.applied = Some(applied);
    head.shard_time_micros = filling.time_micros;
    let entities = std::mem::take(&mut filling.entities);
    let (agenda, rows) = (std::mem::take(&mut filling.agenda), std::mem::take(&mut filling.key_rows));
    target.store.check_room_for_copy(0).await?;
    target
        .store
        .write(Changes { shard, head, entities, outcomes, expired: RowBounds::default(), agenda, rows })
        .await?;
    Ok(applied)
}
