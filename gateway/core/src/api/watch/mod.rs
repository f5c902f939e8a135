//! `POST /v1/watch`: the live states of many entities, and live queries, in one event stream. Browsers open only six HTTP/1.1
//! connections to a host, so a page cannot afford a stream for each.

mod queries;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::tags::Tag;
use berth_shared::telemetry::TraceContext;
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use http::Response;
use http::request::Parts;
use schemars::JsonSchema;
use serde::Deserialize;

pub(super) use self::queries::{Query, query_message, query_refusal};

use self::queries::{NAME_BYTES_MAX, QUERIES_MAX};
use super::answer::{put_history, put_json, put_number, put_text};
use super::{Api, Body, header, live, problem, query_string};
use crate::nodes::Nodes;
use crate::operations::body::{self, BODY_BYTES_MAX, RequestBody};
use crate::operations::guard;
use crate::operations::parse::{check_kind, entity_key};
use crate::operations::problem::Problem;
use crate::operations::query::Snapshot;

pub(super) const PATH: &str = "/v1/watch";
/// Limit on the entities of one watch.
const ENTITIES_MAX: usize = 256;

/// The entities and queries to watch, of which there must be at least one.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WatchRequest")]
pub(super) struct Request {
    /// Each entity may appear once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = ENTITIES_MAX))]
    entities: Vec<WatchedEntity>,
    /// Live queries and live totals. Each name may appear once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = QUERIES_MAX))]
    queries: Vec<Query>,
}

/// An entity to watch, which need not exist yet.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct WatchedEntity {
    pub(super) kind: String,
    pub(super) id: String,
    /// Has no effect, because a release can change a state within a version. Clients of 0.7.0 send it.
    #[serde(default, rename = "version", skip_serializing_if = "Option::is_none")]
    pub(super) _version: Option<Version>,
}

impl Request {
    /// Parses a body. Invalid names pass, because they must not keep a page from watching its other entities.
    pub(super) fn parse(json: &[u8]) -> Result<Self, Problem> {
        let example = r#"{"entities":[{"kind":"cart","id":"alice"}]}"#;
        let request: Self = serde_json::from_slice(json)
            .map_err(|error| Problem::invalid(format!("the body must be like {example}: {error}")))?;
        let count = request.entities.len();
        if count > ENTITIES_MAX || (count == 0 && request.queries.is_empty()) {
            return Err(Problem::invalid(format!(
                "a watch takes 1 to {ENTITIES_MAX} entities, and this one has {count}; use several watches for more"
            )));
        }
        let mut seen = BTreeSet::new();
        if let Some(place) = request.entities.iter().position(|named| !seen.insert((&named.kind, &named.id))) {
            return Err(Problem::invalid(format!("/entities/{place} repeats an earlier entity; list each one once")));
        }
        request.check_queries()?;
        Ok(request)
    }

    fn check_queries(&self) -> Result<(), Problem> {
        let count = self.queries.len();
        if count > QUERIES_MAX {
            return Err(Problem::invalid(format!(
                "a watch takes up to {QUERIES_MAX} queries, and this one has {count}; use several watches for more"
            )));
        }
        let mut seen = BTreeSet::new();
        for (place, query) in self.queries.iter().enumerate() {
            if !(1..=NAME_BYTES_MAX).contains(&query.name.len()) || !seen.insert(&query.name) {
                return Err(Problem::invalid(format!(
                    "/queries/{place} needs a name of 1 to {NAME_BYTES_MAX} bytes that no other query has"
                )));
            }
        }
        Ok(())
    }

    /// Parses the paths of the queries, as a watch does when it begins.
    #[cfg(any(test, fuzzing))]
    pub(super) fn parse_paths(&self) {
        self.queries.iter().for_each(|query| drop(query.parse()));
    }
}

impl<N: Nodes> Api<N> {
    /// Responds at once, and streams the states as they are read. So a shard without an owner delays only its own entities.
    pub(super) async fn watch(
        &self,
        parts: &Parts,
        body: &mut impl RequestBody,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let operations = &self.operations;
        query_string::none(parts.uri.query())?;
        header::check_content(&parts.headers)?;
        // Owners serve the entities, so only queries use the session.
        header::session(&parts.headers)?;
        // Before the body is read, so that bodies in memory are bounded too.
        let permit = operations.entrance.admit()?;
        let json = operations.receive(body, BODY_BYTES_MAX, Duration::MAX).await?;
        let request = Request::parse(&body::without_mark(&json)?)?;
        let response = self.begin_watch(request, parts, principal, traceparent)?;
        drop(permit);
        self.wait_for_proxy(parts).await;
        Ok(response)
    }

    fn begin_watch(
        &self,
        request: Request,
        parts: &Parts,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        let permit = self.operations.limits.enter_stream(principal)?;
        let trace_id = TraceContext::parse(traceparent).map_or(0, |context| context.parent.trace_id());
        let (mut wanted, mut refusals) = (Vec::new(), Vec::new());
        for named in &request.entities {
            match self.admit_to_watch(named, parts, principal) {
                Ok(entity) => wanted.push(entity),
                Err(problem) => refusals.push(refusal(&named.kind, &named.id, problem, trace_id)),
            }
        }
        let permit = permit.watching(self.operations.limits.hold_watched(principal, &wanted)?);
        let changes = self.operations.watches.watch(wanted, principal, &[])?;
        let changes = changes.map(move |update| message(&update.key, update.snapshot, None, trace_id));
        let watch_query = |query| self.watch_query(query, parts, principal, (traceparent, trace_id), Arc::default());
        let queries = request.queries.iter().map(watch_query);
        // Entities and queries take turns, so a busy one cannot starve the others.
        let changes = stream::select(changes, stream::select_all(queries));
        let pieces = stream::iter(refusals).chain(changes).map(|json| live::message("", &json)).boxed();
        Ok(live::response(self.event_stream_within(None, parts, principal, permit, &[], pieces), None, None))
    }

    pub(super) fn admit_to_watch(
        &self,
        named: &WatchedEntity,
        parts: &Parts,
        principal: &Principal,
    ) -> Result<EntityKey, Problem> {
        check_kind(&named.kind)?;
        let key = entity_key(&named.kind, &named.id)?;
        guard::authorize_or_use(
            &self.operations.guard,
            principal,
            Role::Read,
            Target::Entity(&key),
            &guard::about(parts),
        )?;
        Ok(key)
    }
}

/// `{"kind","id","version","history"?,"state"?,"deleted"?}`, `{"kind","id","stale"}`, or a refusal. A `patch` takes the place of
/// the state.
pub(super) fn message(key: &EntityKey, snapshot: Snapshot, patch: Option<Bytes>, trace_id: u128) -> Bytes {
    let kind = key.kind();
    let id = key.id();
    let mut out = begin(kind, id);
    match snapshot {
        Snapshot::Absent => put_number(&mut out, ",\"version\":", 0),
        Snapshot::State(tag, state) => {
            put_tag(&mut out, tag);
            out.put_slice(if patch.is_some() { b",\"patch\":" } else { b",\"state\":" });
            put_json(&mut out, &patch.unwrap_or(state));
        }
        Snapshot::Deleted(tag) => {
            put_tag(&mut out, tag);
            out.put_slice(b",\"deleted\":true");
        }
        Snapshot::Stale => out.put_slice(b",\"stale\":true"),
        Snapshot::Refused(Code::UnknownKind, detail) => {
            let problem = Problem::new(Code::UnknownKind, detail).with_hint("GET /v1/kinds lists the kinds");
            return refusal(kind, id, problem, trace_id);
        }
        Snapshot::Refused(code, detail) => return refusal(kind, id, Problem::new(code, detail), trace_id),
    }
    out.put_u8(b'}');
    out.freeze()
}

fn put_tag(out: &mut BytesMut, Tag { version, history }: Tag) {
    put_number(out, ",\"version\":", version);
    put_history(out, history);
}

/// `{"kind","id","problem"}`
pub(super) fn refusal(kind: &str, id: &str, problem: Problem, trace_id: u128) -> Bytes {
    problem.log(trace_id);
    let mut out = begin(kind, id);
    put_problem(&mut out, ",\"problem\":", problem, trace_id);
    out.put_u8(b'}');
    out.freeze()
}

/// `{"kind","id","stale","cause"}`
pub(super) fn postponed(kind: &str, id: &str, cause: Problem, trace_id: u128) -> Bytes {
    let mut out = begin(kind, id);
    put_problem(&mut out, ",\"stale\":true,\"cause\":", cause, trace_id);
    out.put_u8(b'}');
    out.freeze()
}

fn put_problem(out: &mut BytesMut, before: &str, problem: Problem, trace_id: u128) {
    out.put_slice(before.as_bytes());
    out.put_slice(&problem::document(&problem.into_content(), PATH, trace_id));
}

fn begin(kind: &str, id: &str) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_slice(b"{\"kind\":\"");
    put_text(&mut out, kind);
    out.put_slice(b"\",\"id\":\"");
    put_text(&mut out, id);
    out.put_u8(b'"');
    out
}
