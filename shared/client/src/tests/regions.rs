//! A cluster in memory for the tests of replication. An entity's state is a number, and a merge keeps the greater one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::{Client, Network, time};

/// Every request takes this long.
const DELAY: Duration = Duration::from_millis(40);

#[derive(Clone, Debug)]
pub(super) struct Region(Arc<Mutex<Data>>);

#[derive(Debug, Default)]
pub(super) struct Data {
    pub(super) cluster: &'static str,
    pub(super) lineage: u32,
    pub(super) kinds: Vec<&'static str>,
    pub(super) entities: BTreeMap<(String, String), u64>,
    /// Cursors of another epoch get `history-changed`.
    pub(super) epoch: u32,
    /// The version and content of each stored position.
    pub(super) records: BTreeMap<String, (u64, Value)>,
    pub(super) is_cut_off: bool,
    /// The time that a response takes for each entity that it reads.
    pub(super) time_per_entity: Duration,
    /// The code with which reads and merges of an id fail.
    pub(super) failing: BTreeMap<String, &'static str>,
    /// Merges are answered by this other cluster, and have no effect here.
    pub(super) diverted_to: Option<&'static str>,
    pub(super) merged: BTreeSet<String>,
    feed: Vec<(String, String)>,
}

impl Region {
    pub(super) fn new(cluster: &'static str) -> Self {
        Self(Arc::new(Mutex::new(Data { cluster, kinds: vec!["a", "b"], ..Data::default() })))
    }

    pub(super) fn data(&self) -> MutexGuard<'_, Data> {
        self.0.lock()
    }

    pub(super) fn client(&self) -> Client {
        Client::builder("http://region").deadline(Duration::from_secs(2)).build_on(Arc::new(self.clone())).unwrap()
    }

    pub(super) fn write(&self, kind: &str, id: &str, state: u64) {
        self.data().merge(kind, id, state);
    }

    pub(super) fn state(&self, kind: &str, id: &str) -> Option<u64> {
        self.data().entities.get(&(kind.to_owned(), id.to_owned())).copied()
    }
}

impl Network for Region {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'static, Result<Response<Bytes>, String>> {
        let region = self.clone();
        Box::pin(async move {
            let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
            let reading = region.data().time_per_entity * body["ids"].as_array().map_or(0, Vec::len) as u32;
            time::sleep(DELAY + reading).await;
            let mut data = region.data();
            if data.is_cut_off {
                return Err("cut off".to_owned());
            }
            let (status, body) = data.answer(&request);
            let response = Response::builder().status(status).header("content-type", "application/problem+json");
            Ok(response.body(body.to_string().into()).unwrap())
        })
    }

    fn random(&self) -> u64 {
        u64::MAX
    }
}

impl Data {
    fn merge(&mut self, kind: &str, id: &str, state: u64) -> bool {
        let key = (kind.to_owned(), id.to_owned());
        let has_news = self.entities.get(&key) < Some(&state);
        if has_news {
            self.entities.insert(key.clone(), state);
            self.feed.push(key);
        }
        has_news
    }

    fn answer(&mut self, request: &Request<Bytes>) -> (u16, Value) {
        let body: Value = serde_json::from_slice(request.body()).unwrap_or_default();
        let path: Vec<_> = request.uri().path().split('/').skip(2).collect();
        let answer = match (request.method().as_str(), &path[..]) {
            ("GET", ["replicas"]) => {
                json!({ "cluster": self.cluster, "lineage": self.lineage.to_string(), "kinds": self.kinds })
            }
            ("GET", ["replicas", kind]) => self.list(kind, request.uri().query().unwrap()),
            ("POST", ["replicas", kind]) => {
                // Only a part is answered, as when the states are large.
                let results = body["ids"].as_array().unwrap().iter().take(3).map(|id| self.read(kind, id));
                json!({ "cluster": self.cluster, "results": results.collect::<Vec<_>>() })
            }
            ("PATCH", ["replicas", kind]) => {
                let results: Vec<_> =
                    body["replicas"].as_array().unwrap().iter().map(|one| self.take(kind, one)).collect();
                json!({ "cluster": self.diverted_to.unwrap_or(self.cluster), "results": results })
            }
            ("POST", ["feed"]) => return self.page(&body),
            ("GET", ["entities", "berth-replication", id]) => match self.records.get(*id) {
                Some((version, record)) => json!({ "version": version, "state": record }),
                None => return (404, json!({ "code": "not-found" })),
            },
            ("POST", ["entities", "berth-replication", id, "store"]) => {
                let stored = self.records.entry((*id).to_owned()).or_default();
                *stored = (stored.0 + 1, body["record"].clone());
                json!({ "version": stored.0 })
            }
            other => panic!("{other:?}"),
        };
        (200, answer)
    }

    fn list(&self, kind: &str, query: &str) -> Value {
        let parameter = |name| query.split('&').find_map(|pair| pair.strip_prefix(name));
        let (limit, after) = (parameter("limit=").unwrap().parse().unwrap(), parameter("cursor=").unwrap_or(""));
        let ids = self.entities.keys().filter(|key| key.0 == kind && key.1.as_str() > after).map(|key| &key.1);
        let ids: Vec<_> = ids.take(limit).collect();
        json!({ "cluster": self.cluster, "ids": ids, "next": ids.get(limit - 1) })
    }

    fn read(&self, kind: &str, id: &Value) -> Value {
        let id = id.as_str().unwrap();
        match (self.failing.get(id), self.entities.get(&(kind.to_owned(), id.to_owned()))) {
            (None, Some(state)) => json!({ "id": id, "state": state }),
            (code, _) => json!({ "id": id, "code": code.unwrap_or(&"not-found") }),
        }
    }

    fn take(&mut self, kind: &str, replica: &Value) -> Value {
        let id = replica["id"].as_str().unwrap();
        if let Some(code) = self.failing.get(id) {
            return json!({ "id": id, "code": code });
        }
        self.merged.insert(id.to_owned());
        let changed = self.diverted_to.is_some() || self.merge(kind, id, replica["state"].as_u64().unwrap());
        json!({ "id": id, "changed": changed })
    }

    fn page(&self, body: &Value) -> (u16, Value) {
        let filter = format!("{}{}{}", self.cluster, self.epoch, body["kind"]);
        let start = match body["cursor"].as_str().map(|cursor| cursor.strip_prefix(&filter)) {
            None => self.feed.len(),
            Some(Some(index)) => index.parse().unwrap(),
            Some(None) => return (410, json!({ "code": "history-changed" })),
        };
        let end = self.feed.len().min(start + body["limit"].as_u64().unwrap() as usize);
        let selected =
            self.feed[start..end].iter().filter(|key| body["kind"].as_array().unwrap().contains(&json!(key.0)));
        let events =
            selected.map(|(kind, id)| json!({ "kind": kind, "id": id, "type": "berth-summary" })).collect::<Vec<_>>();
        (200, json!({ "events": events, "cursor": format!("{filter}{end}"), "caughtUp": end == self.feed.len() }))
    }
}
