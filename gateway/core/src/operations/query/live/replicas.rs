//! Reads one client's live query at any replica, if its consistency allows that: for the first answer, and while a shard has no
//! owner. Such reads are not shared, because each client's own session keeps its answers from going back in time.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use berth_shared::seam::BootInstant;
use http::HeaderValue;

use super::{PAUSE_FACTOR, RETRY_PAUSE, Shareable};
use crate::nodes::Nodes;
use crate::operations::explaining::begin_live_run;
use crate::operations::problem::Problem;
use crate::operations::query::plan::Question;
use crate::operations::query::{Answer, Caller, LiveQueries};
use crate::operations::session::Session;

pub(super) struct Replicas<R> {
    /// The request as the client has made it. Once the client has an answer, its consistency is `session`.
    request: R,
    /// Covers all answers that the client has got.
    session: Session,
    pub(super) need: Need,
}

/// Why replicas are read.
#[derive(Clone, Copy)]
pub(super) enum Need {
    FirstAnswer,
    /// The owners answer.
    None,
    /// The owners do not answer. `answered_at` is the time of the replicas' last answer, or else the beginning of the outage.
    Outage {
        pause: Duration,
        answered_at: BootInstant,
    },
}

impl<R: Shareable> Replicas<R> {
    /// If `request` allows replicas, takes a copy of it, and changes it to read at the owners.
    pub(super) fn take_from(request: &mut R, session: &Session) -> Option<Box<Self>> {
        matches!(request.consistency(), Consistency::Session { .. } | Consistency::Stale).then(|| {
            let replicas = Self { request: request.clone(), session: session.clone(), need: Need::FirstAnswer };
            *request.consistency() = Consistency::Linearizable;
            Box::new(replicas)
        })
    }

    /// Notes the session token of an answer that the client gets.
    pub(super) fn advance(&mut self, token: Option<&HeaderValue>) {
        self.session = Session::of_response(token);
        *self.request.consistency() = Consistency::Session { at_least: None };
    }

    /// Reads once, and sets the pause before the next read of an outage.
    pub(super) async fn read<N: Nodes>(
        &mut self,
        live: &Arc<LiveQueries<N>>,
        principal: &Principal,
        time: Duration,
        traceparent: &str,
    ) -> Result<R::Content, Problem> {
        let (request, session, is_first) =
            (self.request.clone(), self.session.clone(), matches!(self.need, Need::FirstAnswer));
        let (shared, principal, traceparent) = (live.clone(), principal.clone(), traceparent.to_owned());
        // In a task of its own, because it holds a turn, and a stream is not polled while its client is slow.
        let read = live.seams.spawner.spawn(async move {
            let question = Question { is_live: true, ..request.question()? };
            let caller = Caller { principal: &principal, session: &session, time, traceparent: &traceparent };
            if is_first {
                return Ok((shared.queries.admit_and_run(&request, &question, caller).await?, Duration::ZERO));
            }
            let _turn = shared.replica_turns.acquire().await;
            let began = shared.seams.clock.now();
            let (span, traceparent) = begin_live_run(shared.tracing, &shared.seams, request.kind(), &traceparent);
            let caller = Caller { traceparent: &traceparent, ..caller };
            let answer =
                shared.queries.run(&request, &question, caller).await.inspect_err(|problem| problem.mark(&span))?;
            Ok((answer, shared.seams.clock.now().since(began)))
        });
        let result = read.await.unwrap_or_else(|_| Err(Problem::new(Code::Internal, "the query has failed")));
        self.need = match (self.need, &result) {
            (Need::Outage { .. }, Ok((_, duration))) => {
                let pause = RETRY_PAUSE.max(PAUSE_FACTOR * *duration);
                Need::Outage { pause, answered_at: live.seams.clock.now() }
            }
            (Need::Outage { answered_at, .. }, Err(_)) => Need::Outage { pause: RETRY_PAUSE, answered_at },
            (Need::FirstAnswer | Need::None, _) => Need::None,
        };
        let (Answer { content, session, .. }, _) = result?;
        self.advance(session.as_ref());
        Ok(content)
    }
}
