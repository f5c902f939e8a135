//! Names of archived objects, as the documentation of the parent module lists them. Pure.

use berth_shared::ids::{ClusterId, LogIndex, NodeId, ShardId};
use berth_shared::part::Part;

use super::coverage;
use super::prune::SKEW_MICROS;

/// Object with the number of shards.
pub(super) const CLUSTER: &str = "cluster";
pub(super) const BASES: &str = "bases";
pub(super) const LOG: &str = "log";
pub(super) const POSITIONS: &str = "positions";
pub(super) const ERASURES: &str = "erasures";
pub(super) const INDEX: &str = "index";
pub(super) const REWRITTEN: &str = "rewritten";
pub(super) const ANCESTORS: &str = "ancestors";
pub(super) const RESTORED: &str = "restored";
const CLAIM: &str = "claim";
const LAST: &str = "-last";

/// A snapshot of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Base {
    pub(super) shard: ShardId,
    pub(super) incarnation: u32,
    /// The last entry that it includes.
    pub(super) index: LogIndex,
    /// The shard's time after that entry.
    pub(super) time_micros: u64,
    /// When it was taken.
    pub(super) taken_micros: u64,
    /// The part that it holds, if a split has led to that.
    pub(super) half: Option<Part>,
}

/// Entries that one node has archived. Everything that its shards had applied by `micros` is in the parts of that time, or in
/// objects before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Log {
    pub(super) micros: u64,
    pub(super) node: NodeId,
    pub(super) part: u32,
}

impl Base {
    /// The count of its shard; 0 if that had not split.
    pub(super) fn count(&self) -> u16 {
        coverage::stored_count(self.half)
    }

    /// True if it has all keys of `part`.
    pub(super) fn covers(&self, part: Part) -> bool {
        coverage::covers(self.shard, self.count(), part)
    }

    /// Orders the bases that cover one part by their place in its history. Halves continue the log indexes of their parent.
    pub(super) fn place(&self) -> impl Ord + use<> {
        (self.incarnation, self.index, self.count(), self.time_micros, self.taken_micros)
    }

    pub(super) fn part(&self, number: usize, is_last: bool) -> String {
        let Self { shard, incarnation, index, time_micros, taken_micros, half } = self;
        let last = if is_last { LAST } else { "" };
        let half = half.map_or_default(|half| format!("-{:04x}-{:04x}", half.founded(), half.count()));
        let base = format!("{taken_micros:016x}-{time_micros:016x}-{incarnation:08x}-{index:016x}{half}");
        format!("{}/{base}/{number:06}{last}", bases_of(*shard))
    }

    /// Parses the name of a part. Returns the part's number, and whether it is the last one.
    pub(super) fn parse(name: &str) -> Option<(Self, usize, bool)> {
        let mut parts = name.strip_prefix(BASES)?.strip_prefix('/')?.split('/');
        let (shard, base, part) = (parts.next()?, parts.next()?, parts.next()?);
        let mut fields = base.split('-').map(|field| u64::from_str_radix(field, 16).ok());
        let mut field = || fields.next().flatten();
        let (taken_micros, time_micros) = (field()?, field()?);
        let (incarnation, index) = (u32::try_from(field()?).ok()?, field()?);
        let number = part.strip_suffix(LAST).unwrap_or(part).parse().ok()?;
        let shard = ShardId(shard.parse().ok()?);
        let half = field().zip(field()).and_then(|(founded, count)| {
            Part::new(founded.try_into().ok()?, count.try_into().ok()?, shard).filter(|half| !half.is_founding())
        });
        let base = Self { shard, incarnation, index, time_micros, taken_micros, half };
        // Nothing else in the folder is ours, whoever has put it there.
        (base.part(number, part.ends_with(LAST)) == name).then_some((base, number, part.ends_with(LAST)))
    }
}

impl Log {
    /// True if a restore reads it after a base that was taken at this time.
    pub(super) fn may_follow(&self, taken_micros: u64) -> bool {
        self.micros.saturating_add(SKEW_MICROS) >= taken_micros
    }

    /// A name that sorts before those of all such objects.
    pub(super) fn name_before_base(taken_micros: u64) -> String {
        Self::name_before(taken_micros.saturating_sub(SKEW_MICROS))
    }

    /// A name that sorts before those of all objects from this time on.
    pub(super) fn name_before(micros: u64) -> String {
        format!("{LOG}/{micros:016x}")
    }

    pub(super) fn name(&self) -> String {
        format!("{LOG}/{:016x}-{}-{:06}", self.micros, self.node, self.part)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.strip_prefix(LOG)?.strip_prefix('/')?.split('-');
        let micros = u64::from_str_radix(fields.next()?, 16).ok()?;
        let log = Self { micros, node: fields.next()?.parse().ok()?, part: fields.next()?.parse().ok()? };
        (log.name() == name).then_some(log)
    }
}

/// The folder with the bases of one shard.
pub(super) fn bases_of(shard: ShardId) -> String {
    format!("{BASES}/{:05}", shard.0)
}

pub(super) fn index(micros: u64, random: u64) -> String {
    format!("{INDEX}/{micros:016x}-{random:016x}")
}

pub(super) fn positions(node: NodeId) -> String {
    format!("{POSITIONS}/{node}")
}

pub(super) fn node_of_positions(name: &str) -> Option<NodeId> {
    name.strip_prefix(POSITIONS)?.strip_prefix('/')?.parse().ok()
}

pub(super) fn claim(cluster: ClusterId, node: NodeId) -> String {
    format!("{CLAIM}-{cluster}-{node}")
}

pub(super) fn founder_of_claim(name: &str) -> Option<(ClusterId, NodeId)> {
    let (cluster, node) = name.strip_prefix(CLAIM)?.strip_prefix('-')?.split_once('-')?;
    let (cluster, node) = (cluster.parse().ok()?, node.parse().ok()?);
    (claim(cluster, node) == name).then_some((cluster, node))
}

pub(super) fn marker(micros: u64, random: u64) -> String {
    format!("{ERASURES}/{micros:016x}-{random:016x}")
}

pub(super) fn time_of_marker(name: &str) -> Option<u64> {
    let (micros, _) = name.strip_prefix(ERASURES)?.strip_prefix('/')?.split_once('-')?;
    u64::from_str_radix(micros, 16).ok()
}

/// True if a node writes objects of this name into one of a cluster's subfolders.
pub(super) fn is_ours(name: &str) -> bool {
    let hex = |text| u64::from_str_radix(text, 16).ok();
    let written = || match name.split_once('/')? {
        (POSITIONS, node) => Some(positions(node.parse().ok()?)),
        (ERASURES, rest) => rest.split_once('-').and_then(|(micros, random)| Some(marker(hex(micros)?, hex(random)?))),
        (INDEX, rest) => rest.split_once('-').and_then(|(micros, random)| Some(index(hex(micros)?, hex(random)?))),
        _ => None,
    };
    Base::parse(name).is_some() || Log::parse(name).is_some() || written().is_some_and(|written| written == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_parsed_and_foreign_ones_are_not() {
        let base = Base { shard: ShardId(7), incarnation: 2, index: 900, time_micros: 5, taken_micros: 6, half: None };
        assert_eq!(
            base.part(3, false),
            "bases/00007/0000000000000006-0000000000000005-00000002-0000000000000384/000003"
        );
        for (number, is_last) in [(0, false), (12, true)] {
            assert_eq!(Base::parse(&base.part(number, is_last)), Some((base, number, is_last)));
        }
        let half = Base { half: Part::new(6, 12, base.shard), ..base };
        let name = "bases/00007/0000000000000006-0000000000000005-00000002-0000000000000384-0006-000c/000000-last";
        assert_eq!((half.part(0, true).as_str(), Base::parse(name)), (name, Some((half, 0, true))));
        for impossible in ["-0006-0006", "-0006-000d", "-0006", "-0006-000c-0001"] {
            assert_eq!(Base::parse(&name.replace("-0006-000c", impossible)), None, "{impossible}");
        }
        let log = Log { micros: 77, node: NodeId(9), part: 1 };
        assert_eq!(Log::parse(&log.name()), Some(log));
        for foreign in ["bases/00007/x/000000", "bases/7/6-5-2-384/3", "log/4d-9", "log", "bases", ".DS_Store"] {
            assert!(Base::parse(foreign).is_none() && Log::parse(foreign).is_none(), "{foreign}");
        }
    }
}
