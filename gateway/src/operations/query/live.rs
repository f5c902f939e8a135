//! Live queries: repeats a query or totals, and yields the answers that differ. Each repetition is planned and routed anew, so a live
//! query survives failovers and changes of indexes, and nodes keep nothing for it.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::message::Consistency;
use berth_shared::problem::Code;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::plan::Question;
use super::{Answer, Caller, Found, QueryRequest, Request, Totals, TotalsRequest};
use crate::nodes::Nodes;
use crate::operations::Operations;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::session::Session;
use crate::operations::streams::StreamPermit;

/// The pause between an answer and the next repetition.
const INTERVAL: Duration = Duration::from_secs(1);
/// A slow query pauses this many times as long as it takes, so that a few large totals cannot keep the nodes scanning all the time.
const PAUSE_FACTOR: u32 = 4;

/// A live query that has its first answer.
pub(crate) struct Live<T> {
    pub(crate) first: Answer<T>,
    pub(crate) permit: StreamPermit,
    /// Each later answer that differs from the one before. It waits through outages, and ends after an error.
    pub(crate) changes: BoxStream<'static, Result<T, Problem>>,
}

struct Repetitions<N, R: Request> {
    operations: Arc<Operations<N>>,
    request: R,
    principal: Principal,
    /// Includes every answer so far, so that no replica takes the query back in time.
    session: Session,
    time: Duration,
    traceparent: String,
    last: R::Content,
    /// How long the last two answers took. The shorter one counts, because a single slow answer may have waited for a failover.
    durations: [Duration; 2],
}

impl<N: Nodes> Operations<N> {
    pub(crate) async fn live_query(
        self: &Arc<Self>,
        request: QueryRequest,
        caller: Caller<'_>,
    ) -> Result<Live<Found>, Problem> {
        if request.paging.cursor.is_some() {
            return Err(Problem::invalid("a live query shows the first page, and takes no cursor"));
        }
        self.begin_repeating(request, caller).await
    }

    pub(crate) async fn live_totals(
        self: &Arc<Self>,
        request: TotalsRequest,
        caller: Caller<'_>,
    ) -> Result<Live<Totals>, Problem> {
        self.begin_repeating(request, caller).await
    }

    async fn begin_repeating<R: Request>(
        self: &Arc<Self>,
        request: R,
        caller: Caller<'_>,
    ) -> Result<Live<R::Content>, Problem> {
        let permit = self.enter_watch()?;
        let first = self.admit_and_run(&request, &Question { is_live: true, ..request.question()? }, caller).await?;
        let repetitions = Repetitions {
            operations: self.clone(),
            request,
            principal: caller.principal.clone(),
            session: Session::of_response(first.session.as_ref()),
            time: caller.time,
            traceparent: caller.traceparent.to_owned(),
            last: first.content.clone(),
            durations: [Duration::ZERO; 2],
        };
        let changes = stream::unfold(Some(repetitions), |repetitions| async move {
            let mut repetitions = repetitions?;
            let change = repetitions.next().await;
            let rest = change.is_ok().then_some(repetitions);
            Some((change, rest))
        });
        Ok(Live { first, permit, changes: changes.boxed() })
    }
}

impl<N: Nodes, R: Request> Repetitions<N, R> {
    /// Repeats the request until its answer differs, or a retry makes no sense.
    async fn next(&mut self) -> Result<R::Content, Problem> {
        let mut question = Question { is_live: true, ..self.request.question()? };
        if question.consistency == Consistency::Stale {
            question.consistency = Consistency::Session { at_least: None };
        }
        let seams = &self.operations.seams;
        loop {
            seams.spawner.sleep(INTERVAL.max(PAUSE_FACTOR * self.durations[0].min(self.durations[1]))).await;
            let _turn = self.operations.forward.enter_repetition().await;
            let began = seams.clock.now();
            let Self { principal, session, time, traceparent, .. } = &*self;
            let caller = Caller { principal, session, time: *time, traceparent };
            match self.operations.run(&self.request, &question, caller).await {
                Ok(answer) => {
                    self.durations = [self.durations[1], seams.clock.now().since(began)];
                    self.session = Session::of_response(answer.session.as_ref());
                    if answer.content != self.last {
                        self.last.clone_from(&answer.content);
                        return Ok(answer.content);
                    }
                }
                Err(problem) if is_temporary(&problem) => {}
                Err(problem) => return Err(problem),
            }
        }
    }
}

fn is_temporary(problem: &Problem) -> bool {
    matches!(problem.code(), ProblemCode::Shared(Code::Overloaded | Code::Unavailable | Code::Building))
}
