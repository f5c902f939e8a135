//! Reads the events of every replica. It speaks the peer protocol, because a gateway would choose the replicas itself.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::protocol::message::{Consistency, Request, Response};
use berth_shared::protocol::peer::{self, Class, Identity, Role, Versions};
use berth_shared::views::report::NodeReport;

use super::{Client, PAGE, entities};
use crate::check::repairs::SAME_EVENTS;
use crate::history::{Event, Parts, Violation};

const RETRY_MILLIS: u64 = 500;
const PAGE_BYTES: u32 = 1 << 20;

impl Client {
    /// Checks that all replicas have the event logs of the history, with equal times. Nodes get `timeout` to find a difference themselves.
    pub async fn compare_events(
        &self,
        nodes: &[NodeReport],
        parts: &Parts,
        timeout: Duration,
    ) -> Result<(), Violation> {
        let deadline = self.host.elapsed() + timeout;
        while let Err(what) = self.compare_once(nodes, parts).await {
            if self.host.elapsed() > deadline {
                return Err(Violation::new(SAME_EVENTS, what));
            }
            self.sleep(RETRY_MILLIS).await;
        }
        Ok(())
    }

    /// Connects to a node as a gateway does.
    pub(super) fn peer_of(&self, node: &NodeReport) -> peer::Client {
        let identity = Identity {
            role: Role::Gateway,
            node: None,
            cluster: Some(node.cluster),
            software: "berth-simulate".to_owned(),
            credential: None,
            versions: Versions::default(),
        };
        let config = peer::client::Config::default();
        peer::Client::new(self.seams.clone(), config, node.address.clone(), Class::Data, identity, None)
    }

    async fn compare_once(&self, nodes: &[NodeReport], parts: &Parts) -> Result<(), String> {
        let mut first_times = BTreeMap::new();
        for node in nodes {
            let peer = self.peer_of(node);
            for entity in entities() {
                let key = EntityKey::new(entity.kind.name(), &entity.id).map_err(|error| error.to_string())?;
                let log = self.history.lock().log(&entity).to_vec();
                let part = parts[&node.node].iter().find(|part| part.holds(&key));
                let Some(part) = part.filter(|_| !log.is_empty()) else { continue };
                let place = format!("{} on {}", key.as_str(), node.address);
                let read = self.events_of(&peer, part.shard(), &key).await;
                let (events, times) = read.map_err(|error| format!("{place}: {error}"))?;
                if events != log {
                    return Err(format!("the {} events of {place} are not the owner's {}", events.len(), log.len()));
                }
                if *first_times.entry(entity).or_insert_with(|| times.clone()) != times {
                    return Err(format!("the events of {place} have other times than on the first replica"));
                }
            }
        }
        Ok(())
    }

    /// All events of an entity, and their times.
    async fn events_of(
        &self,
        peer: &peer::Client,
        shard: ShardId,
        key: &EntityKey,
    ) -> anyhow::Result<(Vec<Event>, Vec<u64>)> {
        let (mut all, mut times, mut cursor) = (Vec::new(), Vec::new(), Some(0));
        while let Some(after) = cursor {
            let request = Request::Events {
                shard,
                kind: key.kind(),
                id: key.id(),
                after,
                limit: PAGE as u32,
                bytes_max: PAGE_BYTES,
                wait_millis: 0,
                consistency: Consistency::Stale,
                traceparent: "",
            };
            let response = peer.call(peer::encode(&request)?, self.seams.clock.now() + self.style.deadline).await?;
            let response = match peer::decode(&response)? {
                Response::Stale { answer, .. } => peer::decode(answer)?,
                other => other,
            };
            let Response::Events { events, next, .. } = response else { anyhow::bail!("{response:?}") };
            for event in events {
                let (name, data) = (event.event_type.to_owned(), serde_json::from_slice(event.data)?);
                all.push(Event { version: event.version, name, data });
                times.push(event.time_micros);
            }
            cursor = next;
        }
        Ok((all, times))
    }
}
