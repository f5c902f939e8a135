//! Sends a command of a [chain](crate::forward::chain) before its turn, so that it can share a log entry with the previous ones.
//! Batches, sockets and, through batches, imports all come here.
//!
//! Only an outcome counts. After anything else, the command runs in its turn like any other, and remembers only whether an attempt
//! may have run (rule G2). So a head start causes no refusal that the command would not have got without one.

use std::pin::pin;

use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use futures_util::future::select;
use http::HeaderValue;

use super::admitting::Entrance;
use crate::admission::Slot;
use crate::forward::chain::Place;
use crate::forward::{Command, Creation, Forward, Reply, Unsettled};
use crate::nodes::Nodes;

/// Limit on a command's attempts before its turn. Each failure returns all commands behind it, so without a limit, many failures in a row
/// would cost the square of their number.
const ATTEMPTS_MAX: usize = 2;

/// The result of a command's attempts before its turn.
#[derive(Default)]
pub(super) struct HeadStart {
    /// The command's outcome.
    pub(super) reply: Option<Reply>,
    pub(super) unsettled: Option<Unsettled>,
    /// Its place at the gate of its family, if its turn has come while it waited there.
    pub(super) slot: Option<Slot>,
}

impl HeadStart {
    /// Returns once the command has an outcome, or must wait for its turn.
    pub(super) async fn take<N: Nodes>(
        forward: &Forward<N>,
        entrance: &Entrance<N>,
        command: &mut Command<'_>,
        place: &Place,
        idempotency_key: &HeaderValue,
        creation: Creation,
    ) -> Self {
        let mut start = Self::default();
        // A node judges tags on arrival, by the history that it has applied.
        let attempts = place.attempts_before(command.key).filter(|_| !command.precondition.has_tags());
        let Some(mut attempts) = attempts else { return start };
        let began = forward.now();
        let time = command.time;

        for _ in 0..ATTEMPTS_MAX {
            if !attempts.await_new().await {
                break;
            }
            let Some(mut slot) = entrance.join_family_early(command.key, place.last_cost()) else { break };
            select(pin!(slot.turn()), pin!(place.turn())).await;
            if place.has_turn() {
                start.slot = Some(slot);
                break;
            }

            let now = forward.now();
            let Some(after) = attempts.take().filter(|_| !slot.must_wait() && !place.is_late(now)) else { continue };
            command.time = (place.start_of_deadline(began, now) + time).since(now);
            let result = forward.execute_early(command, idempotency_key, creation, &mut start.unsettled, after).await;

            let Some(refusal) = result.as_ref().map_or_else(|code| Some(*code), obstacle) else {
                slot.observe(forward.outcome(now, Some(0)));
                place.note_cost(slot.cost(forward.now().since(now)));
                start.reply = result.ok();
                break;
            };
            place.note_unsent();
            if !matches!(refusal, Code::InProgress | Code::Unavailable | Code::UnknownOutcome) {
                break;
            }
        }
        start
    }

    pub(super) fn may_have_run(&self) -> bool {
        self.reply.is_some() || self.unsettled.is_some()
    }
}

/// The code of a refusal that the command might not get in its turn.
fn obstacle(reply: &Reply) -> Option<Code> {
    let Response::Refused(refusal) = reply.response() else { return None };
    // A kind's failure comes in the command's turn too, although nothing is stored for it.
    let is_outcome = refusal.seen.is_some() || refusal.code == Code::Internal;
    (!is_outcome).then_some(refusal.code)
}
