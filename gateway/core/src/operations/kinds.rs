//! Tells a caller who named an unknown kind which kinds exist.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::round_trip::TimeLimit;

use super::problem::{Problem, ProblemCode};
use crate::forward::descriptions::Descriptions;
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;

/// Time limit for fetching the names. The refusal is valid without them.
const NAMES_TIME_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);

/// Names the kinds that exist.
#[derive(Debug)]
pub(crate) struct KnownKinds<N> {
    forward: Arc<Forward<N>>,
    /// True until the program that embeds the gateway has first tried to deploy its kinds.
    pub(crate) awaits_kinds: Arc<AtomicBool>,
}

impl<N: Nodes> KnownKinds<N> {
    pub(super) fn new(forward: &Arc<Forward<N>>, awaits_kinds: Arc<AtomicBool>) -> Self {
        Self { forward: forward.clone(), awaits_kinds }
    }

    /// Adds the kinds that the caller may read to an `unknown-kind` problem. Other problems stay as they are.
    pub(crate) async fn add_to(&self, problem: Problem, principal: &Principal) -> Problem {
        if problem.code() != ProblemCode::Shared(Code::UnknownKind) {
            return problem;
        }

        // Clients give up when a kind is unknown.
        if self.awaits_kinds.load(Ordering::Acquire) {
            return Problem::given_up(Code::Unavailable).with_detail("the folder of --kinds is not served yet");
        }

        // Boxed, so that the future of every request does not grow.
        match Box::pin(self.kind_names(principal)).await {
            Some(names) if !names.is_empty() => problem.with_hint(&format!("the kinds are: {}", names.join(", "))),
            _ => problem,
        }
    }

    async fn kind_names(&self, principal: &Principal) -> Option<Vec<String>> {
        let _permit = self.forward.admission.enter().ok()?;
        let mut names = names(&self.forward, Acting::Trusted, self.forward.time(NAMES_TIME_MAX)).await?;
        names.retain(|kind| principal.grants.allow(Role::Read, Target::Kind(kind)));
        Some(names)
    }
}

/// Asks a node for the names of the kinds that `acting` can see.
pub(super) async fn names<N: Nodes>(forward: &Forward<N>, acting: Acting<'_>, time: Duration) -> Option<Vec<String>> {
    Some(all(forward, acting, time).await?.by_kind.keys().cloned().collect())
}

/// Asks a node for the names of the deployed kinds that are removed.
pub(super) async fn removed_names<N: Nodes>(forward: &Forward<N>, time: Duration) -> Option<Vec<String>> {
    let all = all(forward, Acting::Trusted, time).await?;
    Some(all.by_kind.iter().filter(|(_, description)| description.is_removed).map(|(kind, _)| kind.clone()).collect())
}

async fn all<N: Nodes>(forward: &Forward<N>, acting: Acting<'_>, time: Duration) -> Option<Arc<Descriptions>> {
    let reply = forward.kinds(acting, time).await.ok()?;
    let Response::Kinds { json } = reply.response() else { return None };
    forward.descriptions.parse(json)
}
