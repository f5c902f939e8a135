//! One client's live query: finds the running query that it may share, and yields the answers that differ. It holds no turn while
//! it waits, and takes the newest answer when its client is ready, so nothing queues up for a slow client.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Consistency;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::shared::{Key, Membership};
use super::viewer::Viewer;
use super::{RETRY_PAUSE, Report, Shareable, is_temporary};
use crate::nodes::Nodes;
use crate::operations::Operations;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::query::Caller;
use crate::operations::query::plan::Question;
use crate::operations::query::tenant::Scope;
use crate::operations::session::Session;
use crate::operations::streams::QueryPermit;

pub(super) struct Subscription<N, R: Shareable> {
    operations: Arc<Operations<N>>,
    /// Reads at the owners, because a replica may not have a change yet when its owner reports it.
    request: Arc<R>,
    principal: Principal,
    time: Duration,
    traceparent: String,
    /// The first one is in use, and the others are left to try.
    viewers: Vec<Viewer>,
    permit: Option<QueryPermit>,
    /// Set while the first answer is to come from any replica: the request as the client has made it, and its session.
    at_replicas: Option<Box<(R, Session)>>,
    membership: Option<Membership<R>>,
    /// The answer that the client has.
    last: Option<Arc<R::Content>>,
    /// The cause that the client was told, while its answer is stale.
    stale_with: Option<ProblemCode>,
}

impl<N: Nodes, R: Shareable> Subscription<N, R> {
    pub(super) fn new(operations: &Arc<Operations<N>>, mut request: R, caller: Caller<'_>) -> Self {
        let allows_replicas = matches!(request.consistency(), Consistency::Session { .. } | Consistency::Stale);
        let at_replicas = allows_replicas.then(|| Box::new((request.clone(), caller.session.clone())));
        if allows_replicas {
            *request.consistency() = Consistency::Linearizable;
        }
        Self {
            operations: operations.clone(),
            viewers: Viewer::all_of(caller.principal, request.kind(), request.conditions()),
            request: Arc::new(request),
            principal: caller.principal.clone(),
            time: caller.time,
            traceparent: caller.traceparent.to_owned(),
            permit: None,
            at_replicas,
            membership: None,
            last: None,
            stale_with: None,
        }
    }

    /// The answers after `first`. They end after an error.
    pub(super) fn into_changes(
        self,
        permit: QueryPermit,
        first: R::Content,
    ) -> BoxStream<'static, Result<R::Content, Problem>> {
        let begun = Box::new(Self { permit: Some(permit), at_replicas: None, last: Some(Arc::new(first)), ..self });
        let changes = stream::unfold(Some(begun), |subscription| async move {
            let mut subscription = subscription?;
            let change = subscription.next().await.map(Arc::unwrap_or_clone);
            let rest = change.is_ok().then_some(subscription);
            Some((change, rest))
        });
        changes.boxed()
    }

    /// All answers, and the outages between them. They end after a refusal.
    pub(super) fn into_reports(self) -> BoxStream<'static, Report<Arc<R::Content>>> {
        let reports = stream::unfold(Some(Box::new(self)), |subscription| async move {
            let mut subscription = subscription?;
            let report = subscription.next_report().await;
            let rest = (!matches!(report, Report::Refused(_))).then_some(subscription);
            Some((report, rest))
        });
        reports.boxed()
    }

    async fn next_report(&mut self) -> Report<Arc<R::Content>> {
        loop {
            if self.permit.is_none() && self.stale_with.is_some() {
                self.operations.seams.spawner.sleep(RETRY_PAUSE).await;
            }
            match self.next().await {
                Ok(content) => {
                    self.stale_with = None;
                    return Report::Answer(content);
                }
                Err(problem) if !is_temporary(&problem) => return Report::Refused(problem),
                Err(problem) => {
                    self.last = None;
                    if self.stale_with.replace(problem.code()) != Some(problem.code()) {
                        return Report::Stale(problem);
                    }
                }
            }
        }
    }

    /// Waits for an answer that the client lacks. While it has one, temporary failures count only once the query is overdue.
    async fn next(&mut self) -> Result<Arc<R::Content>, Problem> {
        if self.permit.is_none() {
            self.permit = Some(self.operations.enter_live_query(&self.principal)?);
        }
        if let Some(first) = self.at_replicas.take() {
            let content = Arc::new(self.read_alone(first).await?);
            return Ok(self.last.insert(content).clone());
        }
        loop {
            let membership = self.membership.take().unwrap_or_else(|| self.join());
            let outcome = self.membership.insert(membership).next().await;
            match outcome.result {
                Ok(content) => {
                    // An equal answer is kept too, so that subscribers share its memory.
                    let before = self.last.replace(content.clone());
                    if before.is_none_or(|before| !Arc::ptr_eq(&before, &content) && before != content) {
                        return Ok(content);
                    }
                }
                Err(problem) if is_temporary(&problem) => {
                    if outcome.is_overdue || self.last.is_none() {
                        return Err(problem);
                    }
                }
                Err(problem) if self.viewers.len() > 1 && self.viewers[0].yields_after(&problem) => {
                    self.viewers.remove(0);
                    self.membership = None;
                }
                Err(problem) if self.viewers[0] == Viewer::Trusted => return Err(problem),
                Err(problem) => return Err(problem.told_to(&self.principal)),
            }
        }
    }

    fn join(&self) -> Membership<R> {
        let (viewer, principal) = (self.viewers[0].clone(), &self.principal);
        let scope = Scope::of_caller(principal, self.request.kind(), viewer.acting(principal));
        let key = Key { request: self.request.clone(), viewer, scope, time: self.time };
        Membership::new(&self.operations, key, principal, &self.traceparent)
    }

    /// Runs a request in a task of its own, because it holds a turn, and a stream is not polled while its client is slow.
    fn read_alone(&self, first: Box<(R, Session)>) -> impl Future<Output = Result<R::Content, Problem>> + use<N, R> {
        let (operations, principal) = (self.operations.clone(), self.principal.clone());
        let (time, traceparent) = (self.time, self.traceparent.clone());
        let read = self.operations.seams.spawner.spawn(async move {
            let (request, session) = &*first;
            let question = Question { is_live: true, ..request.question()? };
            let caller = Caller { principal: &principal, session, time, traceparent: &traceparent };
            operations.admit_and_run(request, &question, caller).await.map(|answer| answer.content)
        });
        async move { read.await.unwrap_or_else(|_| Err(Problem::new(Code::Internal, "the query has failed"))) }
    }
}
