//! Reads the indexes of every replica. It speaks the peer protocol, because a gateway would choose the replicas itself.

use std::time::Duration;

use berth_shared::key::EntityKey;
use berth_shared::part::Part;
use berth_shared::protocol::message::{Consistency, Request, Response};
use berth_shared::protocol::peer;
use berth_shared::protocol::query::{self, Definition, Match, Paging, Selection};
use berth_shared::views::report::NodeReport;
use serde_json::Value;

use super::{Client, RETRY_PAUSE};
use crate::history::derived::{ReplicaIndex, Row};
use crate::ticket::{self, GAUGE, INDEXES, PLACES, TICKET};

impl Client {
    /// Records all indexes of a node that hosts these parts. A replica that has just moved gets `timeout` to build them.
    pub async fn inspect(&self, node: &NodeReport, hosted: &[Part], timeout: Duration) {
        if hosted.is_empty() {
            return;
        }
        let peer = self.peer_of(node);
        let deadline = self.host.elapsed() + timeout;
        for (kind, (on, with)) in [TICKET, GAUGE].into_iter().flat_map(|kind| INDEXES.map(|index| (kind, index))) {
            let selection = Selection {
                parts: hosted.iter().map(|part| (part.id(), Consistency::Stale)).collect(),
                kind: kind.to_owned(),
                index: Definition::new(on, with),
                conditions: Vec::new(),
                prefix: String::new(),
                traceparent: String::new(),
            };
            let mut rows = self.rows(&peer, &selection).await;
            while rows.is_err() && self.host.elapsed() < deadline {
                self.seams.spawner.sleep(RETRY_PAUSE).await;
                rows = self.rows(&peer, &selection).await;
            }
            let is_hosted =
                |id: &String| EntityKey::new(kind, id).is_ok_and(|key| hosted.iter().any(|part| part.holds(&key)));
            let (name, hosted) = (
                format!("{}, {kind} on {on:?}", node.address),
                (0..PLACES).map(ticket::id).filter(is_hosted).collect(),
            );
            self.history.lock().derived.replicas.push(ReplicaIndex { name, kind, hosted, rows });
        }
    }

    /// All rows of the selection, or the response that does not have them.
    async fn rows(&self, peer: &peer::Client, selection: &Selection) -> Result<Vec<Row>, String> {
        let paging = Paging { limit: query::LIMIT_MAX, ..Paging::default() };
        let request = Request::Query(query::Request::Page { selection: selection.clone(), paging });
        let request = peer::encode(&request).map_err(|error| error.to_string())?;
        let response = peer.call(request, self.seams.clock.now() + self.style.deadline).await;
        let response = response.map_err(|error| error.to_string())?;
        let row = |Match { id, version, fields, .. }| {
            let fields = selection.index.fields().zip(fields.iter().map(query::Value::to_json)).collect();
            Row { id, version, fields, state: Value::Null }
        };
        match peer::decode(&response).map_err(|error| error.to_string())? {
            Response::Query(query::Answer::Page(page))
                if page.more_after.is_none() && page.coverage.not_owned.is_empty() =>
            {
                Ok(page.entities.into_iter().map(row).collect())
            }
            other => Err(format!("{other:?}")),
        }
    }
}
