//! An entity, a query or totals that the equal watches of a family share, and how it is read in a view.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::problem::Code;
use berth_shared::protocol::access::Additions;
use berth_shared::protocol::query::FieldPath;
use berth_shared::protocol::views::ViewId;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::super::Shareable;
use super::super::kind::Interest;
use super::super::roster::{Members, Roster, Seat};
use super::super::run::Run;
use super::super::shared::{INTERVAL_MIN, Key};
use super::super::viewer::Viewer;
use super::audience::Audience;
use super::change::Kept;
use super::entities::Failure;
use super::family::{Family, View};
use super::reading::{Footprint, Found, Outcome, Reading, Reason, Share};
use super::{Content, Framed, Snapshot};
use crate::forward::{Acting, Watched};
use crate::nodes::Nodes;
use crate::operations::problem::ProblemCode;
use crate::operations::query::{LiveQueries, QueryRequest, TotalsRequest};

/// A query that takes longer leaves the frames, so that it does not hold up the other watches.
const SLOW: TimeLimit = TimeLimit::from_secs(1).plus_trips(4);
/// Limit on the contents that a topic remembers for reuse.
const RECENT_MAX: usize = 16;

/// Everything that a content depends on, besides the entities.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum Name {
    /// An end user is refused once it reads a state without seeing one of the `needed` fields.
    Entity {
        key: EntityKey,
        is_for_users: bool,
        needed: Vec<FieldPath>,
    },
    Page(Key<QueryRequest>),
    Totals(Key<TotalsRequest>),
}

pub(super) struct Topic {
    pub(super) name: Arc<Name>,
    /// The first watcher. Only what the name has of it affects the contents.
    principal: Principal,
    /// Empty unless the name [has members](Name::has_members).
    roster: Arc<Roster>,
    latest: Mutex<Weak<Reading>>,
    /// The entity's latest contents, the newest first.
    recent: Mutex<VecDeque<Weak<Kept>>>,
    /// It counts as an entity or as a query of the gateway.
    _counted: (Option<OwnedSemaphorePermit>, Option<Arc<()>>),
}

/// One read of a topic.
struct Read<N> {
    live: Arc<LiveQueries<N>>,
    family: Arc<Family>,
    topic: Arc<Topic>,
    members: Members,
    view: View,
    /// False if one watch takes the content at once, so that it needs no room.
    is_kept: bool,
}

impl Name {
    pub(super) fn of<N: Nodes>(framed: Framed, principal: &Principal, time: Duration, live: &LiveQueries<N>) -> Self {
        match framed {
            Framed::Entity(key) => Self::of_entity(key, principal, &[]),
            Framed::Page(request) => Self::Page(key_of(request, principal, time, live)),
            Framed::Totals(request) => Self::Totals(key_of(request, principal, time, live)),
        }
    }

    pub(super) fn of_entity(key: EntityKey, principal: &Principal, needed: &[FieldPath]) -> Self {
        let is_for_users = Acting::reading(principal, &key).is_checked();
        Self::Entity { key, is_for_users, needed: if is_for_users { needed.to_vec() } else { Vec::new() } }
    }

    /// True if each read names the watchers, and says which of them may have its content.
    fn has_members(&self) -> bool {
        match self {
            Self::Entity { is_for_users, .. } => *is_for_users,
            Self::Page(Key { viewer, .. }) | Self::Totals(Key { viewer, .. }) => *viewer == Viewer::Members,
        }
    }
}

impl Topic {
    /// Finds or begins the topic with this name. `None` if the gateway watches as many entities as it may.
    pub(super) fn join<N: Nodes>(
        name: Name,
        principal: &Principal,
        family: &Family,
        live: &LiveQueries<N>,
    ) -> Option<(Arc<Self>, Option<Seat>)> {
        let (mut place, mut topics) = ((Arc::new(name), 0), family.topics.lock());
        loop {
            let topic = match topics.get(&place).and_then(Weak::upgrade) {
                Some(topic) => topic,
                None => {
                    let topic = Arc::new(Self::new(place.0.clone(), principal, live)?);
                    if topics.len().is_power_of_two() {
                        topics.retain(|_, topic| topic.strong_count() > 0);
                    }
                    topics.insert(place.clone(), Arc::downgrade(&topic));
                    topic
                }
            };
            if !topic.name.has_members() {
                return Some((topic, None));
            }
            if let Some(seat) = topic.roster.join(principal) {
                return Some((topic, Some(seat)));
            }
            place.1 += 1;
        }
    }

    fn new<N: Nodes>(name: Arc<Name>, principal: &Principal, live: &LiveQueries<N>) -> Option<Self> {
        let counted = match *name {
            Name::Entity { .. } => (Some(live.entities.enter()?), None),
            Name::Page(_) | Name::Totals(_) => (None, Some(live.families.queries.clone())),
        };
        Some(Self {
            name,
            principal: principal.clone(),
            roster: Arc::default(),
            latest: Mutex::default(),
            recent: Mutex::default(),
            _counted: counted,
        })
    }

    pub(super) fn latest(&self) -> Option<Arc<Reading>> {
        self.latest.lock().upgrade()
    }

    /// Begins a read in `view`, for all present members.
    pub(super) fn read<N: Nodes>(
        self: &Arc<Self>,
        live: &Arc<LiveQueries<N>>,
        family: &Arc<Family>,
        view: View,
    ) -> Arc<Reading> {
        let members = self.roster.members();
        let read =
            Read { live: live.clone(), family: family.clone(), topic: self.clone(), members, view, is_kept: true };
        let reading = read.begin();
        *self.latest.lock() = Arc::downgrade(&reading);
        reading
    }

    /// Begins a read for the watch on this seat alone. Its content needs no room, and so must not be kept.
    pub(super) fn read_without_room<N: Nodes>(
        self: &Arc<Self>,
        live: &Arc<LiveQueries<N>>,
        family: &Arc<Family>,
        view: View,
        seat: u64,
    ) -> Arc<Reading> {
        let mut members = self.roster.members();
        members.retain(|(number, _)| *number == seat);
        Read { live: live.clone(), family: family.clone(), topic: self.clone(), members, view, is_kept: false }.begin()
    }
}

impl<N: Nodes> Read<N> {
    /// Reads in a task of its own, because a read holds permits, and a framer is not polled while its client is slow. The task
    /// ends if the result is dropped.
    fn begin(self) -> Arc<Reading> {
        let stop = CancellationToken::new();
        let last_seat = self.members.last().map_or(0, |(seat, _)| *seat);
        let reading = Arc::new(Reading::new(self.view.poll, last_seat, stop.clone().drop_guard()));
        let wanted = Arc::downgrade(&reading);
        let spawner = self.live.seams.spawner;
        spawner.spawn(stop.run_until_cancelled_owned(Box::pin(async move {
            let (found, footprint) = match &*self.topic.name {
                Name::Entity { key, is_for_users, needed } => {
                    let outcome = self.entity(key, *is_for_users, needed).await;
                    let ancestors = key.ancestors().filter(|_| *is_for_users).collect();
                    let footprint = outcome.lasts().then(|| Footprint::Entity(key.clone(), ancestors));
                    // An entity needs no rest, because its owner paces the views.
                    (Found { outcome, rests_until: self.now() }, footprint)
                }
                Name::Page(key) => self.query(key, |page| Content::Page(key.request.kind.clone(), page)).await,
                Name::Totals(key) => self.query(key, Content::Totals).await,
            };
            if let Some(reading) = wanted.upgrade() {
                reading.finish(found, footprint);
            }
        })));
        reading
    }

    /// If the kind's rules add fields, the first read may only tell which states the members need.
    async fn entity(&self, key: &EntityKey, is_for_users: bool, needed: &[FieldPath]) -> Outcome {
        let acting = if is_for_users { Acting::ANY_USER } else { Acting::Trusted };
        let names: Vec<_> = self.members.iter().map(|(_, member)| &*member.name).collect();
        let mut shares = BTreeMap::new();
        let mut wanted = Vec::new();
        // Each further read serves at least one member, unless a deployment comes between.
        for _ in 0..=self.members.len() {
            let is_early = self.live.queries.awaits_kinds.load(Ordering::Acquire);
            let watched = Watched { watchers: Some(&names), wanted: &wanted, view: Some(self.view.id) };
            let (snapshot, audience) = match self.live.entities.read(acting, key, watched).await {
                Ok(read) => read,
                Err(failure) => return failed(failure, is_for_users, is_early),
            };
            if !is_for_users {
                return Outcome::Common(self.keep(key, snapshot));
            }

            let mut by_verdict = BTreeMap::new();
            let mut lacking = BTreeSet::new();
            for (seat, member) in &self.members {
                let Entry::Vacant(place) = shares.entry(*seat) else { continue };
                let is_ignored = planted::is(Bug::SharedAnswerIgnoresVerdict);
                let verdict = audience.judge(member, key).or(is_ignored.then_some(Additions::NONE));
                let share = || self.share_of(key, &snapshot, &audience, verdict, needed);
                match by_verdict.entry(verdict).or_insert_with(share) {
                    Some(share) => _ = place.insert(share.clone()),
                    None => lacking.extend(verdict),
                }
            }
            if lacking.is_empty() {
                return Outcome::BySeat(shares);
            }
            wanted = Vec::from_iter(lacking);
        }
        Outcome::Retry
    }

    /// What the users with one verdict get. `None` if the read lacks their state.
    fn share_of(
        &self,
        key: &EntityKey,
        snapshot: &Snapshot,
        audience: &Audience,
        verdict: Option<Additions>,
        needed: &[FieldPath],
    ) -> Option<Share> {
        if let (Some(additions), Snapshot::State(..)) = (verdict, snapshot)
            && let Some(field) = needed.iter().find(|field| audience.hides(additions, field))
        {
            let why = format!("no access rule shows the field {field} of this entity to this caller");
            return Some(Err(Reason::Refused(Code::Forbidden, why)));
        }
        Some(self.keep(key, audience.seen(verdict, snapshot)?))
    }

    /// An equal content is reused, so that its watchers share their memory and their next patch.
    fn keep(&self, key: &EntityKey, snapshot: Snapshot) -> Share {
        if let Snapshot::Refused(code, detail) = snapshot {
            return Err(Reason::Refused(code, detail));
        }
        if !self.is_kept {
            return Ok(Kept::new(Content::Entity(key.clone(), snapshot), None));
        }
        let mut recent = self.topic.recent.lock();
        recent.retain(|kept| kept.strong_count() > 0);
        if let Some(equal) = recent.iter().filter_map(Weak::upgrade).find(|kept| kept.snapshot() == Some(&snapshot)) {
            return Ok(equal);
        }

        let (snapshot, room) = self.live.entities.keep(snapshot).ok_or(Reason::NoRoom)?;
        let kept = Kept::new(Content::Entity(key.clone(), snapshot), room);
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(Arc::downgrade(&kept));
        Ok(kept)
    }

    async fn query<R: Shareable>(
        &self,
        key: &Key<R>,
        content: impl FnOnce(R::Content) -> Content,
    ) -> (Found, Option<Footprint>) {
        let (live, request) = (&*self.live, &*key.request);
        let _search = live
            .queries
            .entrance
            .admit_live_run(request.class(), request.family().as_ref(), &self.topic.principal)
            .await;
        let (interest, began) = (Interest::detached(request), self.now());
        let outcome = tokio::select! {
            biased;
            outcome = self.run(key, &interest, self.view.id, content) => outcome,
            outcome = self.overdue() => outcome,
        };
        let (kind, has_references) = (request.kind().to_owned(), request.has_references());
        let footprint = outcome.lasts().then_some(Footprint::Rows { kind, interest, has_references });
        // A query rests for as long as it has run, so that it cannot keep a node scanning all the time.
        let rests_until = began + INTERVAL_MIN.max(self.now().since(began).min(live.seams.time(SLOW)) * 2);
        (Found { outcome, rests_until }, footprint)
    }

    async fn run<R: Shareable>(
        &self,
        key: &Key<R>,
        interest: &Interest,
        view: ViewId,
        content: impl FnOnce(R::Content) -> Content,
    ) -> Outcome {
        let run = Run { live: &*self.live, key, interest, view: Some(view), traceparent: "" };
        let result = match key.viewer {
            Viewer::Members => run.for_members(&self.members).await.map(|(answer, admitted)| (answer, Some(admitted))),
            _ => run.for_one(&self.topic.principal).await.map(|answer| (answer, None)),
        };
        match result {
            Ok((answer, admitted)) => {
                let kept = Kept::new(content(answer.content), None);
                match admitted.filter(|_| !planted::is(Bug::SharedAnswerIgnoresVerdict)) {
                    Some(seats) => Outcome::BySeat(seats.into_iter().map(|seat| (seat, Ok(kept.clone()))).collect()),
                    None => Outcome::Common(Ok(kept)),
                }
            }
            Err(problem) => match problem.code() {
                ProblemCode::Shared(Code::Unavailable | Code::Overloaded) => Outcome::Retry,
                ProblemCode::Shared(Code::Building) => Outcome::Common(Err(Reason::NotReady(problem))),
                _ => Outcome::Common(Err(Reason::Unfit)),
            },
        }
    }

    /// Gives a query up after a while. It is slow only if its owner still answers.
    async fn overdue(&self) -> Outcome {
        let seams = &self.live.seams;
        seams.spawner.sleep(seams.time(SLOW)).await;
        let gaps = self.family.with_view(self.family.ask(), |view, _| view.gaps).await;
        if gaps == self.view.gaps { Outcome::Common(Err(Reason::Unfit)) } else { Outcome::Retry }
    }

    fn now(&self) -> BootInstant {
        self.live.seams.clock.now()
    }
}

/// While `is_early` is true, a kind that nodes do not know may be about to be deployed.
fn failed(failure: Failure, is_for_users: bool, is_early: bool) -> Outcome {
    let is_final = failure.is_final(is_for_users);
    match failure {
        Failure::Unanswered => Outcome::Retry,
        Failure::Refused(code, detail) if is_final && !(is_early && code == Code::UnknownKind) => {
            Outcome::Common(Err(Reason::Refused(code, detail)))
        }
        Failure::Refused(..) => Outcome::Common(Err(Reason::Unfit)),
    }
}

/// A watch whose first viewer is refused leaves the frames, and its stream tries the others.
fn key_of<N: Nodes, R: Shareable>(request: R, principal: &Principal, time: Duration, live: &LiveQueries<N>) -> Key<R> {
    let viewer = live.viewers(principal, &request).into_iter().find(|viewer| *viewer != Viewer::Anyone);
    Key::new(Arc::new(request), viewer.unwrap_or(Viewer::Anyone), principal, time)
}
