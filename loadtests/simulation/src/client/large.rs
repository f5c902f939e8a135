//! What clients do in a large cluster: they write to every shard, and ask for the status.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::views::cluster_view::ClusterView;

use super::{Client, workload};
use crate::history::{Entity, Kind, Violation};

/// Lies above the numbers of all other clients.
const FIRST_ROAMER: usize = 100;

/// One counter in each of the shards, ascending by shard.
pub fn counter_per_shard(shards: u16) -> Vec<Entity> {
    let (mut found, mut number) = (BTreeMap::new(), 0);
    while found.len() < usize::from(shards) {
        let id = format!("r{number}");
        let key = EntityKey::new(Kind::Counter.name(), &id).expect("the id is valid");
        found.entry(key.shard(shards)).or_insert(Entity { kind: Kind::Counter, id });
        number += 1;
    }
    found.into_values().collect()
}

impl Client {
    /// Writes to these entities in turn, once per `period`, until the host's clients are stopped. It is number `place` of
    /// `clients` that do the same, and whose writes are spread over the period.
    pub async fn roam(&self, (place, clients): (usize, usize), entities: Vec<Entity>, period: Duration) {
        let mut client = self.another(FIRST_ROAMER + place);
        self.seams.spawner.sleep(period * place as u32 / clients as u32).await;
        for entity in entities.iter().cycle().take_while(|_| self.host.is_before(u64::MAX)) {
            let next = self.host.elapsed() + period;
            client.writes += 1;
            let write = workload::write(entity.kind, client.number, client.writes, 0);
            client.write_at_last(entity.clone(), write, None).await;
            self.seams.spawner.sleep(next.saturating_sub(self.host.elapsed())).await;
        }
    }

    /// Asks an admin port for the status, which must show this many nodes, each with its zone and none suspected.
    pub async fn check_status(&mut self, admin: String, nodes: usize) -> Result<(), Violation> {
        self.connect(admin.clone());
        let wrong = |what: String| Violation::new("the status is complete", format!("{admin} answers {what}"));
        let answer = self.send("GET", "/v1/cluster", &[], "").await.map_err(wrong)?;
        let view: ClusterView = serde_json::from_str(&answer.text()).map_err(|_| wrong(format!("{answer:?}")))?;
        let members = view.members.iter();
        match members
            .filter(|member| member.answered && member.zone.is_some() && member.suspected_since.is_none())
            .count()
        {
            shown if shown == nodes => Ok(()),
            shown => Err(wrong(format!("with {shown} of {nodes} nodes: {view:?}"))),
        }
    }
}
