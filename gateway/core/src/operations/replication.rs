//! The operations with which other regions replicate: the cluster's lineage, listings with tombstones, and reads and merges of
//! replicas, one at a time or in batches. A replica is JSON that only nodes understand.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::ids::ClusterId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{Consistency, Response};
use berth_shared::protocol::replicas::{NOT_REPLICATED, lineage};
use berth_shared::seam::BootInstant;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use serde::{Deserialize, Serialize};

use super::admitting::Entrance;
use super::listing::{self, cursor};
use super::problem::{Problem, ProblemCode};
use super::query::ListRequest;
use super::session::Session;
use super::{BAD_NODE_RESPONSE, refused};
use crate::admission::{Access, Class, Sort, as_admitted};
use crate::forward::listing::Listing;
use crate::forward::{Forward, Reply};
use crate::nodes::Nodes;

/// Maximum number of entities in a batch.
pub(crate) const BATCH_MAX: usize = 256;
/// A batch of reads ends with the replica that takes it past this size.
const READ_BYTES_MAX: usize = 1024 * 1024;
/// Maximum size of a replica in a request. It leaves room in a frame, and nodes apply the exact limit to the merged state.
pub(crate) const REPLICA_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Requests to nodes that one batch has in flight. Reads have fewer, because their answers may be large.
const READS_AT_ONCE: usize = 16;
const MERGES_AT_ONCE: usize = 64;

/// The sender of a request, and the time that it allows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer<'a> {
    pub(crate) principal: &'a Principal,
    pub(crate) deadline: BootInstant,
    pub(crate) traceparent: &'a str,
}

/// What a connector compares in every round.
#[derive(Debug)]
pub(crate) struct Overview {
    pub(crate) cluster: ClusterId,
    /// Changes whenever the cluster may have lost writes.
    pub(crate) lineage: u64,
    pub(crate) kinds: BTreeSet<String>,
}

/// The effect of a merge.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Merged {
    pub(crate) changed: bool,
    /// Both sides had the same version vector and different fields, which shows that a region has lost writes unnoticed.
    #[serde(default)]
    pub(crate) diverged: bool,
}

/// A result, with the cluster that all of it comes from.
pub(crate) type FromCluster<T> = Result<(ClusterId, T), Problem>;

/// Serves the connectors that replicate to and from other regions.
#[derive(Debug)]
pub(crate) struct Replication<N> {
    forward: Arc<Forward<N>>,
    entrance: Arc<Entrance<N>>,
}

impl<N: Nodes> Replication<N> {
    pub(super) fn new(forward: &Arc<Forward<N>>, entrance: &Arc<Entrance<N>>) -> Self {
        Self { forward: forward.clone(), entrance: entrance.clone() }
    }

    /// Asks all owners for their origins and kinds.
    pub(crate) async fn overview(&self, peer: Peer<'_>) -> Result<Overview, Problem> {
        let class = Class::new(Sort::Queries, "");
        let (_search, time) = self.entrance.admit_search(class, None, peer.principal, self.time_left(peer)).await?;
        let replacements = self.forward.nodes().replacements();
        let mut survey = self.forward.survey(time).await?;
        survey.kinds.retain(|kind| peer.principal.grants.allow(Role::Replicate, Target::Kind(kind)));
        Ok(Overview {
            cluster: self.cluster_since(replacements)?,
            lineage: lineage(&survey.origins),
            kinds: survey.kinds,
        })
    }

    /// Lists a page of ids, deleted entities included, with the cursor of the next page.
    pub(crate) async fn list_replicas(
        &self,
        request: &ListRequest,
        peer: Peer<'_>,
    ) -> FromCluster<(Vec<String>, Option<String>)> {
        let (after, limit) = (listing::begin(request)?, request.paging.checked_limit()?);
        let class = Class::new(Sort::Queries, &request.kind).with_page(request.paging.limit.into());
        let (_search, time) = self.entrance.admit_search(class, None, peer.principal, self.time_left(peer)).await?;
        let replacements = self.forward.nodes().replacements();
        let (kind, traceparent) = (&*request.kind, peer.traceparent);
        let listing = Listing {
            acting: crate::forward::Acting::Trusted,
            kind,
            prefix: "",
            after: &after,
            limit,
            state_bytes_max: None,
            is_of_replicas: true,
            traceparent,
        };
        let page = self.forward.list(listing, time).await?;
        let next = page.more_after.map(|after| cursor::encode(kind, "", &after));
        Ok((self.cluster_since(replacements)?, (page.entities.into_iter().map(|entry| entry.id).collect(), next)))
    }

    /// Reads one replica. The request must be admitted.
    pub(crate) fn read_replica<'a>(
        &'a self,
        key: &'a EntityKey,
        consistency: Consistency,
        peer: Peer<'a>,
    ) -> BoxFuture<'a, Result<Bytes, Problem>> {
        let read = async move {
            let _permit = self.entrance.admit_entity(key, Access::Read)?;
            let reply = self.forward.replica(key, consistency, peer.traceparent, self.time_left(peer)).await;
            let reply = reply.map_err(Problem::given_up)?;
            match reply.response() {
                Response::State { state, .. } => Ok(reply.part(state)),
                _ => Err(self.refusal(&reply, Code::Unavailable)),
            }
        };
        read.boxed()
    }

    /// Merges one replica. The request must be admitted.
    pub(crate) fn merge_replica<'a>(
        &'a self,
        key: &'a EntityKey,
        replica: &'a [u8],
        peer: Peer<'a>,
    ) -> BoxFuture<'a, Result<Merged, Problem>> {
        let merge = async move {
            if replica.len() > REPLICA_BYTES_MAX {
                return Err(Problem::new(Code::TooLarge, "the replica is larger than any state may be"));
            }
            let _permit = self.entrance.admit_entity(key, Access::Command)?;
            let (principal, time) = (&peer.principal.name, self.time_left(peer));
            let reply = match self.forward.merge(key, replica, principal, peer.traceparent, time).await {
                Ok(reply) => reply,
                Err(code @ Code::UnknownOutcome) => {
                    return Err(Problem::new(code, "the replica may or may not have been merged; send it again"));
                }
                Err(code) => return Err(Problem::given_up(code)),
            };
            match reply.response() {
                Response::Executed(executed) => serde_json::from_slice(executed.reply)
                    .map_err(|_| Problem::new(Code::UnknownOutcome, BAD_NODE_RESPONSE)),
                _ => Err(self.refusal(&reply, Code::UnknownOutcome)),
            }
        };
        merge.boxed()
    }

    /// Reads the first of these replicas, up to a limit on their size. The batch must be admitted.
    pub(crate) async fn read_replicas(
        &self,
        keys: &[EntityKey],
        consistency: Consistency,
        peer: Peer<'_>,
    ) -> FromCluster<Vec<Result<Bytes, Problem>>> {
        let class = Class::new(Sort::ReplicaReads, keys.first().map_or("", EntityKey::kind));
        let _turn = self.entrance.admit_search(class, None, peer.principal, self.time_left(peer)).await?;
        let replacements = self.forward.nodes().replacements();
        let reads: Vec<_> = keys.iter().map(|key| self.read_replica(key, consistency, peer)).collect();
        let mut reads = pin!(stream::iter(reads).buffered(READS_AT_ONCE));
        let (mut results, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        while bytes <= READ_BYTES_MAX
            && let Some(result) = as_admitted(reads.next()).await
        {
            bytes += result.as_ref().map_or(0, Bytes::len);
            results.push(of_one_entity(result)?);
        }
        Ok((self.cluster_since(replacements)?, results))
    }

    /// Merges all of these replicas. The batch must be admitted.
    pub(crate) async fn merge_replicas(
        &self,
        replicas: &[(EntityKey, &[u8])],
        peer: Peer<'_>,
    ) -> FromCluster<Vec<Result<Merged, Problem>>> {
        let class = Class::new(Sort::ReplicaMerges, replicas.first().map_or("", |(key, _)| key.kind()));
        let _turn = self.entrance.admit_search(class, None, peer.principal, self.time_left(peer)).await?;
        let replacements = self.forward.nodes().replacements();
        let merges = replicas.iter().enumerate().map(|(position, (key, replica))| {
            self.merge_replica(key, replica, peer).map(move |result| (position, result))
        });
        // In any order, so that a shard without an owner does not use up the time of the others.
        let mut merges = pin!(stream::iter(merges.collect::<Vec<_>>()).buffer_unordered(MERGES_AT_ONCE));
        let mut results = Vec::with_capacity(replicas.len());
        while let Some((position, result)) = as_admitted(merges.next()).await {
            results.push((position, of_one_entity(result)?));
        }
        results.sort_by_key(|(position, _)| *position);
        Ok((self.cluster_since(replacements)?, results.into_iter().map(|(_, result)| result).collect()))
    }

    fn time_left(&self, peer: Peer<'_>) -> Duration {
        peer.deadline.since(self.forward.now())
    }

    /// The gateway's cluster, unless another has replaced it since the gateway counted these `replacements`.
    fn cluster_since(&self, replacements: u64) -> Result<ClusterId, Problem> {
        let cluster = self.forward.nodes().cluster().filter(|_| self.forward.nodes().replacements() == replacements);
        cluster.ok_or_else(|| Problem::new(Code::Unavailable, "the gateway is changing to another cluster; try again"))
    }

    fn refusal(&self, reply: &Reply, bad_response: Code) -> Problem {
        refused(self.forward.nodes(), reply, &reply.response(), &Session::none(), bad_response).with_session(None)
    }
}

/// Passes on a result that concerns one entity. A problem with the kind ends the whole batch instead.
fn of_one_entity<T>(result: Result<T, Problem>) -> Result<Result<T, Problem>, Problem> {
    let concerns_kind = |problem: &Problem| {
        matches!(problem.code(), ProblemCode::Shared(Code::UnknownKind | Code::NeedsUpdate))
            || problem.reason() == Some(NOT_REPLICATED)
    };
    match result {
        Err(problem) if concerns_kind(&problem) => Err(problem),
        result => Ok(result),
    }
}
