//! Proposes the [exemptions](feed::EXEMPTION) of a reader that begins at the start. Its position precedes every forgotten tombstone,
//! so without them it could never catch up.

use std::collections::BTreeMap;

use berth_shared::cluster_version::ClusterVersion;
use berth_shared::protocol::feed::{self, Horizons, Selection};

use crate::Shard;

/// Adds an exemption for each selected kind that forgets or has forgotten, unless the reader has one. Returns true if it has added any.
pub(super) fn propose(shards: &[&Shard], selection: &Selection, horizons: &mut Horizons) -> bool {
    let Some(first) = shards.first() else { return false };
    if !first.machine().shapes.version.allows(ClusterVersion::FORGETTING) {
        return false;
    }

    // Half of the time for which tombstones stay is left for catching up, and the events of the other half are served.
    let (now_micros, feed_keep) = (first.seams().clock.wall_micros(), first.definitions().feed_keep());
    let mut times = BTreeMap::new();
    for kind in first.registry().iter() {
        let half_micros = kind.forget_after().map(|time| time.max(feed_keep).as_micros() as u64 / 2);
        times.extend(half_micros.map(|half| (kind.name().to_owned(), now_micros.saturating_sub(half))));
    }

    // The declaration may have been shorter, or may be gone.
    for shard in shards {
        for (kind, floor) in &shard.machine().agenda.floors {
            if times.get(kind).is_none_or(|time_micros| *time_micros < floor.time_micros) {
                times.insert(kind.clone(), now_micros.max(floor.time_micros));
            }
        }
    }

    let known = horizons.len();
    for (kind, time_micros) in times.into_iter().filter(|(kind, _)| !selection.prefixes(kind).is_empty()) {
        horizons.entry(feed::exemption_of(&kind)).or_insert(time_micros);
    }
    horizons.len() > known
}
