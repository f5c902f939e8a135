//! Runs one live query for all its subscribers, whenever it is due. Subscribers share a query only if nodes would answer each of
//! them alike or check each of them, and nodes check the rights at every run.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use http::HeaderValue;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::due::{Due, Round, Urgency};
use super::kind::Interest;
use super::roster::{Admitted, Roster, Seat};
use super::run::{Run, not_shared};
use super::viewer::{Rights, Viewer};
use super::{LiveQueries, PAUSE_FACTOR, RETRY_PAUSE, Shareable, is_temporary};
use crate::nodes::Nodes;
use crate::operations::live::OUTAGE_MAX;
use crate::operations::problem::Problem;
use crate::operations::query::Answer;
use crate::operations::query::tenant::Scope;

/// Minimum time between the starts of two runs, which bounds the cost of a query on busy entities.
pub(super) const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The running queries of one type. It is never iterated, so its order cannot affect a simulation.
pub(super) type Table<R> = Arc<Mutex<HashMap<Arc<Key<R>>, Weak<Shared<R>>>>>;

/// Everything that an answer depends on, besides the entities.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct Key<R> {
    pub(super) request: Arc<R>,
    pub(super) viewer: Viewer,
    pub(super) scope: Scope,
    /// Set if the request includes relatives.
    pub(super) rights: Option<Box<Rights>>,
    /// The time limit of a run.
    pub(super) time: Duration,
    /// Tells equal queries apart whose members do not fit on one roster.
    group: u32,
}

/// A running query. It ends when its last subscriber leaves.
pub(super) struct Shared<R: Shareable> {
    key: Arc<Key<R>>,
    table: Table<R>,
    due: Arc<Due>,
    /// Empty unless the viewer is [`Viewer::Members`].
    roster: Arc<Roster>,
    outcome: watch::Receiver<Option<Outcome<R::Content>>>,
    _stop: DropGuard,
}

/// One subscriber's hold on a running query.
pub(super) struct Membership<R: Shareable> {
    _query: Arc<Shared<R>>,
    seat: Option<Seat>,
    outcome: watch::Receiver<Option<Outcome<R::Content>>>,
    /// The runs up to this number may be older than what the client has seen.
    outdated_round: u64,
}

/// The result of the latest run.
#[derive(Clone)]
pub(super) struct Outcome<T> {
    round: u64,
    pub(super) result: Result<Arc<T>, Problem>,
    /// The members who may have the answer.
    admitted: Arc<Admitted>,
    /// The session token of an answer.
    pub(super) session: Option<HeaderValue>,
    /// True if the query has been due for [`OUTAGE_MAX`] without an answer.
    pub(super) is_overdue: bool,
}

struct Runner<N, R: Shareable> {
    live: Arc<LiveQueries<N>>,
    key: Arc<Key<R>>,
    /// The first subscriber. Only what the key has of it affects the answers.
    principal: Principal,
    traceparent: String,
    due: Arc<Due>,
    roster: Arc<Roster>,
    interest: Interest,
    /// Receivers are woken only by a difference, or for a new subscriber.
    outcome: watch::Sender<Option<Outcome<R::Content>>>,
}

/// The result of a run.
struct Ran<T> {
    result: Result<Answer<T>, Problem>,
    admitted: Admitted,
    /// True if a member whom the run has named is refused.
    has_refused: bool,
}

impl<R: Shareable> Key<R> {
    pub(super) fn new(request: Arc<R>, viewer: Viewer, principal: &Principal, time: Duration) -> Self {
        let scope = Scope::of_caller(principal, request.kind(), viewer.acting(principal));
        let rights = request.has_references().then(|| Box::new(Rights::of(principal)));
        Self { request, viewer, scope, rights, time, group: 0 }
    }
}

impl<R: Shareable> Membership<R> {
    /// Joins the query with this key, and starts it if it does not run.
    pub(super) fn new<N: Nodes>(
        live: &Arc<LiveQueries<N>>,
        mut key: Key<R>,
        principal: &Principal,
        traceparent: &str,
    ) -> Self {
        let (query, seat) = loop {
            let mut table = R::table(&**live).lock();
            let query = table.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
                let query = Arc::new(Shared::start(live, Arc::new(key.clone()), principal, traceparent));
                table.insert(query.key.clone(), Arc::downgrade(&query));
                query
            });
            drop(table);
            if key.viewer != Viewer::Members {
                break (query, None);
            }
            if let Some(seat) = query.roster.join(principal) {
                break (query, Some(seat));
            }
            key.group += 1;
        };
        let mut outcome = query.outcome.clone();
        outcome.mark_unchanged();
        Self { outdated_round: query.due.ask(), outcome, seat, _query: query }
    }

    /// Waits for another outcome. Answers and refusals are from runs that began after the subscriber had joined.
    pub(super) async fn next(&mut self) -> Outcome<R::Content> {
        loop {
            if self.outcome.changed().await.is_err() {
                let result = Err(Problem::new(Code::Internal, "the live query has failed; begin it again"));
                return Outcome { round: 0, result, admitted: Arc::default(), session: None, is_overdue: false };
            }
            let is_current = |outcome: &Outcome<_>| outcome.round > self.outdated_round || outcome.is_overdue;
            if let Some(mut outcome) = self.outcome.borrow_and_update().clone().filter(is_current) {
                let is_refused = self.seat.as_ref().is_some_and(|seat| !outcome.admitted.contains(&seat.number));
                if is_refused && outcome.result.is_ok() && !planted::is(Bug::SharedAnswerIgnoresVerdict) {
                    outcome.result = Err(not_shared());
                }
                return outcome;
            }
        }
    }
}

impl<R: Shareable> Shared<R> {
    fn start<N: Nodes>(live: &Arc<LiveQueries<N>>, key: Arc<Key<R>>, principal: &Principal, traceparent: &str) -> Self {
        let (forward, seams) = (&live.queries.forward, &live.seams);
        let (due, stop, (sender, outcome)) = (Arc::<Due>::default(), CancellationToken::new(), watch::channel(None));
        let roster = Arc::<Roster>::default();
        let runner = Runner {
            live: live.clone(),
            key: key.clone(),
            principal: principal.clone(),
            traceparent: traceparent.to_owned(),
            due: due.clone(),
            roster: roster.clone(),
            interest: live.kinds.register(&*key.request, due.clone(), forward, seams),
            outcome: sender,
        };
        seams.spawner.spawn(stop.clone().run_until_cancelled_owned(Box::pin(runner.run())));
        Self { key, table: R::table(&**live).clone(), due, roster, outcome, _stop: stop.drop_guard() }
    }
}

impl<R: Shareable> Drop for Shared<R> {
    fn drop(&mut self) {
        let mut table = self.table.lock();
        // A new subscriber may already have started the query again.
        if table.get(&self.key).is_some_and(|query| query.strong_count() == 0) {
            table.remove(&self.key);
        }
    }
}

impl<N: Nodes, R: Shareable> Runner<N, R> {
    async fn run(self) {
        let mut previous = Duration::ZERO;
        loop {
            self.due.reaches(Urgency::Low).await;
            // Boxed, because most queries wait most of the time, and should be small then.
            let duration = Box::pin(self.settle()).await;
            // The shorter of two durations counts, because a single slow answer may have waited for a failover.
            let pause = PAUSE_FACTOR * duration.min(std::mem::replace(&mut previous, duration));
            self.live.seams.spawner.sleep(pause.max(INTERVAL_MIN.saturating_sub(duration))).await;
        }
    }

    /// Runs the query until it has an answer or a refusal, and returns how long that run took.
    async fn settle(&self) -> Duration {
        let spawner = self.live.seams.spawner;
        let mut attempts = pin!(async {
            loop {
                let (round, ran, duration) = self.attempt().await;
                let is_settled = !ran.result.as_ref().is_err_and(is_temporary);
                self.publish(round, ran);
                if is_settled {
                    return duration;
                }
                spawner.sleep(RETRY_PAUSE).await;
            }
        });
        loop {
            match spawner.timeout(OUTAGE_MAX, &mut attempts).await {
                Some(duration) => return duration,
                None => self.mark_overdue(),
            }
        }
    }

    async fn attempt(&self) -> (Round, Ran<R::Content>, Duration) {
        let (live, seams) = (&self.live, &self.live.seams);
        let (class, family) = (self.key.request.class(), self.key.request.family());
        let _unhurried = live.let_urgent_ones_pass(&self.due).await;
        let _search = self.live.queries.entrance.admit_live_run(class, family.as_ref(), &self.principal).await;
        let (round, began) = (self.due.begin(), seams.clock.now());
        let ran = self.read().await;
        if ran.result.is_ok() {
            *live.answered_at.lock() = Some(seams.clock.now());
        }
        (round, ran, seams.clock.now().since(began))
    }

    /// To be called after the round has begun, so that it names all members who have joined before.
    async fn read(&self) -> Ran<R::Content> {
        let (live, key, interest) = (&*self.live, &*self.key, &self.interest);
        let run = Run { live, key, interest, view: None, traceparent: &self.traceparent };
        let without_verdicts = |result| Ran { result, admitted: Admitted::new(), has_refused: false };
        if key.viewer != Viewer::Members {
            return without_verdicts(run.for_one(&self.principal).await);
        }
        let members = self.roster.members();
        match run.for_members(&members).await {
            Ok((answer, admitted)) => {
                let refused = members.iter().filter(|(seat, _)| !admitted.contains(seat));
                refused.for_each(|(seat, _)| self.roster.dismiss(*seat));
                Ran { result: Ok(answer), has_refused: admitted.len() < members.len(), admitted }
            }
            Err(problem) => without_verdicts(Err(problem)),
        }
    }

    fn publish(&self, round: Round, Ran { result, admitted, has_refused }: Ran<R::Content>) {
        let session = result.as_ref().ok().and_then(|answer| answer.session.clone());
        let result = result.map(|answer| answer.content);
        self.outcome.send_if_modified(|outcome| {
            let was_overdue = outcome.as_ref().is_some_and(|outcome| outcome.is_overdue);
            let is_overdue = was_overdue && result.as_ref().is_err_and(is_temporary);
            let (result, is_new) = match (outcome.take().map(|outcome| outcome.result), result) {
                (Some(Ok(old)), Ok(new)) if *old == new => (Ok(old), false),
                (_, new) => (new.map(Arc::new), true),
            };
            *outcome = Some(Outcome { round: round.number, result, admitted: Arc::new(admitted), session, is_overdue });
            is_new || round.is_awaited || has_refused
        });
    }

    /// A query that merely waits for its turn is not overdue while others get answers.
    fn mark_overdue(&self) {
        let (live, seams) = (&self.live, &self.live.seams);
        let is_queued = live.answered_at.lock().is_some_and(|at| seams.clock.now().since(at) < OUTAGE_MAX / 2);
        self.outcome.send_if_modified(|outcome| {
            let cause = match outcome.as_ref().map(|outcome| &outcome.result) {
                Some(Err(cause)) if is_temporary(cause) => cause.clone(),
                _ if is_queued => return false,
                _ => Problem::new(Code::Unavailable, "the nodes have not answered the query for 30 s; try again later"),
            };
            *outcome = Some(Outcome {
                round: 0,
                result: Err(cause),
                admitted: Arc::default(),
                session: None,
                is_overdue: true,
            });
            true
        });
    }
}
