//! `/v1/replicas`, through which `berth-connect replicate` copies replicated kinds between clusters.

use berth_shared::auth::Principal;
use berth_shared::ids::ClusterId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use bytes::{BufMut, Bytes, BytesMut};
use http::request::Parts;
use http::{Method, Response};
use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::answer::{json_response, put_json, put_text};
use super::path::Replicas;
use super::prefer::Preferences;
use super::{Api, Body, accept, header, listing, query_string, reads, uncached};
use crate::admission::{Class, Sort};
use crate::nodes::Nodes;
use crate::operations::body::{self, RequestBody};
use crate::operations::parse::entity_key;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::query::ListRequest;
use crate::operations::replication::{BATCH_MAX, Merged, Overview, Peer, REPLICA_BYTES_MAX};

/// Maximum size of a batch. The replicas of one answer to a batch of reads always fit.
const BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The body of a batch of reads.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadBatch {
    ids: Vec<String>,
}

/// The body of a batch of merges.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MergeBatch<'a> {
    #[serde(borrow)]
    replicas: Vec<Merge<'a>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Merge<'a> {
    id: String,
    #[serde(borrow)]
    state: &'a RawValue,
}

impl<N: Nodes> Api<N> {
    pub(super) async fn replicas(
        &self,
        resource: &Replicas<'_>,
        parts: &Parts,
        body: &mut impl RequestBody,
        principal: &Principal,
        traceparent: &str,
    ) -> Result<Response<Body>, Problem> {
        accept::check_json(&parts.headers)?;
        let time = Preferences::of(&parts.headers).deadline();
        let peer = Peer { principal, deadline: self.operations.seams.clock.now() + time, traceparent };
        let bytes_max = match (resource, &parts.method) {
            (_, method) if reads(method) => return self.read_replicas(resource, parts, peer).await.map(respond),
            (Replicas::Kind(_), &Method::POST | &Method::PATCH) => BATCH_BYTES_MAX,
            (Replicas::Entity(_), &Method::PUT) => REPLICA_BYTES_MAX,
            _ => {
                let allow = resource.allow();
                return Err(Problem::method_not_allowed(allow, format!("this path supports only {allow}")));
            }
        };
        header::check_content(&parts.headers)?;
        // Before the body is read, so that bodies in memory are bounded too.
        let _permit = self.operations.entrance.admit()?;
        let sort = if parts.method == Method::POST { Sort::ReplicaReads } else { Sort::ReplicaMerges };
        let _batch = match resource {
            Replicas::Kind(kind) => Some(self.operations.entrance.admit_replicas(Class::new(sort, kind))?),
            Replicas::All | Replicas::Entity(_) => None,
        };
        let body = self.operations.receive(body, bytes_max, time).await.map_err(|it| with_limit(it, bytes_max))?;
        self.send_replicas(resource, parts, &body::without_mark(&body)?, peer).await.map(respond)
    }

    /// Serves the requests without a body.
    async fn read_replicas(&self, resource: &Replicas<'_>, parts: &Parts, peer: Peer<'_>) -> Result<Bytes, Problem> {
        let json = match resource {
            Replicas::All => {
                query_string::none(parts.uri.query())?;
                let Overview { cluster, lineage, kinds } = self.operations.replication.overview(peer).await?;
                json!({"cluster": cluster.to_string(), "lineage": format!("{lineage:016x}"), "kinds": kinds})
            }
            Replicas::Kind(kind) => {
                let [limit, cursor] = query_string::parameters(parts.uri.query(), ["limit", "cursor"])?;
                let paging = listing::paging(limit.as_deref(), cursor, &mut Vec::new())?;
                let request = ListRequest { kind: kind.to_string(), prefix: String::new(), paging };
                let (cluster, (ids, next)) = self.operations.replication.list_replicas(&request, peer).await?;
                json!({"cluster": cluster.to_string(), "ids": ids, "next": next})
            }
            Replicas::Entity(key) => {
                let (consistency, _permit) = (consistency(parts)?, self.operations.entrance.admit()?);
                return self.operations.replication.read_replica(key, consistency, peer).await;
            }
        };
        Ok(json.to_string().into())
    }

    /// Serves the requests with a body.
    async fn send_replicas(
        &self,
        resource: &Replicas<'_>,
        parts: &Parts,
        body: &[u8],
        peer: Peer<'_>,
    ) -> Result<Bytes, Problem> {
        if let (Replicas::Kind(kind), &Method::POST) = (resource, &parts.method) {
            let keys = parse_reads(kind, body)?;
            let (cluster, results) =
                self.operations.replication.read_replicas(&keys, consistency(parts)?, peer).await?;
            return Ok(batch(cluster, keys.iter().zip(results), |out, state| {
                out.put_slice(b"\"state\":");
                put_json(out, &state);
            }));
        }
        query_string::none(parts.uri.query())?;
        match resource {
            Replicas::Kind(kind) => {
                let replicas = parse_merges(kind, body)?;
                let (cluster, results) = self.operations.replication.merge_replicas(&replicas, peer).await?;
                Ok(batch(cluster, replicas.iter().map(|(key, _)| key).zip(results), put_merged))
            }
            Replicas::Entity(key) => {
                Ok(json!(self.operations.replication.merge_replica(key, body, peer).await?).to_string().into())
            }
            Replicas::All => Err(Problem::invalid("this path takes no body")),
        }
    }
}

/// Parses a batch of reads.
pub(super) fn parse_reads(kind: &str, body: &[u8]) -> Result<Vec<EntityKey>, Problem> {
    let ReadBatch { ids } = serde_json::from_slice(body).map_err(|error| malformed(r#"{"ids":["a"]}"#, &error))?;
    check_count(ids.len())?;
    ids.iter().map(|id| entity_key(kind, id)).collect()
}

/// Parses a batch of merges.
pub(super) fn parse_merges<'a>(kind: &str, body: &'a [u8]) -> Result<Vec<(EntityKey, &'a [u8])>, Problem> {
    let example = r#"{"replicas":[{"id":"a","state":...}]}"#;
    let MergeBatch { replicas } = serde_json::from_slice(body).map_err(|error| malformed(example, &error))?;
    check_count(replicas.len())?;
    replicas.into_iter().map(|Merge { id, state }| Ok((entity_key(kind, &id)?, state.get().as_bytes()))).collect()
}

fn malformed(example: &str, error: &serde_json::Error) -> Problem {
    let (line, column) = (error.line(), error.column());
    Problem::invalid(format!("the body must be JSON like {example}, and differs at line {line}, column {column}"))
}

fn check_count(count: usize) -> Result<(), Problem> {
    if (1..=BATCH_MAX).contains(&count) {
        return Ok(());
    }
    Err(Problem::invalid(format!("a batch must have 1 to {BATCH_MAX} entities, and this one has {count}")))
}

fn consistency(parts: &Parts) -> Result<Consistency, Problem> {
    match query_string::state(parts.uri.query())? {
        Consistency::Session { .. } => {
            Err(Problem::invalid("replicas have no sessions; consistency must be linearizable, strict or stale"))
        }
        consistency => Ok(consistency),
    }
}

/// States this route's own limit in the refusal of a large body.
fn with_limit(problem: Problem, bytes_max: usize) -> Problem {
    match problem.code() {
        ProblemCode::Shared(code @ Code::TooLarge) => {
            Problem::new(code, format!("the body is larger than {} MiB", bytes_max >> 20))
        }
        _ => problem,
    }
}

fn respond(json: Bytes) -> Response<Body> {
    uncached(json_response(json))
}

/// The answer to a batch. `put` writes the members of a successful result.
fn batch<'a, T>(
    cluster: ClusterId,
    results: impl Iterator<Item = (&'a EntityKey, Result<T, Problem>)>,
    put: impl Fn(&mut BytesMut, T),
) -> Bytes {
    let mut out = BytesMut::from(format!(r#"{{"cluster":"{cluster}","results":["#).as_bytes());
    for (position, (key, result)) in results.enumerate() {
        out.put_slice(if position == 0 { br#"{"id":""# } else { br#",{"id":""# });
        put_text(&mut out, key.id());
        out.put_slice(b"\",");
        match result.map_err(Problem::into_content) {
            Ok(found) => put(&mut out, found),
            Err(problem) => {
                out.put_slice(format!(r#""code":"{}","detail":""#, problem.code.as_str()).as_bytes());
                put_text(&mut out, &problem.detail);
                out.put_u8(b'"');
            }
        }
        out.put_u8(b'}');
    }
    out.put_slice(b"]}");
    out.freeze()
}

fn put_merged(out: &mut BytesMut, Merged { changed, diverged }: Merged) {
    out.put_slice(format!(r#""changed":{changed},"diverged":{diverged}"#).as_bytes());
}
