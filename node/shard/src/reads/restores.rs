//! Tells from the rows in the lane of [breaks](super::breaks) which clusters a shard has belonged to. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use berth_shared::ids::ClusterId;

use super::breaks::Break;
use super::histories::RestorePoint;
use super::survival;

/// The clusters whose history was cut, each with the wall time of its last cut. That is its restore, unless it is the present
/// cluster, which only recoveries have cut. The rows may be those of several shards.
pub fn cut_at(rows: &[(Bytes, Bytes)]) -> BTreeMap<ClusterId, u64> {
    let mut reached = BTreeMap::<ClusterId, u64>::new();
    for (key, row) in rows {
        let of_break = Break::decode(key, row).map(|ended| (ended.origin.cluster, ended.time_micros));
        let of_point = RestorePoint::decode(key, row).map(|point| (point.archived, point.restored_micros));
        if let Some((cluster, micros)) = of_break.or(of_point) {
            let known = reached.entry(cluster).or_default();
            *known = micros.max(*known);
        }
    }

    // No row names both a cluster and the wall time of its cut, but that is the first one after the end of its history.
    let times: BTreeSet<u64> = wall_times(rows).collect();
    let next = |micros: u64| times.range(micros..).next().copied().unwrap_or(micros);
    reached.into_iter().map(|(cluster, micros)| (cluster, next(micros))).collect()
}

/// The wall time of the last restore or recovery; 0 if there was none.
pub fn last_cut_micros(rows: &[(Bytes, Bytes)]) -> u64 {
    wall_times(rows).max().unwrap_or(0)
}

/// The times to which the ancestors were restored.
pub fn restored_times(rows: &[(Bytes, Bytes)]) -> BTreeSet<u64> {
    rows.iter().filter_map(|(key, row)| RestorePoint::decode(key, row)).map(|point| point.restored_micros).collect()
}

fn wall_times(rows: &[(Bytes, Bytes)]) -> impl Iterator<Item = u64> {
    rows.iter().filter_map(|(key, row)| survival::decode(key, row)).map(|(wall_micros, _)| wall_micros)
}

#[cfg(test)]
mod tests {
    use berth_shared::protocol::feed::Origin;

    use super::*;

    #[test]
    fn each_cluster_of_a_chain_has_its_own_restore() {
        let ended = |cluster, incarnation, time_micros| {
            let origin = Origin { cluster: ClusterId(cluster), incarnation };
            Break { origin, hashes: 0..=9, time_micros }.row()
        };
        // The first cluster was recovered at 20, stayed idle until 30, and was restored at 40. The second was restored at 70.
        let point = RestorePoint { archived: ClusterId(1), restored_micros: 30, shard_micros: 10 };
        let times = [20, 40, 70].map(|wall_micros| survival::row(wall_micros, 10));
        let changes = [ended(1, 0, 10), ended(1, 1, 10), point.row(), ended(2, 2, 50)].into_iter().chain(times);
        let rows: Vec<_> = changes.map(|change| (change.key, change.row.unwrap())).collect();

        assert_eq!(cut_at(&rows), BTreeMap::from([(ClusterId(1), 40), (ClusterId(2), 70)]));
        assert_eq!(last_cut_micros(&rows), 70);
    }
}
