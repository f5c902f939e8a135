//! Descriptions of the kinds that a caller may see: `/v1/kinds` and `/openapi.json`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::auth::{self, Principal, Target};
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response as Reply;
use bytes::Bytes;
use http::Response;
use http::request::Parts;

use super::prefer::Preferences;
use super::{Api, Body, accept, answer, query_string, uncached};
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;
use crate::operations::BAD_NODE_RESPONSE;
use crate::operations::problem::Problem;

impl<N: Nodes> Api<N> {
    /// Returns `one` kind, or all that the caller may see.
    pub(super) async fn kinds(
        &self,
        one: Option<&str>,
        parts: &Parts,
        principal: &Principal,
    ) -> Result<Response<Body>, Problem> {
        query_string::none(parts.uri.query())?;
        accept::check_json(&parts.headers)?;
        let preferences = Preferences::of(&parts.headers);
        let _permit = self.operations.entrance.admit()?;
        let (forward, time) = (&self.operations.forward, preferences.deadline());
        let reply = forward.kinds(Acting::Trusted, time).await.map_err(Problem::given_up)?;
        let json = match reply.response() {
            Reply::Kinds { json } => json,
            Reply::Refused(refusal) => return Err(Problem::refused(&refusal)),
            _ => return Err(Problem::new(Code::Unavailable, BAD_NODE_RESPONSE)),
        };

        let body = match one {
            None => [b"{\"kinds\":", &*visible_kinds(forward, json, principal, time).await?, b"}"].concat().into(),
            Some(wanted) => {
                let mut found = visible(forward, json, principal, time, |kind| kind == wanted).await?;
                found.remove(wanted).ok_or_else(|| Problem::new(Code::UnknownKind, "there is no such kind"))?
            }
        };
        Ok(uncached(answer::json_response(body)))
    }

    /// Returns the OpenAPI document, with the kinds that the caller may see.
    pub(super) async fn openapi(&self, parts: &Parts, principal: &Principal) -> Result<Response<Body>, Problem> {
        let [tool] = query_string::parameters(parts.uri.query(), ["for"])?;
        if tool.as_deref().is_some_and(|tool| tool != "postman") {
            return Err(Problem::invalid("the parameter for must be postman, or be left out"));
        }
        accept::check_json(&parts.headers)?;
        let preferences = Preferences::of(&parts.headers);
        let _permit = self.operations.entrance.admit()?;
        let (forward, prefix) = (&self.operations.forward, parts.extensions.get());
        Ok(uncached(self.openapi.answer(forward, preferences.deadline(), principal, prefix, tool.is_some()).await?))
    }
}

/// Filters the nodes' array of descriptions for the kinds that the caller may read, at least in part. Adds those that it may only
/// use, without their hidden fields.
pub(super) async fn visible_kinds<'a, N: Nodes>(
    forward: &Forward<N>,
    json: &'a [u8],
    principal: &Principal,
    time: Duration,
) -> Result<Cow<'a, [u8]>, Problem> {
    if principal.grants.allow(auth::Role::Read, Target::Everything) {
        return Ok(json.into());
    }
    let visible: Vec<Bytes> = visible(forward, json, principal, time, |_| true).await?.into_values().collect();
    Ok([b"[", &*visible.join(&b','), b"]"].concat().into())
}

/// The same descriptions, by kind, as far as they are wanted.
async fn visible<N: Nodes>(
    forward: &Forward<N>,
    json: &[u8],
    principal: &Principal,
    time: Duration,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<BTreeMap<String, Bytes>, Problem> {
    let grants = &principal.grants;
    let bad_response = || Problem::new(Code::Unavailable, BAD_NODE_RESPONSE);
    let mut arrays = Vec::new();
    if grants.allow(auth::Role::Use, Target::Anything) && !grants.allow(auth::Role::Read, Target::Everything) {
        let reply = forward.kinds(Acting::ANY_USER, time).await.map_err(Problem::given_up)?;
        let Reply::Kinds { json } = reply.response() else { return Err(bad_response()) };
        arrays.push((forward.descriptions.parse(json).ok_or_else(bad_response)?, auth::Role::Use));
    }
    arrays.push((forward.descriptions.parse(json).ok_or_else(bad_response)?, auth::Role::Read));

    let mut visible = BTreeMap::new();
    for (array, role) in arrays {
        let allowed =
            array.by_kind.iter().filter(|(kind, _)| is_wanted(kind) && grants.allow(role, Target::Kind(kind)));
        visible.extend(allowed.map(|(kind, description)| (kind.clone(), description.json.clone())));
    }
    Ok(visible)
}
