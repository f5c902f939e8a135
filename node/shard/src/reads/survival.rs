//! Judges the [tags](berth_shared::protocol::tags) of clients after a restore or a recovery. A version has survived if its event
//! is no later than the [break](super::breaks) that ended the tag's history.
//!
//! A bare number may be from before or after a break. For an hour it counts only if it has survived, and afterwards it means the
//! present history. Each break stores its time for that, in a row of the agenda. Numbers are big-endian:
//!
//! | key | row |
//! | --- | --- |
//! | the lane of breaks, `t`, and the wall time of the break (8) | the shard's time up to which no event has changed (8) |

use std::sync::Arc;

use berth_node_storage::record::{AgendaChange, RowSort};
use berth_node_storage::store::{self, Store};
use berth_shared::ids::{ClusterId, ShardId, Version};
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::message::{Consistency, Precondition, ReadPosition};
use berth_shared::protocol::tags::{History, Survival, Tag};

use crate::Shard;
use crate::reads::breaks::{self, Break};
use crate::reads::reader::{Error, Reader};

/// Time after a break for which bare numbers are ambiguous.
const AMBIGUOUS_MICROS: u64 = 3600 * 1_000_000;
/// The time up to which the present history agrees with itself.
const ALWAYS: u64 = u64::MAX;

/// The breaks of a shard in one incarnation.
#[derive(Debug)]
pub(crate) struct Ancestry {
    incarnation: u32,
    breaks: Vec<Break>,
    /// The wall time of each break, and the shard's time up to which it has changed nothing.
    times: Vec<(u64, u64)>,
}

/// A precondition in the numbers of the present history.
#[derive(Debug)]
pub struct Resolved {
    pub precondition: Precondition,
    /// Set if a tag has the number of the entity's version, and yet does not match.
    pub misfit: Option<(Version, Survival)>,
}

/// The row for a break at `wall_micros`, which has kept all events up to the shard's time `common_micros`.
pub fn row(wall_micros: u64, common_micros: u64) -> AgendaChange {
    let key = [RowSort::BreakTime.prefix(), &wall_micros.to_be_bytes()].concat();
    AgendaChange { key: key.into(), row: Some(common_micros.to_be_bytes().to_vec().into()) }
}

pub(super) fn decode(key: &[u8], row: &[u8]) -> Option<(u64, u64)> {
    let wall = key.strip_prefix(RowSort::BreakTime.prefix())?;
    Some((u64::from_be_bytes(wall.try_into().ok()?), u64::from_be_bytes(row.try_into().ok()?)))
}

impl Ancestry {
    fn read(store: &Store, shard: ShardId, incarnation: u32) -> Result<Self, store::Error> {
        let rows = store.agenda(shard, RowSort::BreakTime.prefix(), &[], usize::MAX)?;
        let times = rows.iter().filter_map(|(key, row)| decode(key, row)).collect();
        Ok(Self { incarnation, breaks: breaks::all(store, shard)?, times })
    }

    /// The shard's time up to which `history` has the same events as the present one, for the entity with this hash.
    fn common_micros(&self, cluster: ClusterId, history: Option<History>, hash: u64, wall_micros: u64) -> u64 {
        if planted::is(Bug::EveryTagSurvives) {
            return ALWAYS;
        }
        let Some(history) = history else {
            let recent = self.times.iter().filter(|(at, _)| wall_micros.saturating_sub(*at) < AMBIGUOUS_MICROS);
            return recent.map(|(_, common_micros)| *common_micros).min().unwrap_or(ALWAYS);
        };
        if history == History::of(cluster, self.incarnation) {
            return ALWAYS;
        }
        let ends_it = |ended: &&Break| {
            ended.hashes.contains(&hash) && History::of(ended.origin.cluster, ended.origin.incarnation) == history
        };
        self.breaks.iter().filter(ends_it).map(|ended| ended.time_micros).min().unwrap_or(0)
    }
}

/// Converts a command's precondition, if that takes no read of the store. Only an owner may call this, because its incarnation
/// cannot change.
pub fn resolve_at_once(
    shard: &Shard,
    cluster: ClusterId,
    key: &EntityKey,
    asked: &Precondition,
) -> Option<Precondition> {
    let incarnation = shard.seen().incarnation;
    if incarnation == 0 {
        return Some(asked.keeping(&mut |tag| tag.history.is_none_or(|named| named == History::of(cluster, 0))));
    }
    let ancestry = known_ancestry(shard, incarnation)?;
    let (wall_micros, mut is_certain) = (shard.seams.clock.wall_micros(), true);
    let precondition = asked.keeping(&mut |tag| {
        is_certain &= ancestry.common_micros(cluster, tag.history, key.hash64(), wall_micros) == ALWAYS;
        true
    });
    is_certain.then_some(precondition)
}

/// Like [`resolve_at_once`], in any case. A version above the stored one would be written after the break, so the result
/// holds whatever is decided meanwhile.
pub async fn resolve(
    shard: &Shard,
    cluster: ClusterId,
    key: &EntityKey,
    asked: &Precondition,
) -> Result<Resolved, store::Error> {
    let ancestry = ancestry(shard).await?;
    let stored = key.clone();
    let stored = shard.read_store(move |store, id| store.entity(id, &stored)).await?;
    let (version, time_micros) = stored.map_or((0, 0), |stored| (stored.version, stored.last_event_time_micros));
    let (wall_micros, mut misfit) = (shard.seams.clock.wall_micros(), None);
    let precondition = asked.keeping(&mut |tag| {
        let common_micros = ancestry.common_micros(cluster, tag.history, key.hash64(), wall_micros);
        if tag.version == version && time_micros > common_micros {
            misfit = Some((version, not_kept(tag)));
            return false;
        }
        tag.version == version || common_micros == ALWAYS
    });
    Ok(Resolved { precondition, misfit })
}
async fn judge(shard: &Shard, cluster: ClusterId, key: &EntityKey, tag: Tag) -> Result<Survival, store::Error> {
    let ancestry = ancestry(shard).await?;
    let common_micros = ancestry.common_micros(cluster, tag.history, key.hash64(), shard.seams.clock.wall_micros());
    if common_micros == ALWAYS || tag.version == 0 {
        return Ok(Survival::Kept);
    }
    let page = shard.events_within(key, tag.version - 1, 1, 0).await?;
    // If the event was removed, the history begins with one that replaces all before it, so a reader misses nothing.
    let is_kept = (page.as_ref().and_then(|page| page.events.first()))
        .is_some_and(|first| first.version > tag.version || first.time_micros <= common_micros);
    Ok(if is_kept { Survival::Kept } else { not_kept(tag) })
}

/// An incarnation is applied after the rows of its break.
async fn ancestry(shard: &Shard) -> Result<Arc<Ancestry>, store::Error> {
    let incarnation = shard.seen().incarnation;
    if let Some(known) = known_ancestry(shard, incarnation) {
        return Ok(known);
    }
    let ancestry = Arc::new(shard.read_store(move |store, id| Ancestry::read(store, id, incarnation)).await?);
    *shard.reads.ancestry.lock() = Some(ancestry.clone());
    Ok(ancestry)
}

fn known_ancestry(shard: &Shard, incarnation: u32) -> Option<Arc<Ancestry>> {
    shard.reads.ancestry.lock().clone().filter(|known| known.incarnation == incarnation)
}

impl Reader {
    /// Judges a tag. All replicas of an incarnation agree, because each has all events that survived its break.
    pub async fn survival(
        &self,
        cluster: ClusterId,
        key: &EntityKey,
        tag: Tag,
        consistency: Consistency,
    ) -> Result<(Survival, ReadPosition), Error> {
        let warrant = self.warrant(consistency, std::time::Duration::ZERO).await?;
        let survival = judge(&self.shard, cluster, key, tag).await;
        let seen = self.shard.seen();
        self.confirm_key(warrant, key).await?;
        Ok((survival?, seen))
    }
}

fn not_kept(tag: Tag) -> Survival {
    if tag.history.is_some() { Survival::Lost } else { Survival::Ambiguous }
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::feed::Origin;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);
    const MINUTE: u64 = 60_000_000;

    /// A shard that was recovered at minute 100 up to its time 40, and at minute 130 up to its time 60.
    fn recovered_twice() -> Ancestry {
        let ended = |incarnation, time_micros| Break {
            origin: Origin { cluster: CLUSTER, incarnation },
            hashes: 0..=9,
            time_micros,
        };
        let times = vec![(100 * MINUTE, 40), (130 * MINUTE, 60)];
        Ancestry { incarnation: 2, breaks: vec![ended(0, 40), ended(1, 60)], times }
    }

    #[test]
    fn stored_times_of_breaks_stay_readable() {
        let (key, stored) = (b"\x06t\0\0\0\0\0\0\0\x03", b"\0\0\0\0\0\0\0\x05");
        assert_eq!(decode(key, stored), Some((3, 5)));
        assert_eq!(row(3, 5), AgendaChange { key: key[..].into(), row: Some(stored[..].into()) });
    }

    #[test]
    fn bare_numbers_are_ambiguous_for_an_hour_after_each_break() {
        let at = |minute| recovered_twice().common_micros(CLUSTER, None, 5, minute * MINUTE);
        assert_eq!([99, 159, 160, 189, 190].map(at), [40, 40, 60, 60, ALWAYS]);
    }

    #[test]
    fn a_named_history_agrees_up_to_its_break_for_ever() {
        let of = |(cluster, incarnation, hash)| {
            recovered_twice().common_micros(CLUSTER, Some(History::of(cluster, incarnation)), hash, u64::MAX)
        };
        assert_eq!([(CLUSTER, 0, 5), (CLUSTER, 1, 5), (CLUSTER, 2, 5)].map(of), [40, 60, ALWAYS]);
        assert_eq!([(ClusterId(8), 1, 5), (CLUSTER, 3, 5), (CLUSTER, 1, 10)].map(of), [0, 0, 0]);
    }
}
