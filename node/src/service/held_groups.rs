//! Refuses the members of consumer groups in a copy of a cluster, until an operator releases it.
//!
//! A flow reads its source only under the lease of a group. So this stops the connectors of every release, without their help.

use std::borrow::Cow;

use berth_shared::problem::Code;
use berth_shared::protocol::message::{Execute, Response};
use serde::Deserialize;

use crate::entity::Entity;
use crate::entity::system::consumer::Consumer;
use crate::shard::Shard;

/// `berth-connect resume` and `reset` join under such names. An operator runs them, usually before the release.
const OPERATOR_PREFIX: &str = "operator-";
const DETAIL: &str = "this cluster is a copy of another one, so its flows and consumer groups are held; if it may act on the \
    outside world, run `berth calls release`";

#[derive(Deserialize)]
struct SyncRequest<'a> {
    #[serde(borrow)]
    member: Cow<'a, str>,
}

/// The refusal of a command that the shard's hold forbids.
pub(super) fn refusal(execute: &Execute<'_>, shard: &Shard) -> Option<Response<'static>> {
    if execute.kind != Consumer::KIND || execute.command != "sync" || !shard.machine().agenda.calls.is_held_as_copy() {
        return None;
    }

    let request = serde_json::from_slice::<SyncRequest<'_>>(execute.body);
    if request.is_ok_and(|request| request.member.starts_with(OPERATOR_PREFIX)) {
        return None;
    }

    let mut response = super::refusal(Code::Unavailable, DETAIL);
    if let Response::Refused(refusal) = &mut response {
        // With a position, gateways pass the refusal on instead of retrying until the deadline.
        refusal.seen = Some(shard.seen());
    }
    Some(response)
}
