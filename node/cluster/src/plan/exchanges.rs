//! Exchanges followers between shards, so that the shards of any absent node can spread over many others. Pure and deterministic.
//!
//! Both halves of a split shard have the same replicas. After a few splits, all shards of one owner may therefore have the same
//! two followers, which get half as much again while that owner is away. More splits would not change that.
//!
//! An owner's *excess* is the number of its shards that its successors would get beyond the limit of [`fairness`]. In an
//! *exchange*, two followers of different shards change places. So every node keeps its number of replicas, and every shard its
//! owner. An exchange copies two replicas, and is made only if it lowers one owner's excess without raising the other's. The sum
//! of all excesses thus falls with each one, and the search ends.

use berth_shared::location::{Location, Scope};

use super::{Candidate, fairness, succession};

/// Takes and returns rows as a plan has them, with indexes of `candidates`.
pub(super) fn make(rows: &[Vec<u16>], candidates: &[Candidate]) -> Vec<Vec<u16>> {
    let mut table = Table::new(rows, candidates);
    for owner in (0..).take(candidates.len()) {
        while table.excesses[usize::from(owner)] > 0 && table.relieve(owner) {}
    }
    table.rows
}

struct Table {
    rows: Vec<Vec<u16>>,
    /// The shards that each node owns, ascending, and their numbers.
    owned: Vec<Vec<usize>>,
    counts: Vec<usize>,
    /// Invariant: each node's entry is its excess with the present rows.
    excesses: Vec<u64>,
    weights: Vec<u64>,
    total_weight: u64,
    locations: Vec<Location>,
}

/// Gives the place of a shard's follower to another node.
#[derive(Clone, Copy)]
struct Replacement {
    shard: usize,
    from: u16,
    to: u16,
}

impl Table {
    fn new(rows: &[Vec<u16>], candidates: &[Candidate]) -> Self {
        let mut owned = vec![Vec::new(); candidates.len()];
        rows.iter().enumerate().for_each(|(shard, row)| owned[usize::from(row[0])].push(shard));
        let weights: Vec<u64> = candidates.iter().map(|candidate| candidate.weight.get().into()).collect();

        let mut table = Self {
            rows: rows.to_vec(),
            counts: owned.iter().map(Vec::len).collect(),
            owned,
            excesses: Vec::new(),
            total_weight: weights.iter().sum(),
            weights,
            locations: candidates.iter().map(Candidate::location).collect(),
        };
        table.excesses = (0..).take(candidates.len()).map(|owner| table.excess(owner, None)).collect();
        table
    }

    /// Makes one exchange that lowers this owner's excess. Returns false if there is none.
    fn relieve(&mut self, owner: u16) -> bool {
        let Some(exchange) = self.find(owner) else { return false };
        for replacement in exchange {
            self.rows[replacement.shard] = self.row_after(replacement);
            let owner = self.rows[replacement.shard][0];
            self.excesses[usize::from(owner)] = self.excess(owner, None);
        }
        true
    }

    /// Prefers an exchange that helps the other owner too, because that saves a second one.
    fn find(&self, owner: u16) -> Option<[Replacement; 2]> {
        let helpful = self.helpful_replacements(owner);
        let with_gain = |gain_min: u64| {
            let may_gain = |other: u16| other != owner && self.excesses[usize::from(other)] >= gain_min;
            let shards = (0..self.rows.len()).filter(|shard| may_gain(self.rows[*shard][0]));
            let mut exchanges = shards.flat_map(|shard| {
                let gives = self.rows[shard][1..].iter().flat_map(|follower| &helpful[usize::from(*follower)]);
                gives.map(move |give| [*give, Replacement { shard, from: give.to, to: give.from }])
            });
            exchanges.find(|[give, take]| {
                self.is_allowed(*take)
                    && self.company(*take) == self.company(*give)
                    && self.gain(*take) >= Some(gain_min)
            })
        };
        with_gain(1).or_else(|| with_gain(0))
    }

    /// The replacements that would lower this owner's excess, by the new follower.
    fn helpful_replacements(&self, owner: u16) -> Vec<Vec<Replacement>> {
        let mut helpful = vec![Vec::new(); self.owned.len()];
        for &shard in &self.owned[usize::from(owner)] {
            for &from in &self.rows[shard][1..] {
                for (to, of_node) in (0..).zip(&mut helpful) {
                    let replacement = Replacement { shard, from, to };
                    if self.is_allowed(replacement) && self.gain(replacement) > Some(0) {
                        of_node.push(replacement);
                    }
                }
            }
        }
        helpful
    }

    /// True if the shard stays as well spread: each of its other replicas is as close to the new follower as to the old one.
    fn is_allowed(&self, Replacement { shard, from, to }: Replacement) -> bool {
        let row = &self.rows[shard];
        let mut others = row.iter().filter(|other| **other != from);
        !row.contains(&to)
            && self.locations[usize::from(from)].region == self.locations[usize::from(to)].region
            && others.all(|other| self.shared(*other, from) == self.shared(*other, to))
    }

    /// Counts the shard's other replicas in the region, in the zone and on the machine of the follower. Shards that differ in this
    /// are placed separately, so the next plan would undo an exchange between them.
    fn company(&self, Replacement { shard, from, .. }: Replacement) -> [usize; 3] {
        let others = || self.rows[shard].iter().filter(|other| **other != from);
        [0, 1, 2].map(|level| others().filter(|other| self.shared(**other, from)[level]).count())
    }

    /// Whether two nodes share their region, their zone and their machine.
    fn shared(&self, one: u16, other: u16) -> [bool; 3] {
        let [one, other] = [one, other].map(|node| &self.locations[usize::from(node)]);
        let share = |scope: Scope| scope.domain_of(one).is_some_and(|domain| scope.domain_of(other) == Some(domain));
        [one.region == other.region, share(Scope::Zone), share(Scope::Machine)]
    }

    /// By how much a replacement lowers the excess of its shard's owner. `None` if it raises that.
    fn gain(&self, replacement: Replacement) -> Option<u64> {
        let owner = self.rows[replacement.shard][0];
        self.excesses[usize::from(owner)].checked_sub(self.excess(owner, Some(replacement)))
    }

    fn excess(&self, owner: u16, after: Option<Replacement>) -> u64 {
        let changed = after.map(|replacement| (replacement.shard, self.row_after(replacement)));
        let row = |shard: &usize| match &changed {
            Some((changed, row)) if changed == shard => &row[..],
            _ => &self.rows[*shard][..],
        };
        let rows: Vec<&[u16]> = self.owned[usize::from(owner)].iter().map(row).collect();
        let mut heirs: Vec<u16> = succession::heirs(&rows, &self.counts).into_iter().flatten().collect();
        heirs.sort_unstable();

        let present = self.total_weight - self.weights[usize::from(owner)];
        let beyond_limit = |inherited: &[u16]| {
            let heir = usize::from(inherited[0]);
            let limit = fairness::owned_max(self.rows.len() as u16, self.weights[heir], present);
            (inherited.len() as u64).saturating_sub(limit.saturating_sub(self.counts[heir] as u64))
        };
        heirs.chunk_by(u16::eq).map(beyond_limit).sum()
    }

    fn row_after(&self, Replacement { shard, from, to }: Replacement) -> Vec<u16> {
        let mut row: Vec<u16> = self.rows[shard].iter().map(|node| if *node == from { to } else { *node }).collect();
        row[1..].sort_unstable();
        row
    }
}
