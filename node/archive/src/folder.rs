//! Reads what the folder of one cluster has: the names of its objects, and the small objects that describe them.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, stream};

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::part::Part;
use berth_shared::process::cause::in_one_line;

use super::choice::Life;
use super::coverage;
use super::manifest::{self, Manifest};
use super::names::{self, Base, Log};
use super::objects::Cluster;
use super::positions::{Position, Stored};
use super::{Error, Location};

/// Positions read at the same time.
const READ_AHEAD: usize = 16;

/// The whole bases of each shard with the names of their parts, newest first.
pub(super) type Bases = BTreeMap<ShardId, Vec<(Base, Vec<String>)>>;

#[derive(Debug)]
pub(super) struct Folder {
    pub(super) location: Location,
    /// `None` if nothing readable tells the number of shards.
    pub(super) cluster: Option<Cluster>,
    pub(super) bases: Bases,
    /// The size of each part of a base, by its name.
    part_bytes: BTreeMap<String, u64>,
    /// With their sizes, oldest first.
    pub(super) logs: Vec<(Log, u64)>,
    pub(super) positions: Positions,
    /// `None` if it has no base, log or position.
    pub(super) life: Option<Life>,
    /// Why the object `cluster` cannot be read, if it is there.
    pub(super) fault: Option<Error>,
}

/// The positions that all nodes have stored.
#[derive(Debug, Default)]
pub(super) struct Positions {
    pub(super) all: Vec<(ShardId, Position)>,
    /// For each node with readable positions, the shards that they name, and until when it has archived each.
    pub(super) archived_by: BTreeMap<NodeId, Vec<(ShardId, u64)>>,
    pub(super) manifests: BTreeMap<ShardId, Vec<Manifest>>,
    /// Why some cannot be read.
    pub(super) fault: Option<Error>,
}

impl Folder {
    pub(super) async fn read(location: Location) -> Result<Self, Error> {
        let (stored, fault) = match location.get::<Cluster>(names::CLUSTER).await {
            Ok((cluster, _)) => (Some(cluster), None),
            Err(error) if error.is_missing() => (None, None),
            Err(error) if error.is_unreadable() => (None, Some(error)),
            Err(error) => return Err(error),
        };
        // Before the logs, which are archived first: otherwise some seem to be missing.
        let positions = Positions::read(&location).await?;
        let part_bytes = BTreeMap::from_iter(location.list_with_sizes(names::BASES).await?);
        let parts: Vec<String> = part_bytes.keys().cloned().collect();
        let logs = location.list_with_sizes(names::LOG).await?;
        let logs: Vec<_> = logs.iter().filter_map(|(name, bytes)| Some((Log::parse(name)?, *bytes))).collect();
        let taken = parts.iter().filter_map(|name| Base::parse(name)).map(|(base, ..)| base.taken_micros);
        // What a parent has written after the cut is no sign of this history.
        let is_own = |log: &Log| location.cut_of(&log.name()).is_none_or(|cut| log.micros <= cut.micros);
        let logged: Vec<u64> = logs.iter().filter(|(log, _)| is_own(log)).map(|(log, _)| log.micros).collect();
        let written: BTreeSet<u64> = taken.chain(logged.iter().copied()).collect();
        let heartbeat = Some(positions.heartbeat_micros()).filter(|micros| *micros > 0);
        let signs = written.first().copied().or(heartbeat).zip(written.last().copied().max(heartbeat));
        let bases = whole_bases(parts);
        let cluster = stored.or_else(|| Some(Cluster { shards: positions.shards(&bases)?, ..Cluster::default() }));
        let in_bases = bases.values().flatten().map(|(base, _)| base.time_micros);
        let last_write = in_bases.chain(logged.last().copied()).max().unwrap_or(0);
        let life = signs.map(|(first, last)| Life::new(first, last_write.clamp(first, last), last, cluster.as_ref()));
        // The release that brought manifests was also the first to note the data of other clusters.
        let life = if positions.manifests.is_empty() { life } else { life.map(Life::no_trial) };
        Ok(Self { location, cluster, bases, part_bytes, logs, positions, life, fault })
    }

    /// The stored size of a base's part.
    pub(super) fn bytes_of(&self, part: &str) -> u64 {
        self.part_bytes.get(part).copied().unwrap_or(0)
    }

    /// The highest count that any object names, in a cluster that was founded with this many shards.
    pub(super) fn count(&self, founded: u16) -> u16 {
        let of_bases = self.bases.values().flatten().map(|(base, _)| base.count());
        let of_positions = self.positions.all.iter().map(|(_, position)| position.count);
        let described = self.cluster.as_ref().map(|cluster| cluster.count);
        coverage::highest_count(founded, of_bases.chain(of_positions).chain(described))
    }

    pub(super) fn last_sign_micros(&self) -> u64 {
        self.life.map_or(0, |life| life.last_sign_micros)
    }

    /// A time after which it has no record. The time of a shard can be ahead of the clocks.
    pub(super) fn last_record_micros(&self) -> u64 {
        self.positions.all.iter().map(|(_, at)| at.last_record_micros()).fold(self.last_sign_micros(), u64::max)
    }

    /// False for clusters before release 0.1.0, which write nothing but bases while they are idle.
    pub(super) fn has_heartbeat(&self) -> bool {
        self.positions.heartbeat_micros() > 0
    }
}

impl Positions {
    pub(super) async fn read(location: &Location) -> Result<Self, Error> {
        let get = |name: String| async move { (names::node_of_positions(&name), location.get::<Stored>(&name).await) };
        let mut read = stream::iter(location.list(names::POSITIONS).await?).map(get).buffered(READ_AHEAD);
        let mut positions = Self::default();
        while let Some((node, stored)) = read.next().await {
            match stored {
                Ok((stored, body)) => {
                    for (shard, manifest) in manifest::decode(&body) {
                        positions.manifests.entry(ShardId(shard)).or_default().push(manifest);
                    }
                    let times = stored.iter().map(|(shard, at)| (ShardId(*shard), at.whole_micros)).collect();
                    positions.archived_by.extend(node.map(|node| (node, times)));
                    positions.all.extend(stored.into_iter().map(|(shard, at)| (ShardId(shard), at)));
                }
                // It was overtaken, and deleted meanwhile.
                Err(error) if error.is_missing() => {}
                Err(error) if error.is_unreadable() => {
                    tracing::debug!("positions are passed over: {}", in_one_line(&error));
                    positions.fault = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(positions)
    }

    /// When positions were last stored; 0 if they do not say.
    pub(super) fn heartbeat_micros(&self) -> u64 {
        self.all.iter().map(|(_, position)| position.whole_micros).max().unwrap_or(0)
    }

    /// The furthest position of each shard.
    pub(super) fn furthest(&self) -> BTreeMap<ShardId, Position> {
        let mut all = self.all.clone();
        all.sort_by_key(|(_, position)| (position.incarnation, position.index, position.is_forked, position.reached()));
        all.into_iter().collect()
    }

    /// The best manifest that any node has stored for this position.
    pub(super) fn manifest_of(&self, shard: ShardId, position: &Position) -> Option<&Manifest> {
        let fitting = self.manifests.get(&shard)?.iter().filter(|manifest| manifest.describes(position));
        fitting.max_by_key(|manifest| manifest.merit())
    }

    /// The furthest position that covers each of these parts, if it has one.
    pub(super) fn covering(&self, parts: impl Iterator<Item = Part>) -> BTreeMap<Part, Position> {
        let mut by_shard: BTreeMap<ShardId, Vec<Position>> = BTreeMap::new();
        self.all.iter().for_each(|(shard, position)| by_shard.entry(*shard).or_default().push(*position));
        let furthest = |part: Part| {
            let of_shard = |shard: ShardId| {
                by_shard.get(&shard).into_iter().flatten().filter(move |at| coverage::covers(shard, at.count, part))
            };
            let covering = coverage::shards_on_path(part).into_iter().flat_map(of_shard);
            Some((part, *covering.max_by_key(|at| (at.incarnation, at.index, at.reached()))?))
        };
        parts.filter_map(furthest).collect()
    }

    /// The founding number of shards. Positions of release 0.1.0 do not name it, so it is counted if they leave none out.
    fn shards(&self, bases: &Bases) -> Option<u16> {
        if let Some(named) = self.all.iter().map(|(_, position)| position.shards).find(|shards| *shards > 0) {
            return Some(named);
        }
        if let Some(half) = bases.values().flatten().find_map(|(base, _)| base.half) {
            return Some(half.founded());
        }
        let known = self.furthest();
        let count = known.keys().chain(bases.keys()).max()?.0.checked_add(1)?;
        (known.len() == usize::from(count)).then_some(count)
    }
}

/// Finds the bases that have all their parts among these names, which are sorted.
pub(super) fn whole_bases(names: Vec<String>) -> Bases {
    let mut parts: BTreeMap<Base, (Vec<String>, bool)> = BTreeMap::new();
    for name in names {
        if let Some((base, number, is_last)) = Base::parse(&name) {
            let (names, is_whole) = parts.entry(base).or_default();
            *is_whole = is_last && number == names.len();
            names.push(name);
        }
    }
    let mut bases = Bases::new();
    for (base, (names, _)) in parts.into_iter().rev().filter(|(_, (_, is_whole))| *is_whole) {
        bases.entry(base.shard).or_default().push((base, names));
    }
    bases
}

/// The bases that have all keys of `part`, which are its own and those of its ancestors; newest first.
pub(super) fn covering(bases: &Bases, part: Part) -> Vec<&(Base, Vec<String>)> {
    let on_path = coverage::shards_on_path(part).into_iter().filter_map(|shard| bases.get(&shard)).flatten();
    let mut covering: Vec<_> = on_path.filter(|(base, _)| base.covers(part)).collect();
    covering.sort_by_key(|(base, _)| std::cmp::Reverse(base.place()));
    covering
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_base_needs_all_its_parts() {
        let base =
            |index| Base { shard: ShardId(0), incarnation: 0, index, time_micros: 0, taken_micros: index, half: None };
        let parts = [(1, 0, false), (1, 1, true), (2, 0, false), (2, 2, true), (3, 0, false), (4, 0, true)];
        let names = parts.map(|(index, number, is_last)| base(index).part(number, is_last));
        let whole: Vec<u64> = whole_bases(names.into())[&ShardId(0)].iter().map(|(base, _)| base.index).collect();
        assert_eq!(whole, [4, 1]);
    }

    #[test]
    fn old_positions_tell_the_number_of_shards_unless_one_is_left_out() {
        let count = |shards: &[u16]| {
            let all = shards.iter().map(|shard| (ShardId(*shard), Position::default())).collect();
            Positions { all, ..Positions::default() }.shards(&Bases::new())
        };
        assert_eq!([count(&[2, 0, 1, 1]), count(&[0, 2]), count(&[])], [Some(3), None, None]);
    }
}
