//! An entity, a query or totals that the equal watches of a family share, and how it is read in a view.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::views::ViewId;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::super::Shareable;
use super::super::kind::Interest;
use super::super::roster::{Members, Roster, Seat};
use super::super::run::Run;
use super::super::shared::{INTERVAL_MIN, Key};
use super::super::viewer::Viewer;
use super::change::Kept;
use super::family::{Family, View};
use super::reading::{Footprint, Found, Outcome, Reading};
use super::{Content, Framed};
use crate::forward::Acting;
use crate::nodes::Nodes;
use crate::operations::problem::ProblemCode;
use crate::operations::query::{LiveQueries, QueryRequest, TotalsRequest};
use crate::operations::watch::{Audience, EntityPlace, Snapshot};

/// A query that takes longer leaves the frames, so that it does not hold up the other watches.
const SLOW: TimeLimit = TimeLimit::from_secs(1).plus_trips(4);
/// Minimum time between the starts of two reads of an entity.
const ENTITY_INTERVAL_MIN: Duration = Duration::from_millis(25);

/// Everything that a content depends on, besides the entities.
#[derive(PartialEq, Eq, Hash)]
pub(super) enum Name {
    Entity { key: EntityKey, is_for_users: bool },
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
    /// It counts as an entity or as a query of the gateway.
    _counted: (Option<EntityPlace>, Option<Arc<()>>),
}

/// One read of a topic.
struct Read<N> {
    live: Arc<LiveQueries<N>>,
    family: Arc<Family>,
    principal: Principal,
    members: Members,
    view: View,
}

impl Name {
    pub(super) fn of<N: Nodes>(framed: Framed, principal: &Principal, time: Duration, live: &LiveQueries<N>) -> Self {
        match framed {
            Framed::Entity(key) => Self::Entity { is_for_users: Acting::reading(principal, &key).is_checked(), key },
            Framed::Page(request) => Self::Page(key_of(request, principal, time, live)),
            Framed::Totals(request) => Self::Totals(key_of(request, principal, time, live)),
        }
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
            Name::Entity { .. } => (Some(live.watches.enter_framed()?), None),
            Name::Page(_) | Name::Totals(_) => (None, Some(live.families.queries.clone())),
        };
        Some(Self {
            name,
            principal: principal.clone(),
            roster: Arc::default(),
            latest: Mutex::default(),
            _counted: counted,
        })
    }

    pub(super) fn latest(&self) -> Option<Arc<Reading>> {
        self.latest.lock().upgrade()
    }

    /// Begins a read in `view`, for all present members. It ends if the result is dropped.
    pub(super) fn read<N: Nodes>(&self, live: &Arc<LiveQueries<N>>, family: &Arc<Family>, view: View) -> Arc<Reading> {
        let (members, stop) = (self.roster.members(), CancellationToken::new());
        let last_seat = members.last().map_or(0, |(seat, _)| *seat);
        let reading = Arc::new(Reading::new(view.poll, last_seat, stop.clone().drop_guard()));
        *self.latest.lock() = Arc::downgrade(&reading);
        let (name, principal, wanted) = (self.name.clone(), self.principal.clone(), Arc::downgrade(&reading));
        let read = Read { live: live.clone(), family: family.clone(), principal, members, view };
        live.seams.spawner.spawn(stop.run_until_cancelled_owned(Box::pin(async move {
            let (found, footprint) = match &*name {
                Name::Entity { key, is_for_users } => read.entity(key, *is_for_users).await,
                Name::Page(key) => read.query(key, |page| Content::Page(key.request.kind.clone(), page)).await,
                Name::Totals(key) => read.query(key, Content::Totals).await,
            };
            if let Some(reading) = wanted.upgrade() {
                reading.finish(found, footprint);
            }
        })));
        reading
    }
}

impl<N: Nodes> Read<N> {
    async fn entity(&self, key: &EntityKey, is_for_users: bool) -> (Found, Option<Footprint>) {
        let rests_until = self.now() + ENTITY_INTERVAL_MIN;
        let names: Vec<_> = self.members.iter().map(|(_, member)| &*member.name).collect();
        let read = self.live.watches.read_in_view(key, is_for_users.then_some(&names[..]), &[], self.view.id).await;
        let outcome = match read {
            None => Outcome::Retry,
            Some((snapshot, audience)) if audience.differs_by_reader() => {
                Box::pin(self.entity_by_reader(key, &names, snapshot, audience)).await
            }
            Some((snapshot, audience)) => {
                let admitted = self.members.iter().filter(|(_, member)| audience.judge(member, key).is_some());
                let admitted = is_for_users.then(|| admitted.map(|(seat, _)| *seat).collect());
                self.keep(key, snapshot).map_or(Outcome::Unfit, |kept| Outcome::Read(kept, admitted))
            }
        };

        let ancestors = key.ancestors().filter(|_| is_for_users).collect();
        let is_read = matches!(outcome, Outcome::Read(..) | Outcome::ByReader(_));
        (Found { outcome, rests_until }, is_read.then(|| Footprint::Entity(key.clone(), ancestors)))
    }

    /// Continues the read of an entity whose rules add fields, until it has the state for each member.
    async fn entity_by_reader(
        &self,
        key: &EntityKey,
        names: &[&str],
        mut snapshot: Snapshot,
        mut audience: Audience,
    ) -> Outcome {
        let mut contents = BTreeMap::new();
        // Each further read serves at least one member, unless a deployment comes between.
        for _ in 0..=self.members.len() {
            if matches!(snapshot, Snapshot::Refused(..)) {
                return Outcome::Unfit;
            }
            let mut shared = BTreeMap::new();
            let mut wanted = BTreeSet::new();
            for (seat, member) in &self.members {
                let Entry::Vacant(content) = contents.entry(*seat) else { continue };
                let judged = audience.judge(member, key);
                match (shared.entry(judged), audience.seen(judged, &snapshot)) {
                    (_, None) => wanted.extend(judged),
                    (Entry::Occupied(kept), _) => _ = content.insert(Arc::clone(kept.get())),
                    (Entry::Vacant(place), Some(seen)) => {
                        let Some(kept) = self.keep(key, seen) else { return Outcome::Unfit };
                        content.insert(Arc::clone(place.insert(kept)));
                    }
                }
            }
            if wanted.is_empty() {
                return Outcome::ByReader(contents);
            }

            let wanted = Vec::from_iter(wanted);
            let Some(read) = self.live.watches.read_in_view(key, Some(names), &wanted, self.view.id).await else {
                break;
            };
            (snapshot, audience) = read;
        }
        Outcome::Retry
    }

    /// `None` for a refusal, and if the gateway has no room for the state.
    fn keep(&self, key: &EntityKey, snapshot: Snapshot) -> Option<Arc<Kept>> {
        let (snapshot, room) = self.live.watches.keep(snapshot)?;
        Some(Kept::new(Content::Entity(key.clone(), snapshot), Some(room)))
    }

    async fn query<R: Shareable>(
        &self,
        key: &Key<R>,
        content: impl FnOnce(R::Content) -> Content,
    ) -> (Found, Option<Footprint>) {
        let (live, request) = (&*self.live, &*key.request);
        let _search =
            live.queries.entrance.admit_live_run(request.class(), request.family().as_ref(), &self.principal).await;
        let (interest, began) = (Interest::detached(request), self.now());
        let outcome = tokio::select! {
            biased;
            outcome = self.run(key, &interest, self.view.id, content) => outcome,
            outcome = self.overdue() => outcome,
        };
        let (kind, has_references) = (request.kind().to_owned(), request.has_references());
        let footprint =
            matches!(outcome, Outcome::Read(..)).then_some(Footprint::Rows { kind, interest, has_references });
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
            _ => run.for_one(&self.principal).await.map(|answer| (answer, None)),
        };
        match result {
            Ok((answer, admitted)) => Outcome::Read(Kept::new(content(answer.content), None), admitted),
            Err(problem) => match problem.code() {
                ProblemCode::Shared(Code::Unavailable | Code::Overloaded) => Outcome::Retry,
                ProblemCode::Shared(Code::Building) => Outcome::NotReady(problem),
                _ => Outcome::Unfit,
            },
        }
    }

    /// Gives a query up after a while. It is slow only if its owner still answers.
    async fn overdue(&self) -> Outcome {
        let seams = &self.live.seams;
        seams.spawner.sleep(seams.time(SLOW)).await;
        let gaps = self.family.with_view(self.family.ask(), |view, _| view.gaps).await;
        if gaps == self.view.gaps { Outcome::Unfit } else { Outcome::Retry }
    }

    fn now(&self) -> BootInstant {
        self.live.seams.clock.now()
    }
}

/// A watch whose first viewer is refused leaves the frames, and its stream tries the others.
fn key_of<N: Nodes, R: Shareable>(request: R, principal: &Principal, time: Duration, live: &LiveQueries<N>) -> Key<R> {
    let viewer = live.viewers(principal, &request).into_iter().find(|viewer| *viewer != Viewer::Anyone);
    Key::new(Arc::new(request), viewer.unwrap_or(Viewer::Anyone), principal, time)
}
