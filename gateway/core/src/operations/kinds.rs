//! Tells a caller who named an unknown kind which kinds exist.

use std::sync::atomic::Ordering;

use berth_shared::auth::{Principal, Role, Target};
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::round_trip::TimeLimit;

use super::Operations;
use super::problem::{Problem, ProblemCode};
use crate::forward::Acting;
use crate::nodes::Nodes;

/// Time limit for fetching the names. The refusal is valid without them.
const NAMES_TIME_MAX: TimeLimit = TimeLimit::from_secs(1).plus_trips(2);

/// The only field of a kind's description that the gateway reads.
#[derive(serde::Deserialize)]
pub(crate) struct KindName {
    pub(crate) kind: String,
}

impl<N: Nodes> Operations<N> {
    /// Adds the kinds that the caller may read to an `unknown-kind` problem. Other problems stay as they are.
    pub(crate) async fn with_known_kinds(&self, problem: Problem, principal: &Principal) -> Problem {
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
        let _permit = self.admission.enter().ok()?;
        let reply = self.forward.kinds(Acting::Trusted, self.seams.time(NAMES_TIME_MAX)).await.ok()?;
        let Response::Kinds { json } = reply.response() else { return None };
        let names = serde_json::from_slice::<Vec<KindName>>(json).ok()?.into_iter().map(|named| named.kind);
        Some(names.filter(|kind| principal.grants.allow(Role::Read, Target::Kind(kind))).collect())
    }
}
