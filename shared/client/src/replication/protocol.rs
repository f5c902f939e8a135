//! The requests of a replicator to one cluster, and their JSON. States stay text, so fields of later releases pass unchanged.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;

use super::error::{Error, Side};
use super::record::Record;
use crate::answer::{self, Outcome, State};
use crate::call::Call;
use crate::client::Client;
use crate::feed::Feed;
use crate::problem::Code;
use crate::read::Consistency;

/// The number of entities that one request may read or merge.
pub(super) const BATCH_MAX: usize = 256;
/// The number of entities in a page of the feed or of a listing.
pub(super) const PAGE_MAX: usize = 1000;
const RECORD_KIND: &str = "berth-replication";
/// An idle source ends a round this often, which keeps the lag low.
const FEED_WAIT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Cluster {
    client: Client,
    pub(super) side: Side,
    /// Replaces the client's time limits for reads and merges.
    patience: Option<Duration>,
}

/// The response to `GET /v1/replicas`.
#[derive(Debug, Deserialize)]
pub(super) struct Description {
    pub(super) cluster: String,
    pub(super) lineage: String,
    pub(super) kinds: BTreeSet<String>,
}

/// A page of the ids of a kind, including those of deleted entities.
#[derive(Debug, Deserialize)]
pub(super) struct Listing {
    cluster: String,
    pub(super) ids: Vec<String>,
    pub(super) next: Option<String>,
}

/// An event in the feed, without its data.
#[derive(Debug, Deserialize)]
pub(super) struct Changed {
    pub(super) kind: String,
    pub(super) id: String,
    #[serde(rename = "type")]
    pub(super) event_type: String,
}

#[derive(Debug, Serialize)]
pub(super) struct Replica {
    pub(super) id: String,
    pub(super) state: Box<RawValue>,
}

/// The result of reading or merging one entity. It has failed if there is a `code`.
#[derive(Debug, Deserialize)]
pub(super) struct Item {
    pub(super) id: String,
    pub(super) code: Option<String>,
    #[serde(default)]
    pub(super) detail: String,
    pub(super) state: Option<Box<RawValue>>,
    pub(super) changed: Option<bool>,
    #[serde(default)]
    pub(super) diverged: bool,
}

#[derive(Debug, Deserialize)]
struct Batch {
    cluster: String,
    results: Vec<Item>,
}

impl Cluster {
    pub(super) fn new(client: Client, side: Side) -> Self {
        Self { client, side, patience: None }
    }

    /// The same cluster with the longest time limit that a gateway takes, for one large entity on a slow link.
    pub(super) fn patient(&self) -> Self {
        Self { patience: Some(Duration::from_secs(30)), ..self.clone() }
    }

    pub(super) fn random(&self) -> u64 {
        self.client.shared.transport.random()
    }

    pub(super) async fn describe(&self) -> Result<Description, Error> {
        self.ask(&Call::new(Method::GET, &["replicas"])).await.map_err(|error| match error {
            Error::Request(side, error) if error.problem().is_some_and(|problem| problem.status == 404) => {
                Error::Unsupported(side)
            }
            error => error,
        })
    }

    /// The feed of `kinds`. It names each changed entity once, however often that has changed, unless `has_events` is set.
    pub(super) fn feed(&self, kinds: &[String], limit: usize, has_events: bool) -> Feed {
        let mut feed = kinds.iter().fold(self.client.session().feed(), Feed::kind).limit(limit as u32).wait(FEED_WAIT);
        feed.parameters.view = (!has_events).then_some("keys");
        feed
    }

    /// Returns the next page's entities, its cursor, and whether the reader has caught up.
    pub(super) async fn changes(&self, feed: &mut Feed) -> Result<(Vec<Changed>, String, bool), Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Page {
            events: Vec<Changed>,
            cursor: String,
            caught_up: bool,
        }
        let page: Page = feed.fetch().await.and_then(|page| answer::json(&page)).map_err(|error| self.failed(error))?;
        feed.advance(&page.cursor, page.caught_up).map_err(|error| self.failed(error))?;
        Ok((page.events, page.cursor, page.caught_up))
    }

    pub(super) async fn ids(
        &self,
        cluster: &str,
        kind: &str,
        cursor: Option<&str>,
        limit: usize,
    ) -> Result<Listing, Error> {
        let mut call = Call::new(Method::GET, &["replicas", kind]);
        call.parameter("limit", &limit.to_string());
        if let Some(cursor) = cursor {
            call.parameter("cursor", cursor);
        }
        let listing: Listing = self.ask(&call).await?;
        self.check(cluster, &listing.cluster).map(|()| listing)
    }

    /// Reads the first of `ids`, and as many more as fit into a response.
    pub(super) async fn read(
        &self,
        cluster: &str,
        kind: &str,
        ids: &[String],
        consistency: Consistency,
    ) -> Result<Vec<Item>, Error> {
        let mut call = Call::new(Method::POST, &["replicas", kind]);
        (call.consistency, call.attempt, call.deadline) = (consistency, self.patience, self.patience);
        call.set_body(&json!({ "ids": ids })).map_err(|error| self.failed(error))?;
        let items = self.batch(cluster, &call).await?;
        let is_prefix =
            (1..=ids.len()).contains(&items.len()) && items.iter().zip(ids).all(|(item, id)| item.id == *id);
        match is_prefix && items.iter().all(|item| item.code.is_some() || item.state.is_some()) {
            true => Ok(items),
            false => Err(self.unexpected("the states are not those that were asked for")),
        }
    }

    pub(super) async fn merge(&self, cluster: &str, kind: &str, replicas: &[Replica]) -> Result<Vec<Item>, Error> {
        #[derive(Serialize)]
        struct Body<'a> {
            replicas: &'a [Replica],
        }
        let mut call = Call::new(Method::PATCH, &["replicas", kind]);
        (call.attempt, call.deadline) = (self.patience, self.patience);
        call.set_body(&Body { replicas }).map_err(|error| self.failed(error))?;
        let items = self.batch(cluster, &call).await?;
        let is_whole = items.iter().map(|item| &item.id).eq(replicas.iter().map(|replica| &replica.id));
        match is_whole && items.iter().all(|item| item.code.is_some() || item.changed.is_some()) {
            true => Ok(items),
            false => Err(self.unexpected("the results are not those of the states that were sent")),
        }
    }

    /// Returns `None` if there is no record, or one of an unknown layout.
    pub(super) async fn load(&self, id: &str) -> Result<Option<Record>, Error> {
        Ok(self.load_as(id).await?.map(|(_, record)| record))
    }

    /// The same for any layout, with the entity's version.
    pub(super) async fn load_as<T: DeserializeOwned>(&self, id: &str) -> Result<Option<(u64, T)>, Error> {
        match self.ask::<State>(&Call::new(Method::GET, &["entities", RECORD_KIND, id])).await {
            Ok(stored) => Ok(stored.state_as().ok().map(|state| (stored.version, state))),
            Err(error) if matches!(error.code(), Some(Code::NotFound | Code::Deleted)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the record's new version. The call has no idempotency key, because a repetition is harmless, and a client's keys
    /// are stored for a day.
    pub(super) async fn store(&self, id: &str, record: &impl Serialize) -> Result<u64, Error> {
        let mut call = Call::new(Method::POST, &["entities", RECORD_KIND, id, "store"]);
        call.wants_state = false;
        call.set_body(&json!({ "record": record })).map_err(|error| self.failed(error))?;
        Ok(self.ask::<Outcome>(&call).await?.version)
    }

    async fn batch(&self, cluster: &str, call: &Call) -> Result<Vec<Item>, Error> {
        let batch: Batch = self.ask(call).await?;
        self.check(cluster, &batch.cluster).map(|()| batch.results)
    }

    /// A response counts only if it comes from the expected cluster. A load balancer may send some requests to another region.
    fn check(&self, expected: &str, found: &str) -> Result<(), Error> {
        match found == expected {
            true => Ok(()),
            false => Err(self.unexpected(&format!("it comes from the cluster {found} instead of {expected}"))),
        }
    }

    /// Each call has a session of its own, because all reads are at owners, and a token of one cluster means nothing to its successor.
    async fn ask<T: DeserializeOwned>(&self, call: &Call) -> Result<T, Error> {
        let answered = self.client.session().call(call).await;
        answered.and_then(|answered| answer::json(&answered)).map_err(|error| self.failed(error))
    }

    fn failed(&self, error: crate::Error) -> Error {
        Error::of_request(self.side, error)
    }

    fn unexpected(&self, why: &str) -> Error {
        self.failed(crate::Error::Unexpected(why.to_owned()))
    }
}
