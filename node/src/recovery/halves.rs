//! Decides what a recovery does about splits that its replica has missed. Pure.
//!
//! The recovered shard splits to the cluster's count at once. That creates the shards whose keys no other reachable shard has,
//! from the replica's older data. It leaves out the others, because the new incarnation would delete their replicas.

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};

use super::survey::{Holding, Obstacle};
use crate::record::Split;
use crate::shard::state::incarnation::is_of_earlier_incarnation;

/// The effects of a recovery on other shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Halves {
    /// The split that ends the recovery, without its time.
    pub split: Option<Split>,
    /// Shards that splits in the replica's unapplied log create. They keep their old voters, so they may lack a quorum too.
    pub pending: Vec<ShardId>,
    /// Shards whose keys are only in an older replica of the recovered shard, which will be deleted, and that replica's node.
    /// It is this node if its replica drops them.
    pub abandoned: Vec<(ShardId, NodeId)>,
}

/// What reachable nodes have of the shards that descend from one founding shard.
#[derive(Debug)]
pub struct Family<'a> {
    pub founded: u16,
    /// The highest count that the plan or any node is known to have reached.
    pub count: u16,
    pub holdings: &'a [(NodeId, Holding)],
}

impl Halves {
    /// The shards that begin anew from the replica's data.
    pub fn created(&self) -> &[ShardId] {
        self.split.as_ref().map_or(&[], |split| &split.create)
    }
}

impl Family<'_> {
    /// Plans the recovery from `ours`. A replica that is no voter drops the upper halves of the splits in its log.
    pub fn plan(&self, ours: &Holding, is_voter: bool) -> Result<Halves, Obstacle> {
        let Some((stored, logged)) = self.parts(ours) else { return Ok(Halves::default()) };
        let all = self.holdings.iter().filter_map(|(node, holding)| Some((*node, holding, self.parts(holding)?)));
        let (copies, relatives): (Vec<_>, Vec<_>) = all.partition(|(_, holding, _)| holding.shard == ours.shard);
        let is_earlier = |one: &Holding, than: &Holding| is_of_earlier_incarnation(one.last.term, than.last.term);
        if let Some((node, later, _)) =
            relatives.iter().find(|(_, other, (_, part))| is_earlier(ours, other) && part.covers(logged))
        {
            return Err(Obstacle::Covered(*node, later.shard));
        }
        let counts = copies.iter().chain(&relatives).map(|(_, _, (_, part))| part.count());
        let count = counts.fold(self.count.max(logged.count()), u16::max);
        // True if a shard that has split off `from` has the keys of `leaf`, and `from` has not replaced that shard.
        let lives = |leaf: Part, (holding, from): (&Holding, Part)| {
            let has_it =
                |other: &Holding, part: Part| from.covers(part) && part.covers(leaf) && !is_earlier(other, holding);
            relatives.iter().any(|(_, other, (part, _))| has_it(other, *part))
        };

        let is_lost = |leaf: &Part| !lives(*leaf, (ours, logged)) || planted::is(Bug::RecoveryRecreatesLivingHalf);
        let create = logged.at(count).skip(1).filter(is_lost).map(Part::shard).collect();
        let split = (count > logged.count()).then_some(Split { time_micros: 0, part: logged, count, create });
        let kept = if is_voter { stored } else { logged };
        let pending = kept.at(logged.count()).skip(1).map(Part::shard).collect();
        let mut abandoned = Vec::new();
        for (node, copy, (older, _)) in &copies {
            let only_there = older.at(count).filter(|leaf| !kept.covers(*leaf) && !lives(*leaf, (copy, *older)));
            abandoned.extend(only_there.map(|leaf| (leaf.shard(), *node)));
        }
        abandoned.sort_unstable();
        abandoned.dedup_by_key(|(shard, _)| *shard);
        Ok(Halves { split, pending, abandoned })
    }

    /// A replica's part in its store, and at the end of its log. `None` for the system shard.
    fn parts(&self, holding: &Holding) -> Option<(Part, Part)> {
        let first = Part::first_of(self.founded, holding.shard)?;
        Some((holding.stored.unwrap_or(first), holding.logged.unwrap_or(first)))
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::LogId;

    use super::*;
    use crate::recovery::survey::phrase;
    use crate::shard::SYSTEM_SHARD;

    /// A replica of a cluster that was founded with six shards.
    fn held(shard: u16, count: u16, incarnation: u32) -> Holding {
        let part = Part::new(6, count, ShardId(shard)).filter(|part| !part.is_founding());
        let last = LogId { term: (u64::from(incarnation) << 20) + 1, index: 10 };
        Holding { shard: ShardId(shard), last, incarnation, sees_quorum: false, stored: part, logged: part }
    }

    fn plan(count: u16, ours: Holding, others: &[Holding]) -> Result<Halves, Obstacle> {
        let holdings: Vec<_> = [ours].iter().chain(others).zip(1..).map(|(held, node)| (NodeId(node), *held)).collect();
        Family { founded: 6, count, holdings: &holdings }.plan(&ours, true)
    }

    fn split(count: u16, ours: Holding, others: &[Holding]) -> Option<(u16, Vec<u16>)> {
        let split = plan(count, ours, others).unwrap().split?;
        assert!(split.is_valid());
        Some((split.count, split.create.iter().map(|shard| shard.0).collect()))
    }

    #[test]
    fn a_replica_that_has_missed_no_split_is_recovered_alone() {
        assert_eq!(plan(6, held(0, 6, 0), &[held(0, 6, 0)]), Ok(Halves::default()));
        assert_eq!(plan(12, held(6, 12, 0), &[held(0, 12, 3)]), Ok(Halves::default()));
        assert_eq!(plan(24, Holding { shard: SYSTEM_SHARD, ..held(0, 6, 0) }, &[]), Ok(Halves::default()));
    }

    #[test]
    fn only_shards_that_nobody_has_are_created() {
        let ours = held(0, 6, 0);
        assert_eq!(split(24, ours, &[]), Some((24, vec![6, 12, 18])));
        assert_eq!(split(24, ours, &[held(6, 12, 0)]), Some((24, vec![12])), "shard 6 will split off shard 18");
        assert_eq!(split(24, ours, &[held(18, 24, 0)]), Some((24, vec![6, 12])));
        assert_eq!(split(6, ours, &[held(6, 12, 1)]), Some((12, vec![])), "the plan is older than the split");
        assert_eq!(split(12, held(0, 6, 1), &[held(6, 12, 0)]), Some((12, vec![6])), "that half was replaced");
        assert_eq!(split(24, held(6, 12, 0), &[ours]), Some((24, vec![18])), "a lagging parent is no substitute");
    }

    #[test]
    fn a_half_that_a_recovered_parent_has_replaced_is_not_recovered() {
        assert_eq!(plan(12, held(6, 12, 0), &[held(0, 6, 1)]), Err(Obstacle::Covered(NodeId(2), ShardId(0))));
    }

    #[test]
    fn a_split_in_the_log_is_not_made_again() {
        let halves = plan(24, Holding { stored: None, ..held(0, 12, 0) }, &[held(0, 6, 0)]).unwrap();
        assert_eq!((halves.created(), &halves.pending[..]), (&[ShardId(12)][..], &[ShardId(6)][..]));
        assert_eq!(halves.abandoned, []);
        let holdings = [(NodeId(1), Holding { stored: None, ..held(0, 12, 0) })];
        let of_learner = Family { founded: 6, count: 12, holdings: &holdings }.plan(&holdings[0].1, false).unwrap();
        assert_eq!((of_learner.pending, of_learner.abandoned), (vec![], vec![(ShardId(6), NodeId(1))]));
    }

    #[test]
    fn the_last_copy_of_a_half_is_named_before_it_is_deleted() {
        let (ours, older) = (held(0, 12, 0), held(0, 6, 0));
        assert_eq!(plan(12, ours, &[older]).unwrap().abandoned, [(ShardId(6), NodeId(2))]);
        assert_eq!(plan(12, ours, &[older, held(6, 12, 0)]).unwrap().abandoned, []);
    }

    #[test]
    fn the_phrase_changes_when_a_half_falls_silent() {
        let ours = held(0, 6, 0);
        let words = |count, others: &[_]| phrase(ours.shard, NodeId(1), ours.last, &plan(count, ours, others).unwrap());
        assert!(words(12, &[held(6, 12, 0)]).ends_with("is lost"));
        assert!(words(12, &[]).ends_with("is lost and shard 6 begins anew from it"));
        assert_ne!(words(96, &[held(84, 96, 0)]), words(96, &[held(90, 96, 0)]));
    }
}
