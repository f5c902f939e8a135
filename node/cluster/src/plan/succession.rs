//! Chooses the replica that takes each shard while its planned owner is away, so that one node's shards spread over the others.
//! Pure. All nodes derive the same choice from their plan, and it is only a preference: any voter may be elected.

use std::collections::BTreeMap;

use berth_shared::ids::{NodeId, ShardId};

use super::Plan;

impl Plan {
    /// The successor of each shard's owner. A shard with one replica has none.
    pub fn successors(&self) -> BTreeMap<ShardId, NodeId> {
        let mut owned = vec![Vec::new(); self.members.len()];
        for shard in (0..self.shards()).map(ShardId) {
            if let Some(owner) = self.row_of(shard).first() {
                owned[usize::from(*owner)].push(shard);
            }
        }
        let counts: Vec<usize> = owned.iter().map(Vec::len).collect();

        let mut successors = BTreeMap::new();
        for shards in owned {
            let rows: Vec<&[u16]> = shards.iter().map(|shard| self.row_of(*shard)).collect();
            let nodes = heirs(&rows, &counts).into_iter().map(|heir| Some(self.members[usize::from(heir?)].node));
            successors.extend(shards.into_iter().zip(nodes).filter_map(|(shard, node)| Some((shard, node?))));
        }
        successors
    }
}

/// Chooses a follower from each of the rows of one owner. `owned` has the number of shards that each member owns.
pub(super) fn heirs(rows: &[&[u16]], owned: &[usize]) -> Vec<Option<u16>> {
    // For each follower: the shards that it inherits, those that it owns, and those that it could still inherit. So among equals,
    // the heir is the one with the fewest chances to get one of the later shards.
    let mut ranks: BTreeMap<u16, (usize, usize, usize)> = BTreeMap::new();
    for follower in rows.iter().flat_map(|row| &row[1..]) {
        ranks.entry(*follower).or_insert((0, owned[usize::from(*follower)], 0)).2 += 1;
    }

    let choose = |row: &&[u16]| {
        let heir = *row[1..].iter().min_by_key(|follower| ranks[*follower])?;
        for follower in &row[1..] {
            ranks.entry(*follower).and_modify(|(inherited, _, chances)| {
                *inherited += usize::from(*follower == heir);
                *chances -= 1;
            });
        }
        Some(heir)
    };
    rows.iter().map(choose).collect()
}

#[cfg(test)]
mod tests {
    use berth_shared::views::report::Member;

    use super::*;
    use crate::plan::Candidate;

    /// The most shards that any node owns after the loss of any other one.
    fn owned_max(nodes: u64, shards: u16) -> usize {
        let member = |number| Member { node: NodeId(number), address: format!("n{number}:1") };
        let plan = Plan::first(&(1..=nodes).map(member).map(Candidate::from).collect::<Vec<_>>(), shards, 3);
        let successors = plan.successors();

        let owned = |lost, node| {
            let owners = (0..shards).map(ShardId).map(|shard| (shard, plan.owner_of(shard).unwrap().node));
            owners.filter(|(shard, owner)| node == if *owner == lost { successors[shard] } else { *owner }).count()
        };
        let pairs = (1..=nodes).flat_map(|lost| (1..=nodes).map(move |node| (NodeId(lost), NodeId(node))));
        pairs.map(|(lost, node)| owned(lost, node)).max().unwrap()
    }

    #[test]
    fn shards_of_a_lost_node_spread_evenly() {
        assert_eq!([owned_max(3, 6), owned_max(3, 12), owned_max(3, 96)], [3, 6, 48]);
        assert_eq!([owned_max(4, 12), owned_max(6, 12)], [4, 3]);
    }
}
