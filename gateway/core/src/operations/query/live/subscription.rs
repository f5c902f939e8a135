//! One client's live query: finds the running query that it may share, and yields the answers that differ. It holds no turn while
//! it waits, and takes the newest answer when its client is ready, so nothing queues up for a slow client.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::problem::Code;
use berth_shared::seam::BootInstant;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};

use super::replicas::{Need, Replicas};
use super::shared::{Key, Membership};
use super::viewer::Viewer;
use super::{RETRY_PAUSE, Refresh, Report, Shareable, is_temporary};
use crate::nodes::Nodes;
use crate::operations::live::OUTAGE_MAX;
use crate::operations::problem::{Problem, ProblemCode};
use crate::operations::query::{Answer, Caller, LiveQueries};
use crate::operations::streams::QueryPermit;

pub(super) struct Subscription<N, R: Shareable> {
    live: Arc<LiveQueries<N>>,
    /// Reads at the owners, because a replica may not have a change yet when its owner reports it.
    request: Arc<R>,
    principal: Principal,
    time: Duration,
    traceparent: String,
    /// The first one is in use, and the others are left to try.
    viewers: Vec<Viewer>,
    permit: Option<QueryPermit>,
    /// Set if the client's consistency allows any replica to answer.
    replicas: Option<Box<Replicas<R>>>,
    membership: Option<Membership<R>>,
    /// The answer that the client has.
    last: Option<Arc<R::Content>>,
    /// The cause that the client was told, while its answer is stale.
    stale_with: Option<ProblemCode>,
    /// The request for a [`Refresh`] that the owners' next answer serves.
    serves: Option<u64>,
}

impl<N: Nodes, R: Shareable> Subscription<N, R> {
    pub(super) fn new(live: &Arc<LiveQueries<N>>, mut request: R, caller: Caller<'_>) -> Self {
        let replicas = Replicas::take_from(&mut request, caller.session);
        Self {
            live: live.clone(),
            viewers: live.viewers(caller.principal, &request),
            request: Arc::new(request),
            principal: caller.principal.clone(),
            time: caller.time,
            traceparent: caller.traceparent.to_owned(),
            permit: None,
            replicas,
            membership: None,
            last: None,
            stale_with: None,
            serves: None,
        }
    }

    /// The answers after `first`. They end after an error.
    pub(super) fn into_changes(
        mut self,
        permit: QueryPermit,
        first: &Answer<R::Content>,
    ) -> BoxStream<'static, Result<R::Content, Problem>> {
        if let Some(replicas) = &mut self.replicas {
            replicas.need = Need::None;
            replicas.advance(first.session.as_ref());
        }
        let begun = Box::new(Self { permit: Some(permit), last: Some(Arc::new(first.content.clone())), ..self });
        let changes = stream::unfold(Some(begun), |subscription| async move {
            let mut subscription = subscription?;
            let change = subscription.next().await.map(Arc::unwrap_or_clone);
            let rest = change.is_ok().then_some(subscription);
            Some((change, rest))
        });
        changes.boxed()
    }

    /// All answers, and the outages between them. They end after a refusal.
    pub(super) fn into_reports(self, refresh: Arc<Refresh>) -> BoxStream<'static, Report<Arc<R::Content>>> {
        let reports = stream::unfold(Some((Box::new(self), refresh)), |state| async move {
            let (mut subscription, refresh) = state?;
            let report = subscription.next_report(&refresh).await;
            let rest = (!matches!(report, Report::Refused(_))).then_some((subscription, refresh));
            Some((report, rest))
        });
        reports.boxed()
    }

    async fn next_report(&mut self, refresh: &Refresh) -> Report<Arc<R::Content>> {
        loop {
            if self.permit.is_none() && self.stale_with.is_some() {
                self.live.seams.spawner.sleep(RETRY_PAUSE).await;
            }
            // A refresh is not interrupted by the next, or a steady flow of them would get no answer.
            let is_free = self.serves.is_none();
            let next = tokio::select! {
                biased;
                number = refresh.requested(), if is_free => {
                    self.rejoin(number);
                    continue;
                }
                next = self.next() => next,
            };
            match next {
                Ok(content) => {
                    self.stale_with = None;
                    if let Some(number) = self.served() {
                        self.serves = None;
                        refresh.answer(number);
                    }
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

    /// Joins the shared query anew, since a new member gets only the answers of later runs.
    fn rejoin(&mut self, number: u64) {
        self.serves = Some(number);
        if self.membership.is_some() {
            self.membership = Some(self.join());
        }
        if let Some(replicas) = self.replicas.as_mut().filter(|replicas| matches!(replicas.need, Need::FirstAnswer)) {
            replicas.need = Need::None;
        }
    }

    /// The refresh that the latest answer serves. An answer of replicas serves none, because they may lag.
    fn served(&self) -> Option<u64> {
        self.serves.filter(|_| self.replicas.as_ref().is_none_or(|replicas| matches!(replicas.need, Need::None)))
    }

    /// Waits for an answer that the client lacks. While it has one, temporary failures count only after [`OUTAGE_MAX`].
    async fn next(&mut self) -> Result<Arc<R::Content>, Problem> {
        if self.permit.is_none() {
            self.permit = Some(self.live.limits.enter_live_query(&self.principal, &self.request)?);
        }
        loop {
            // Boxed, because most subscriptions wait for the owners, and should be small then.
            let found = match self.replicas.as_ref().map_or(Need::None, |replicas| replicas.need) {
                Need::None => self.await_owners().await?,
                Need::FirstAnswer => Box::pin(self.read_replicas()).await?,
                Need::Outage { pause, answered_at } => Box::pin(self.bridge_outage(pause, answered_at)).await?,
            };
            let Some(content) = found else { continue };
            // An equal answer is kept too, so that subscribers share its memory.
            let before = self.last.replace(content.clone());
            if self.served().is_some()
                || before.is_none_or(|before| !Arc::ptr_eq(&before, &content) && before != content)
            {
                return Ok(content);
            }
        }
    }

    /// Waits for the next outcome of the shared query. `None` if the client is told nothing of it.
    async fn await_owners(&mut self) -> Result<Option<Arc<R::Content>>, Problem> {
        let membership = self.membership.take().unwrap_or_else(|| self.join());
        let outcome = self.membership.insert(membership).next().await;
        if let Some(replicas) = &mut self.replicas {
            if outcome.result.is_ok() {
                replicas.advance(outcome.session.as_ref());
            } else if outcome.result.as_ref().is_err_and(is_outage) {
                replicas.need = Need::Outage { pause: Duration::ZERO, answered_at: self.live.seams.clock.now() };
                return Ok(None);
            }
        }
        match outcome.result {
            Ok(content) => Ok(Some(content)),
            Err(problem) if is_temporary(&problem) => {
                if outcome.is_overdue || self.last.is_none() {
                    Err(problem)
                } else {
                    Ok(None)
                }
            }
            Err(problem) if self.viewers.len() > 1 && self.viewers[0].yields_after(&problem) => {
                self.viewers.remove(0);
                self.membership = None;
                Ok(None)
            }
            Err(problem) if self.viewers[0] == Viewer::Trusted => Err(problem),
            Err(problem) => Err(problem.told_to(&self.principal)),
        }
    }

    /// Reads the replicas after `pause`, unless the owners are back by then.
    async fn bridge_outage(
        &mut self,
        pause: Duration,
        answered_at: BootInstant,
    ) -> Result<Option<Arc<R::Content>>, Problem> {
        let membership = self.membership.take().unwrap_or_else(|| self.join());
        let membership = self.membership.insert(membership);
        let recovery = async { while membership.next().await.result.as_ref().is_err_and(is_outage) {} };
        if self.live.seams.spawner.timeout(pause, recovery).await.is_some() {
            // That outcome may be older than the replicas' last answer. A new member gets only later ones.
            self.membership = Some(self.join());
            if let Some(replicas) = &mut self.replicas {
                replicas.need = Need::None;
            }
            return Ok(None);
        }
        let result = self.read_replicas().await;
        let is_patient = self.last.is_some() && self.live.seams.clock.now().since(answered_at) < OUTAGE_MAX;
        if is_patient && result.as_ref().is_err_and(is_temporary) { Ok(None) } else { result }
    }

    async fn read_replicas(&mut self) -> Result<Option<Arc<R::Content>>, Problem> {
        let Some(replicas) = &mut self.replicas else { return Ok(None) };
        Ok(Some(Arc::new(replicas.read(&self.live, &self.principal, self.time, &self.traceparent).await?)))
    }

    fn join(&self) -> Membership<R> {
        let key = Key::new(self.request.clone(), self.viewers[0].clone(), &self.principal, self.time);
        Membership::new(&self.live, key, &self.principal, &self.traceparent)
    }
}

fn is_outage(problem: &Problem) -> bool {
    problem.code() == ProblemCode::Shared(Code::Unavailable)
}
