//! `/openapi.json`: the description of the public port, generated from code. The common part is defined here, one operation per
//! file; kinds and their commands come from the nodes on request. Everything except [`OpenApi`] is pure.

mod collection;
mod document;
mod example;
mod generators;
mod kind;
mod operation;
mod parameter;
mod postman;
mod response;
mod schema;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use berth_shared::auth::Principal;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response as Reply;
use berth_shared::round_trip::TimeLimit;
use bytes::Bytes;
use http::Response;

use super::prefix::Prefix;
use super::{Body, answer};
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;
use crate::operations::BAD_NODE_RESPONSE;
use crate::operations::problem::Problem;

/// Time limit for a node's description of its kinds, if there is an earlier document to return instead.
const REFRESH_TIME_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);

/// The latest document; there is one per gateway.
#[derive(Debug, Default)]
pub(crate) struct OpenApi(ArcSwapOption<Document>);

#[derive(Debug)]
struct Document {
    /// The nodes' description of their kinds, from which the document was composed.
    kinds: Bytes,
    json: Bytes,
}

impl OpenApi {
    /// The document with the kinds that nodes serve or, while none answers, that they served last; limited to those that the
    /// caller may see.
    pub(crate) async fn answer<N: Nodes>(
        &self,
        forward: &Forward<N>,
        deadline: Duration,
        principal: &Principal,
        prefix: Option<&Prefix>,
        is_for_postman: bool,
    ) -> Result<Response<Body>, Problem> {
        let document = self.newest(forward, deadline).await?;
        let bad_response = |_| Problem::new(Code::Unavailable, BAD_NODE_RESPONSE);
        let json = match super::kinds::visible_kinds(forward, &document.kinds, principal, deadline).await? {
            Cow::Borrowed(_) => document.json.clone(),
            Cow::Owned(kinds) => document::compose(&kinds).map_err(bad_response)?,
        };
        let json = if is_for_postman { postman::reduce(&json).map_err(bad_response)? } else { json };
        let json = match prefix {
            Some(prefix) => prefix.add_to_document(&json).map_err(bad_response)?,
            None => json,
        };
        Ok(answer::json_response(json))
    }

    /// The document with all kinds.
    async fn newest<N: Nodes>(&self, forward: &Forward<N>, deadline: Duration) -> Result<Arc<Document>, Problem> {
        let last = self.0.load_full();
        let time = if last.is_some() { deadline.min(forward.time(REFRESH_TIME_MAX)) } else { deadline };
        let composed = forward.kinds(Acting::Trusted, time).await.map(|reply| match reply.response() {
            Reply::Kinds { json } => match &last {
                Some(last) if last.kinds == json => Some(last.clone()),
                _ => compose(json),
            },
            _ => None,
        });
        match (composed, last) {
            (Ok(Some(document)), _) => {
                self.0.store(Some(document.clone()));
                Ok(document)
            }
            (_, Some(last)) => Ok(last),
            (Ok(None), None) => Err(Problem::new(Code::Unavailable, BAD_NODE_RESPONSE)),
            (Err(_), None) => Err(Problem::new(Code::Unavailable, "no node has reported its kinds yet; try again")),
        }
    }
}

fn compose(kinds: &[u8]) -> Option<Arc<Document>> {
    match document::compose(kinds) {
        Ok(json) => Some(Arc::new(Document { kinds: Bytes::copy_from_slice(kinds), json })),
        Err(error) => {
            tracing::error!(%error, "cannot read a node's description of its kinds");
            None
        }
    }
}

#[cfg(test)]
mod tests;
