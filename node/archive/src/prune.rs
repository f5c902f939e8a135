//! Finds what no restore needs any more: everything before the newest base of each shard that is older than the time for which
//! the archive is kept.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::ShardId;

use super::names::{self, Base, Log};
use super::positions::{Position, Stored};
use super::{Error, Location};

/// Clocks of nodes may differ by this much.
pub(super) const SKEW_MICROS: u64 = 600 * 1_000_000;

pub(super) async fn run(location: &Location, now_micros: u64, keep: Duration) -> Result<(), Error> {
    let mut listed = location.list(names::BASES).await?;
    listed.extend(location.list(names::LOG).await?);
    let needless: BTreeSet<&String> =
        needless(&listed, now_micros.saturating_sub(keep.as_micros() as u64)).into_iter().collect();
    // An index is written after its objects.
    let kept = listed.iter().filter(|name| !needless.contains(name));
    let written =
        |name: &String| Log::parse(name).map(|log| log.micros).or(Base::parse(name).map(|part| part.0.taken_micros));
    let first_index = names::index(kept.filter_map(written).min().unwrap_or(0), 0);
    let mut deleted = location.list(names::INDEX).await?;
    deleted.retain(|name| *name < first_index);
    deleted.extend(needless.into_iter().cloned());
    let mut positions = BTreeMap::new();
    for name in location.list(names::POSITIONS).await? {
        let stored = match location.get::<Stored>(&name).await {
            Ok((stored, _)) => stored,
            // Its node writes it anew, if there is one. An empty one is behind in every shard.
            Err(error) if error.is_of_object() => Stored::new(),
            Err(error) => return Err(error),
        };
        positions.insert(name, stored);
    }
    deleted.extend(overtaken(&positions).into_iter().cloned());
    location.delete(deleted).await
}

/// Names of positions that others have overtaken in every shard. Each node that ever was leaves one.
fn overtaken(positions: &BTreeMap<String, Stored>) -> Vec<&String> {
    let place = |position: &Position| (position.incarnation, position.index);
    let mut furthest: BTreeMap<u16, (u32, u64)> = BTreeMap::new();
    for (shard, position) in positions.values().flatten() {
        let known = furthest.entry(*shard).or_default();
        *known = place(position).max(*known);
    }
    let leads = |stored: &Stored| stored.iter().any(|(shard, position)| place(position) == furthest[shard]);
    positions.iter().filter(|(_, stored)| !leads(stored)).map(|(name, _)| name).collect()
}

/// Names that no restore to `oldest_micros` or later needs.
fn needless(listed: &[String], oldest_micros: u64) -> Vec<&String> {
    let parts: Vec<(&String, Base, bool)> =
        listed.iter().filter_map(|name| Base::parse(name).map(|(base, _, is_last)| (name, base, is_last))).collect();
    let shards: BTreeSet<ShardId> = parts.iter().map(|(_, base, _)| base.shard).collect();
    let old = parts.iter().filter(|(_, base, is_last)| *is_last && base.taken_micros <= oldest_micros);
    // In the order of their entries, which is not that of their times if a clock was set back. The last of each shard counts.
    let old: BTreeSet<Base> = old.map(|(_, base, _)| *base).collect();
    let first: BTreeMap<ShardId, u64> = old.iter().map(|base| (base.shard, base.taken_micros)).collect();
    // Entries of all shards share objects, so those after the oldest base that is needed stay.
    let log_from = if first.len() == shards.len() { first.values().min().copied().unwrap_or(0) } else { 0 };
    let is_old_base = |base: &Base| first.get(&base.shard).is_some_and(|first| base.taken_micros < *first);
    let bases = parts.into_iter().filter(|(_, base, _)| is_old_base(base)).map(|(name, ..)| name);
    let is_old_log = |log: Log| log.micros.saturating_add(SKEW_MICROS) < log_from;
    let logs = listed.iter().filter(|name| Log::parse(name).is_some_and(is_old_log));
    bases.chain(logs).collect()
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::NodeId;

    use super::*;

    #[test]
    fn positions_stay_until_others_are_ahead_in_every_shard() {
        let stored = |shards: &[(u16, u64)]| -> Stored {
            let position = |index| Position { index, ..Position::default() };
            shards.iter().map(|(shard, index)| (*shard, position(*index))).collect()
        };
        let of = [
            ("a", stored(&[(0, 5), (1, 5)])),
            ("b", stored(&[(0, 6)])),
            ("c", stored(&[(0, 4), (2, 1)])),
            ("d", stored(&[(1, 9)])),
        ];
        let positions = of.map(|(name, stored)| (name.to_owned(), stored)).into();
        assert_eq!(overtaken(&positions), ["a"]);
    }

    #[test]
    fn a_base_from_before_the_clock_was_set_back_does_not_replace_a_later_one() {
        let base =
            |index, taken_micros| Base { shard: ShardId(0), incarnation: 0, index, time_micros: 0, taken_micros };
        let log = Log { micros: 2 * SKEW_MICROS, node: NodeId(1), part: 0 }.name();
        let listed = [base(1, 9 * SKEW_MICROS).part(0, true), base(2, SKEW_MICROS).part(0, true), log];
        assert_eq!(needless(&listed, 10 * SKEW_MICROS), [""; 0]);
    }

    #[test]
    fn what_a_restore_to_the_kept_time_needs_stays() {
        const HOUR: u64 = 3600 * 1_000_000;
        let base = |shard, hours: u64, is_last| {
            let base =
                Base { shard: ShardId(shard), incarnation: 0, index: 1, time_micros: 0, taken_micros: hours * HOUR };
            base.part(0, is_last)
        };
        let log = |hours: u64| Log { micros: hours * HOUR, node: NodeId(1), part: 0 }.name();
        let mut listed =
            vec![base(0, 1, true), base(0, 5, true), base(0, 8, false), base(1, 3, true), base(1, 12, true)];
        listed.extend((0..14).map(log));
        let gone = |oldest: u64| needless(&listed, oldest * HOUR).into_iter().cloned().collect::<Vec<_>>();
        assert_eq!(gone(2), [""; 0], "shard 1 has no base before that time");
        assert_eq!(gone(4), [log(0)], "shard 0 begins with its first base");
        assert_eq!(gone(9), [base(0, 1, true), log(0), log(1), log(2)], "the base of hour 8 was never finished");
        assert_eq!(gone(13), [base(0, 1, true), base(1, 3, true), log(0), log(1), log(2), log(3), log(4)]);
    }
}
