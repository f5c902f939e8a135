//! Tells gateways with live queries which index keys have changed, and names the owners of the shards that this node does not own.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::protocol::changes::{Answer, Ask, WAIT_MILLIS_MAX};
use berth_shared::protocol::message::Response;
use berth_shared::protocol::peer::Reply;

use super::{OTHER_SHARDS, Service, redirect, refuse, send};
use crate::shard::reads::changes::{Request, Source};

impl Service {
    /// Takes no permit for a long poll. A gateway has one such request per kind, and would repeat all its live queries without it.
    pub(super) fn changes(&self, ask: &Ask, reply: Reply) {
        if self.registry().get(&ask.kind).is_none() {
            return self.refuse_kind(reply);
        }
        let Some(parts) = self.parts(ask.parts.iter().map(|(part, _)| *part)) else {
            return refuse(reply, Code::InvalidRequest, OTHER_SHARDS);
        };
        let sources = parts.into_iter().zip(&ask.parts).map(|(part, (_, after))| Source {
            reader: self.shard_table.get(part.shard()).map(|hosted| hosted.reader.clone()),
            part: part.id(),
            after: *after,
        });
        let indexes = self.registry().indexes(&ask.kind).cloned();
        let request = Request { kind: ask.kind.as_str().into(), indexes, parts: sources.collect() };
        let wait = Duration::from_millis(ask.wait_millis.min(WAIT_MILLIS_MAX).into());
        let (declarations, owners, seams) = (self.declarations(&ask.kind), self.owners.clone(), self.seams.clone());
        self.spawn_for(reply, |reply| async move {
            let answer = request.read(wait, &seams).await;
            let not_owned = request.parts.iter().zip(&answer.positions).filter(|(_, position)| position.is_none());
            let owners = redirect(&owners, &not_owned.map(|(source, _)| source.part).collect::<Vec<_>>());
            send(reply, &Response::Changes(Answer { declarations, owners, ..answer }));
        });
    }

    /// See [`Answer::declarations`]. Gateways compare only the hashes of one node.
    fn declarations(&self, kind: &str) -> u64 {
        let (mut hasher, registry) = (DefaultHasher::new(), self.registry());
        for index in registry.indexes(kind).iter().flat_map(|indexes| indexes.iter()) {
            index.hash.hash(&mut hasher);
        }
        let referred =
            registry.indexes(kind).into_iter().flat_map(|indexes| indexes.references()).map(|(_, kind)| kind);
        for kind in referred.chain([kind]).filter_map(|kind| registry.get(kind)) {
            // A new default changes states without an event.
            kind.state_schema().hash(&mut hasher);
            if let Some(access) = kind.access() {
                (access.query_schema(), format!("{:?}", (access.readers(), access.additions()))).hash(&mut hasher);
            }
        }
        hasher.finish()
    }
}
