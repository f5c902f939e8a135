//! Finds what no restore needs any more: everything before the newest base of each shard that is older than the time for which
//! the archive is kept. A base from before a split stays until each of its descendants has such a base.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};

use super::names::{self, Base, Log};
use super::positions::{Position, Stored};
use super::{Error, Location, coverage};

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
    let all = || parts.iter().map(|(_, base, _)| base);
    // Names from before the first split do not tell the founding number, and without a split any number above the ids will do.
    let above_ids = || all().map(|base| base.shard.0.saturating_add(1)).max();
    let founded = all().find_map(|base| Some(base.half?.founded())).or_else(above_ids).unwrap_or(0);
    let count = coverage::highest_count(founded, all().map(Base::count));
    let covered = |base: &Base| {
        let part = Part::new(founded, base.count().max(founded), base.shard);
        part.into_iter().flat_map(move |part| part.at(count))
    };
    let mut old: Vec<&Base> = parts
        .iter()
        .filter(|(_, base, is_last)| *is_last && base.taken_micros <= oldest_micros)
        .map(|(_, base, _)| base)
        .collect();
    // In the order of their entries, which is not that of their times if a clock was set back. The last of each shard counts.
    old.sort_by_key(|base| base.place());
    let first: BTreeMap<Part, u64> =
        old.iter().flat_map(|base| covered(base).map(|part| (part, base.taken_micros))).collect();
    // Entries of all shards share objects, so those after the oldest base that is needed stay.
    let has_all = all().flat_map(&covered).all(|part| first.contains_key(&part));
    let log_from = if has_all { first.values().min().copied().unwrap_or(0) } else { 0 };
    let is_old_base = |base: &Base| {
        let is_replaced_in = |part: Part| first.get(&part).is_some_and(|first| base.taken_micros < *first);
        covered(base).any(is_replaced_in) && (covered(base).all(is_replaced_in) || planted::is(Bug::PruneAncestorBase))
    };
    let bases = parts.iter().filter(|(_, base, _)| is_old_base(base)).map(|(name, ..)| *name);
    let is_old_log = |log: Log| log.micros.saturating_add(SKEW_MICROS) < log_from;
    let logs = listed.iter().filter(|name| Log::parse(name).is_some_and(is_old_log));
    bases.chain(logs).collect()
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::{NodeId, ShardId};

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
        let base = |index, taken_micros| Base {
            shard: ShardId(0),
            incarnation: 0,
            index,
            time_micros: 0,
            taken_micros,
            half: None,
        };
        let log = Log { micros: 2 * SKEW_MICROS, node: NodeId(1), part: 0 }.name();
        let listed = [base(1, 9 * SKEW_MICROS).part(0, true), base(2, SKEW_MICROS).part(0, true), log];
        assert_eq!(needless(&listed, 10 * SKEW_MICROS), [""; 0]);
    }

    #[test]
    fn a_base_stays_until_all_its_descendants_have_replaced_it() {
        const HOUR: u64 = 3600 * 1_000_000;
        let base = |shard, count, hours: u64| {
            let (shard, taken_micros) = (ShardId(shard), hours * HOUR);
            let half = Part::new(1, count, shard).filter(|part| !part.is_founding());
            Base { shard, incarnation: 0, index: hours, time_micros: 0, taken_micros, half }.part(0, true)
        };
        let log = |hours: u64| Log { micros: hours * HOUR, node: NodeId(1), part: 0 }.name();
        let mut listed = vec![base(0, 1, 1), base(0, 2, 3), base(0, 4, 5), base(2, 4, 6), base(1, 4, 7)];
        listed.extend([log(0), log(2), log(8)]);
        let gone =
            |listed: &[String], oldest: u64| needless(listed, oldest * HOUR).into_iter().cloned().collect::<Vec<_>>();
        assert_eq!(gone(&listed, 5), [log(0)], "shard 2 needs the base of hour 3, and shard 1 that of hour 1");
        assert_eq!(gone(&listed, 99), [base(0, 2, 3), log(0)], "shard 3 has no base of its own");
        listed.push(base(3, 4, 9));
        assert_eq!(gone(&listed, 8), [base(0, 2, 3), log(0)]);
        assert_eq!(gone(&listed, 9), [base(0, 1, 1), base(0, 2, 3), log(0), log(2)]);
    }

    #[test]
    fn what_a_restore_to_the_kept_time_needs_stays() {
        const HOUR: u64 = 3600 * 1_000_000;
        let base = |shard, hours: u64, is_last| {
            let base = Base {
                shard: ShardId(shard),
                incarnation: 0,
                index: 1,
                time_micros: 0,
                taken_micros: hours * HOUR,
                half: None,
            };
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
