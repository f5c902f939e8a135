//! Routes requests: key → shard → owner, by the known shard map. A key goes to the last shard on its path that is known to
//! exist, and a node that has split that shard names the next one. Pure.

use berth_shared::ids::{ShardId, Term};
use berth_shared::key::EntityKey;
use berth_shared::part::{Part, SHARDS_MAX};
use berth_shared::protocol::shard_map::{ShardMap, ShardOwner};

/// Snapshot of the shard map, shared by all requests and replaced as a whole.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    /// `None` until a node has reported the number of shards.
    map: Option<ShardMap>,
    /// At some time, every known shard had a known owner.
    was_complete: bool,
}

/// Invalid founding number of shards. It is fixed when a cluster is created, so the node belongs to another cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Error {
    #[error("a node's cluster was founded with {said} shards, but this one with {known}")]
    OtherShards { known: u16, said: u16 },
    #[error("a node reports {0} shards, but a cluster has from 1 to {SHARDS_MAX}")]
    Impossible(u16),
}

impl Table {
    /// The shard of `key` and its owner, as far as they are known.
    pub(crate) fn place(&self, key: &EntityKey) -> Option<(ShardId, Option<&ShardOwner>)> {
        let shard = self.part_of(key)?.shard();
        Some((shard, self.owner(shard)))
    }

    /// The last part on the path of `key` that is known to exist.
    pub(crate) fn part_of(&self, key: &EntityKey) -> Option<Part> {
        Some(self.map.as_ref()?.part_of(key.hash64()))
    }

    /// Merges the owners that a node reports, and returns the shards whose owners have changed.
    pub(crate) fn learn(&mut self, founded: u16, owners: Vec<ShardOwner>) -> Result<Vec<ShardId>, Error> {
        if !(1..=SHARDS_MAX).contains(&founded) {
            return Err(Error::Impossible(founded));
        }

        let map = self.map.get_or_insert_with(|| ShardMap::new(founded));
        if map.founded() != founded {
            return Err(Error::OtherShards { known: map.founded(), said: founded });
        }

        let news = owners.into_iter().filter_map(|owner| Some(owner.shard).filter(|_| map.learn(owner))).collect();
        self.was_complete = self.was_complete || map.is_complete();
        Ok(news)
    }

    /// Merges one owner, and returns whether it is news.
    pub(crate) fn learn_owner(&mut self, owner: ShardOwner) -> bool {
        self.shards().is_some_and(|founded| self.learn(founded, vec![owner]).is_ok_and(|news| !news.is_empty()))
    }

    /// Removes an owner, and returns whether it was the known one.
    pub(crate) fn forget(&mut self, owner: &ShardOwner) -> bool {
        self.map.as_mut().is_some_and(|map| map.forget(owner))
    }

    /// Takes in recovered parts, and returns the shards that have lost their owners. `None` if nothing is new.
    pub(crate) fn learn_recoveries(&mut self, parts: &[(Part, Term)]) -> Option<Vec<ShardId>> {
        let founded = parts.first()?.0.founded();
        let map = self.map.get_or_insert_with(|| ShardMap::new(founded));
        let news: Vec<_> = parts.iter().filter_map(|(part, term)| map.learn_recovery(*part, *term)).collect();
        (!news.is_empty()).then(|| news.concat())
    }

    /// Takes in that a shard exists, which may have no owner yet.
    pub(crate) fn learn_shard(&mut self, shard: ShardId) {
        if let Some(map) = &mut self.map {
            map.learn_shard(shard);
        }
    }

    /// The owner of a shard, if it is known.
    pub(crate) fn owner(&self, shard: ShardId) -> Option<&ShardOwner> {
        self.map.as_ref()?.owner(shard)
    }

    /// Returns whether `owner`, or a newer one of its shard, is known.
    pub(crate) fn knows(&self, owner: &ShardOwner) -> bool {
        self.owner(owner.shard).is_some_and(|known| (known.term, known.index) >= (owner.term, owner.index))
    }

    /// The number of shards with which the cluster was founded, once a node has reported it.
    pub(crate) fn shards(&self) -> Option<u16> {
        self.map.as_ref().map(ShardMap::founded)
    }

    pub(crate) fn map(&self) -> Option<&ShardMap> {
        self.map.as_ref()
    }

    /// The number of shards that are known to exist. It rises with every split.
    pub(crate) fn known(&self) -> u16 {
        self.map.as_ref().map_or(0, ShardMap::known)
    }

    /// Returns whether every shard has a known owner, or had one before a split.
    pub(crate) fn is_complete(&self) -> bool {
        self.was_complete
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = &ShardOwner> {
        self.map.iter().flat_map(ShardMap::owners)
    }
}

#[cfg(test)]
mod tests {
    use berth_shared::ids::NodeId;

    use super::*;

    fn owner(shard: u16, node: u64, term: u64) -> ShardOwner {
        ShardOwner { shard: ShardId(shard), node: NodeId(node), address: format!("n{node}:1"), term, index: 1 }
    }

    /// Golden vectors: the keys of every existing cluster depend on this hash.
    #[test]
    fn a_key_goes_to_the_owner_of_its_shard() {
        let mut table = Table::default();
        let owners = (0..64).map(|shard| owner(shard, u64::from(shard), 1)).collect();
        assert_eq!(table.learn(64, owners).map(|news| news.len()), Ok(64));
        for (kind, id, shard) in [("counter", "a", 46), ("cart", "alice", 19), ("document", "ü/∞", 25)] {
            let key = EntityKey::new(kind, id).unwrap();
            let (placed, owner) = table.place(&key).unwrap();
            assert_eq!(
                (placed, owner.map(|owner| owner.node)),
                (ShardId(shard), Some(NodeId(u64::from(shard)))),
                "{key}"
            );
        }
    }

    #[test]
    fn nothing_is_placed_before_the_number_of_shards_is_known() {
        let mut table = Table::default();
        let key = EntityKey::new("cart", "alice").unwrap();
        assert!(table.place(&key).is_none());
        assert!(!table.learn_owner(owner(19, 1, 1)));
        assert_eq!(table.shards(), None);
        assert_eq!(table.learn(64, vec![]), Ok(vec![]));
        assert_eq!(table.shards(), Some(64));
        assert_eq!(table.place(&key), Some((ShardId(19), None)));
        assert!(!table.is_complete());
    }

    #[test]
    fn another_number_of_shards_is_refused_and_changes_nothing() {
        let mut table = Table::default();
        assert_eq!(table.learn(2, vec![owner(0, 1, 1), owner(1, 1, 1)]), Ok(vec![ShardId(0), ShardId(1)]));
        assert_eq!(table.learn(4, vec![owner(0, 2, 9)]), Err(Error::OtherShards { known: 2, said: 4 }));
        for founded in [0, SHARDS_MAX + 1] {
            assert_eq!(Table::default().learn(founded, vec![]), Err(Error::Impossible(founded)));
        }
        assert!(table.is_complete());
        assert!(table.owners().all(|owner| owner.node == NodeId(1)));
    }

    #[test]
    fn a_key_follows_the_splits_that_are_known() {
        let (mut table, key) = (Table::default(), EntityKey::new("cart", "alice").unwrap());
        table.learn(64, vec![owner(19, 1, 1), owner(83, 2, 1)]).unwrap();
        assert_eq!(table.place(&key), Some((ShardId(19), Some(&owner(19, 1, 1)))));
        table.learn_shard(ShardId(147));
        assert_eq!(table.place(&key), Some((ShardId(147), None)));
        assert!(table.learn_owner(owner(147, 3, 1)));
        assert_eq!(table.place(&key), Some((ShardId(147), Some(&owner(147, 3, 1)))));
    }

    #[test]
    fn a_shard_without_an_owner_delays_readiness_but_never_ends_it() {
        let mut table = Table::default();
        table.learn(1, vec![owner(0, 1, 1), owner(3, 1, 1)]).unwrap();
        assert!(!table.is_complete(), "shard 3 has come from shard 1");
        table.learn_owner(owner(1, 1, 1));
        assert!(table.is_complete());
        table.learn_shard(ShardId(2));
        table.learn_owner(owner(1, 2, 2));
        assert!(table.is_complete());
    }

    #[test]
    fn only_newer_knowledge_is_news() {
        let mut table = Table::default();
        assert_eq!(table.learn(1, vec![owner(0, 1, 2)]), Ok(vec![ShardId(0)]));
        assert_eq!(table.learn(1, vec![owner(0, 2, 1)]), Ok(vec![]));
        assert!(table.knows(&owner(0, 2, 1)) && table.knows(&owner(0, 1, 2)) && !table.knows(&owner(0, 2, 3)));
        assert!(table.learn_owner(owner(0, 2, 3)));
        assert!(table.knows(&owner(0, 2, 3)));
    }
}
