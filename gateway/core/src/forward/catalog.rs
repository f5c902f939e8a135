//! Fetches and caches what nodes know about a kind: the schema of its state, and its indexes. Nodes may differ during a rolling
//! update, so all owners are asked. The result only guides the choice of an index; each node checks the index that a request names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::protocol::access::{SHOWN_KEYWORD, is_shown};
use berth_shared::protocol::message::{Request, Response};
use berth_shared::protocol::peer;
use berth_shared::protocol::query::{self, Definition, FieldError, FieldPath, Layout, TypedField};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::scatter::Failure;
use super::{ATTEMPT_TIME_MIN, Acting, Forward};
use crate::nodes::Nodes;

/// Age at which a catalog is fetched again, which bounds how long a new and better index stays unused.
const AGE_MAX: Duration = Duration::from_secs(5);
/// Time that the other nodes get once one has answered, so that a dead node delays a query only briefly.
const GRACE: TimeLimit = TimeLimit::from_millis(200).plus_trips(2);

/// The schemas and indexes of one kind on all nodes that have answered.
#[derive(Debug)]
pub(crate) struct Catalog {
    /// The different schemas of the state; more than one only during a rolling update.
    schemas: Vec<serde_json::Value>,
    /// The different indexes, ascending, each with whether all nodes are ready to serve it.
    pub(crate) indexes: Vec<(Definition, bool)>,
    layouts: BTreeMap<Definition, Layout>,
}

/// Names a catalog.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subject<'a> {
    /// The name of the kind.
    pub(crate) name: &'a str,
    /// True for the catalog of end users, which lacks the hidden fields and their indexes.
    pub(crate) is_for_users: bool,
}

/// The nodes that a catalog is fetched from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asked {
    /// The owners that answer promptly.
    Owners,
    /// Every connected node, each with the time of a whole attempt.
    All,
}

/// The latest catalogs by kind, with the times of their requests. It holds only kinds that a node has confirmed.
#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<BTreeMap<Key, (Arc<Catalog>, BootInstant)>>);

/// An owned [`Subject`].
type Key = (String, bool);

impl Subject<'_> {
    fn key(self) -> Key {
        (self.name.to_owned(), self.is_for_users)
    }
}

impl Catalog {
    pub(crate) fn of(nodes: &[query::Catalog]) -> Self {
        let schemas: BTreeSet<&str> = nodes.iter().map(|node| node.schema.as_str()).collect();
        let declared: BTreeSet<_> =
            nodes.iter().flat_map(|node| &node.indexes).map(|index| &index.definition).collect();
        let is_ready = |wanted: &Definition| {
            nodes
                .iter()
                .all(|node| node.indexes.iter().any(|index| index.is_complete && index.definition.covers(wanted)))
        };
        let catalog = Self {
            schemas: schemas.into_iter().filter_map(|schema| serde_json::from_str(schema).ok()).collect(),
            indexes: declared.iter().map(|&definition| (definition.clone(), is_ready(definition))).collect(),
            layouts: BTreeMap::new(),
        };
        let find = |field: &str| catalog.field(field).or_else(|_| untyped(field));
        let layouts = declared.into_iter().filter_map(|index| Some((index.clone(), Layout::new(index, &find).ok()?)));
        Self { layouts: layouts.collect(), ..catalog }
    }

    /// The layout of one of the indexes.
    pub(crate) fn layout(&self, index: &Definition) -> Option<&Layout> {
        self.layouts.get(index)
    }

    /// True for the catalog of end users, if the kind's rules add fields.
    pub(crate) fn differs_by_reader(&self) -> bool {
        self.schemas.iter().any(|schema| schema.get(SHOWN_KEYWORD).is_some())
    }

    /// False if the kind's rules add fields, and this is none of those that every reader sees.
    pub(crate) fn shows_to_all(&self, field: &FieldPath) -> bool {
        let mut lists = self.schemas.iter().filter_map(|schema| schema.get(SHOWN_KEYWORD));
        lists.all(|list| serde_json::from_value::<Vec<String>>(list.clone()).is_ok_and(|shown| is_shown(field, &shown)))
    }

    /// True if the field, in the spelling of indexes, leads into an array in any of the schemas.
    pub(crate) fn is_array(&self, field: &str) -> bool {
        field.contains("[]") && self.field(field).is_ok_and(|field| field.path.is_array())
    }

    /// A field in any spelling, with the values that it has in any of the schemas.
    pub(crate) fn field(&self, spelling: &str) -> Result<TypedField, FieldError> {
        let either = |one: Result<TypedField, _>, other: Result<TypedField, _>| match (one, other) {
            (Ok(one), Ok(other)) if one.name() == other.name() => Ok(one.or(other)),
            (_, Ok(other)) if other.name() == spelling => Ok(other),
            (one, other) => one.or(other),
        };
        let found = self.schemas.iter().map(|schema| TypedField::new(schema, spelling)).reduce(either);
        found.unwrap_or_else(|| untyped(spelling))
    }
}

fn untyped(field: &str) -> Result<TypedField, FieldError> {
    TypedField::new(&serde_json::Value::Bool(true), field)
}

impl<N: Nodes> Forward<N> {
    /// The cached catalog of a kind. Once it is too old, one caller gets `None` and fetches it, while the others continue with it.
    pub(crate) fn cached_catalog(&self, kind: Subject<'_>) -> Option<Arc<Catalog>> {
        let (now, mut cache) = (self.now(), self.catalogs.0.lock());
        let (catalog, requested) = cache.get_mut(&kind.key())?;
        if now.since(*requested) < AGE_MAX {
            return Some(catalog.clone());
        }
        *requested = now;
        None
    }

    /// True if the last catalog of the kind for end users [differs by reader](Catalog::differs_by_reader). Nodes check that again.
    pub(crate) fn differs_by_reader(&self, kind: &str) -> bool {
        let key = Subject { name: kind, is_for_users: true }.key();
        self.catalogs.0.lock().get(&key).is_some_and(|(catalog, _)| catalog.differs_by_reader())
    }

    /// Drops a catalog that a node has contradicted.
    pub(crate) fn forget_catalog(&self, kind: Subject<'_>) {
        self.catalogs.0.lock().remove(&kind.key());
    }

    /// Drops all catalogs after a deployment through this gateway, and tells the receivers of [`Self::deployments`].
    pub(crate) fn note_deployment(&self) {
        self.catalogs.0.lock().clear();
        self.deployed.send_replace(());
    }

    /// Changes with each later deployment through this gateway.
    pub(crate) fn deployments(&self) -> watch::Receiver<()> {
        self.deployed.subscribe()
    }

    /// Asks the nodes for their catalogs of a kind, until at least one has answered.
    pub(crate) async fn fetch_catalog(
        &self,
        kind: Subject<'_>,
        asked: Asked,
        deadline: BootInstant,
    ) -> Result<Arc<Catalog>, Failure> {
        let mut pauses = 0;
        while deadline.since(self.now()) >= ATTEMPT_TIME_MIN {
            let (mut catalogs, mut failure) = (Vec::new(), None);
            for result in self.ask_for_catalogs(kind, asked, pauses, deadline).await {
                match result {
                    Ok(catalog) => catalogs.push(catalog),
                    Err(refused) => failure = Some(refused),
                }
            }
            if !catalogs.is_empty() {
                let catalog = Arc::new(Catalog::of(&catalogs));
                self.catalogs.0.lock().insert(kind.key(), (catalog.clone(), self.now()));
                return Ok(catalog);
            }
            if let Some(failure) = failure {
                self.forget_catalog(kind);
                return Err(failure);
            }
            self.nodes.report_stale_map();
            self.rest(&mut pauses, deadline).await;
        }
        Err(Failure::GivenUp(Code::Unavailable))
    }

    /// Asks the nodes once, and returns the results of those that answer. After the first `turn`, another node is asked too,
    /// because replicas can serve some queries while all owners are gone.
    async fn ask_for_catalogs(
        &self,
        kind: Subject<'_>,
        asked: Asked,
        turn: u32,
        deadline: BootInstant,
    ) -> Vec<Result<query::Catalog, Failure>> {
        let table = self.nodes.table();
        let mut others = if asked == Asked::All { self.nodes.connected() } else { Vec::new() };
        others.extend(if turn > 0 { self.nodes.anyone(turn) } else { None });
        let addresses: BTreeSet<&String> = table.owners().map(|owner| &owner.address).chain(&others).collect();
        let mut until = deadline.min(self.now() + self.attempt_time());
        let mut calls: FuturesUnordered<_> =
            addresses.into_iter().map(|address| self.ask_for_catalog(kind, address, until)).collect();
        let mut results = Vec::new();
        while let Some(Some(result)) = self.seams.spawner.timeout(until.since(self.now()), calls.next()).await {
            if asked == Asked::Owners && matches!(result, Some(Ok(_))) {
                until = until.min(self.now() + self.seams.time(GRACE));
            }
            results.extend(result);
        }
        results
    }

    async fn ask_for_catalog(
        &self,
        kind: Subject<'_>,
        address: &str,
        until: BootInstant,
    ) -> Option<Result<query::Catalog, Failure>> {
        let acting = if kind.is_for_users { Acting::ANY_USER } else { Acting::Trusted };
        let payload = acting.encode(&Request::Query(query::Request::Catalog { kind: kind.name.to_owned() }))?;
        let frame = self.nodes.call(address, payload, until, std::future::pending()).await.ok()?;
        match peer::decode(&frame).ok()? {
            Response::Query(query::Answer::Catalog(catalog)) => Some(Ok(catalog)),
            Response::Refused(refusal)
                if matches!(refusal.code, Code::UnknownKind | Code::Forbidden | Code::NeedsUpdate) =>
            {
                Some(Err(Failure::Refused(refusal.code, refusal.detail.to_owned())))
            }
            _ => None,
        }
    }
}
