//! Finds the owners in the map that keep being denied. No update would replace them after a cluster has gone back to older
//! disks, because its real owners have lower terms. Pure.
//!
//! An owner is denied if its own node does not name it, or if that node cannot be reached while another one claims the shard.
//! Dropping a true owner costs only an inquiry, because a node that does not own a shard refuses its requests.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::protocol::shard_map::ShardOwner;
use berth_shared::seam::BootInstant;

use crate::router::Table;

/// Time between the first denial and the one that drops the owner. A hand-off or an election ends sooner.
const LASTS: Duration = Duration::from_secs(2);

/// The denied owner of each shard, with the time of its first denial.
#[derive(Debug, Default)]
pub(super) struct Denials(BTreeMap<ShardId, (ShardOwner, BootInstant)>);

impl Denials {
    /// Takes all owners that the node at `from` knows. Returns those of the table that are to be dropped.
    pub(super) fn hear(
        &mut self,
        (from, named): (&str, &[ShardOwner]),
        table: &Table,
        is_reachable: impl Fn(&str) -> bool,
        now: BootInstant,
    ) -> Vec<ShardOwner> {
        self.0.retain(|shard, (denied, _)| table.owner(*shard) == Some(&*denied));
        let named: BTreeMap<ShardId, &ShardOwner> = named.iter().map(|owner| (owner.shard, owner)).collect();

        let mut dropped = Vec::new();
        for known in table.owners() {
            let said = named.get(&known.shard);
            if said.is_some_and(|said| said.address == known.address && said.term >= known.term) {
                self.0.remove(&known.shard);
            } else if known.address == from
                || (said.is_some_and(|said| said.address == from) && !is_reachable(&known.address))
            {
                let (_, since) = self.0.entry(known.shard).or_insert_with(|| (known.clone(), now));
                if now.since(*since) >= LASTS {
                    dropped.push(known.clone());
                }
            }
        }
        dropped
    }
}
