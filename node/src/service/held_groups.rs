//! Refuses the members of consumer groups in a copy of a cluster, or in one that was replaced, until an operator releases it.
//!
//! A flow reads its source only under the lease of a group. So this stops the connectors of every release, without their help.

use std::borrow::Cow;

use berth_shared::problem::Code;
use berth_shared::protocol::message::{Execute, Refusal, Response};
use serde::Deserialize;

use crate::entity::Entity;
use crate::entity::system::consumer::Consumer;
use crate::shard::Shard;
use crate::shard::executor::command;
use crate::shard::messaging::calls::{CallGate, Passage};

/// `berth-connect resume` and `reset` join under such names. An operator runs them, usually before the release.
const OPERATOR_PREFIX: &str = "operator-";
const COPY: &str = "this cluster is a copy of another one, so its flows and consumer groups are held; if it may act on the \
    outside world, run `berth calls release`";
const REPLACED: &str = "another cluster has replaced this one, so its flows and consumer groups are held; `berth status` says how to \
    go on";
const UNDECIDED: &str = "the cluster has just started, and checks in its archive whether another one has replaced it";

#[derive(Deserialize)]
struct SyncRequest<'a> {
    #[serde(borrow)]
    member: Cow<'a, str>,
}

/// The refusal of a command that the shard's hold forbids.
pub(super) fn refusal(execute: &Execute<'_>, shard: &Shard, gate: &CallGate) -> Option<Response<'static>> {
    if execute.kind != Consumer::KIND || execute.command != "sync" {
        return None;
    }

    let detail = match gate.get() {
        _ if shard.machine().agenda.calls.is_held_as_copy() => COPY,
        Passage::Held => REPLACED,
        Passage::Undecided => return Some(super::refusal(Code::Unavailable, UNDECIDED)),
        Passage::Open => return None,
    };

    let request = serde_json::from_slice::<SyncRequest<'_>>(execute.body);
    if request.is_ok_and(|request| request.member.starts_with(OPERATOR_PREFIX)) {
        return None;
    }

    // With a position, gateways pass the refusal on instead of retrying until the deadline.
    Some(Response::Refused(Refusal { seen: Some(shard.seen()), ..command::refusal(Code::Unavailable, detail) }))
}
