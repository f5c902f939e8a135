//! Takes in what nodes say about owners, members and readable replicas, unless they belong to another cluster.

use std::sync::{Arc, Weak};

use berth_shared::ids::{ClusterId, ShardId};
use berth_shared::message::Push;
use berth_shared::part::Part;
use berth_shared::peer::{self, Client, Pushed};
use berth_shared::shard_map::ShardOwner;
use berth_shared::shard_set::ShardSet;
use tokio::sync::mpsc;

use super::members::Members;
use super::replicas::Replicas;
use super::{Change, Connections, Snapshot};
use crate::router;

/// Reason to ignore a node's message.
#[derive(Debug, thiserror::Error)]
enum Refused {
    #[error("it belongs to cluster {said}, but this gateway serves {known}")]
    OtherCluster { known: ClusterId, said: ClusterId },
    #[error(transparent)]
    Map(#[from] router::Error),
}

/// Processes pushes until the connections are dropped.
pub(super) async fn listen(connections: Weak<Connections>, mut pushed: mpsc::Receiver<Pushed>) {
    while let Some(pushed) = pushed.recv().await {
        let Some(connections) = connections.upgrade() else { return };
        connections.take_in(&pushed);
    }
}

impl Connections {
    /// Processes a push.
    fn take_in(&self, pushed: &Pushed) {
        match peer::decode(&pushed.payload) {
            Ok(Push::Owners { shards, owners }) => self.take_in_owners(&pushed.from, shards, owners),
            Ok(Push::Members { members }) => {
                self.change_as_told(&pushed.from, |snapshot| {
                    let is_connected =
                        |address: &str| snapshot.clients.get(address).is_some_and(|client| client.peer().is_some());
                    let mut known = Members::clone(&snapshot.members);
                    if !known.hear(&pushed.from, members, is_connected) {
                        return Ok(Change::Nothing);
                    }
                    snapshot.members = Arc::new(known);
                    Ok(Change::Other)
                });
            }
            Ok(Push::Replicas { shards, readable, zone }) => {
                let is_near = zone.is_some() && zone == self.config.zone;
                self.change_as_told(&pushed.from, |snapshot| {
                    Ok(snapshot.hear_replicas(&pushed.from, shards, readable, is_near))
                });
            }
            Ok(Push::Recovered { parts }) => self.change_as_told(&pushed.from, |snapshot| {
                Ok(Arc::make_mut(&mut snapshot.table).learn_recoveries(&parts).map_or(Change::Nothing, Change::Owners))
            }),
            Err(_) => {
                self.metrics.map_refusals.increment();
                tracing::error!(node = %pushed.from, "a node sent an unknown message");
            }
        }
    }

    /// Learns the owners that the node at `from` has named.
    pub(super) fn take_in_owners(&self, from: &str, shards: u16, owners: Vec<ShardOwner>) {
        self.change_as_told(from, |snapshot| {
            let first = snapshot.table.shards().is_none();
            let news = Arc::make_mut(&mut snapshot.table).learn(shards, owners)?;
            if news.is_empty() && !first {
                return Ok(Change::Nothing);
            }
            self.metrics.map_changes.increment();
            Ok(Change::Owners(news))
        });
    }

    /// Applies a change that a message of the node at `from` asks for, unless the node belongs to another cluster.
    fn change_as_told(&self, from: &str, change: impl FnOnce(&mut Snapshot) -> Result<Change, Refused>) {
        self.change(|snapshot| {
            let said = snapshot.clients.get(from).and_then(Client::peer).and_then(|peer| peer.cluster);
            let said = said.filter(|cluster| cluster.is_founded());
            let changed = match (snapshot.cluster, said) {
                (Some(known), Some(said)) if known != said => Err(Refused::OtherCluster { known, said }),
                // The connection has ended since, so the message may be from the former cluster.
                (_, None) if snapshot.succession.count > 0 => Ok(Change::Nothing),
                _ => change(snapshot),
            };
            match changed {
                Err(error) => {
                    self.metrics.map_refusals.increment();
                    tracing::error!(node = %from, "ignoring a node: {error}");
                    Change::Nothing
                }
                Ok(Change::Nothing) if snapshot.cluster.is_some() || said.is_none() => Change::Nothing,
                Ok(changed) => {
                    snapshot.cluster = snapshot.cluster.or(said);
                    if matches!(changed, Change::Nothing) { Change::Other } else { changed }
                }
            }
        });
    }
}

impl Snapshot {
    /// Takes in the readable replicas of the node at `from`. They also reveal new shards that have no owner yet.
    fn hear_replicas(&mut self, from: &str, founded: u16, readable: ShardSet, is_near: bool) -> Change {
        // With another number of shards, the whole message is meaningless.
        let Some(map) = self.table.map().filter(|map| map.founded() == founded) else { return Change::Nothing };
        let new: Vec<ShardId> = readable.iter().filter(|shard| map.part(*shard).is_none()).collect();
        let mut known = Replicas::clone(&self.replicas);
        if new.iter().any(|shard| Part::first_of(founded, *shard).is_none())
            || !known.hear(from, readable, is_near, |address| self.clients.contains_key(address))
        {
            return Change::Nothing;
        }
        self.replicas = Arc::new(known);
        new.into_iter().for_each(|shard| Arc::make_mut(&mut self.table).learn_shard(shard));
        Change::Other
    }
}
