//! Polls the owner of one family for all watches of a gateway, and tells the family's readings what has changed.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::backoff::Backoff;
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::message::Response;
use berth_shared::protocol::views::{Bookmark, FamilyNews, ViewId};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::{BootInstant, Seams};
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::reading::{News, Reading};
use super::topic::{Name, Topic};
use crate::forward::Forward;
use crate::nodes::Nodes;
use crate::operations::lanes::Lanes;
use crate::operations::query::LiveQueries;

/// Time for which a poll waits for a change.
const WAIT: Duration = Duration::from_secs(10);
/// Time limit of a poll, besides its wait.
const POLL_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);
/// Back-off after failed polls: doubles up to the maximum.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Limit on the concurrent polls of a shard that are not long ones. The others wait here, where no time limit runs.
const SHORT_POLLS_MAX: usize = 64;
/// The wait of a *check*, which is the poll of a family without a long one. With no wait, the owner would take a view each time.
const CHECK_WAIT: Duration = Duration::from_millis(5);
/// Minimum time between two checks of a family, and the limit on those of all families together.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
const CHECKS_PER_SECOND_MAX: u32 = 2000;
/// Pause after changes that touch no reading. It saves views of a busy family, and a ticket ends it.
const IDLE_PAUSE: Duration = Duration::from_millis(50);
/// So many such changes in a row get no pause, as the steps of a short workflow should not.
const IDLE_AT_ONCE: u32 = 4;
/// An older view is not used, because its owner may soon drop it.
const VIEW_AGE_MAX: Duration = Duration::from_millis(500);

/// The families that a gateway follows.
pub(in super::super) struct Families {
    /// Dead entries are removed as it grows.
    by_root: Mutex<BTreeMap<EntityKey, Weak<Following>>>,
    /// Has a clone for each topic that is a query.
    pub(super) queries: Arc<()>,
    polls: Arc<Polls>,
}

/// Limits the polls of all families. Connections have room for only so many long ones, and live histories and feeds need them too.
struct Polls {
    long: Arc<Semaphore>,
    short: Lanes<Option<ShardId>>,
    /// The number of families that wait for their next check.
    checking: AtomicU32,
}

/// Counts a family in [`Polls::checking`] until it is dropped.
struct Checking<'a>(&'a Polls);

/// A family is polled until this is dropped.
pub(super) struct Following {
    pub(super) family: Arc<Family>,
    _stop: DropGuard,
}

/// Polls are numbered from 1. A *ticket* is the number of a poll: its view, and each later one, has all that was acknowledged before
/// the ticket was asked for.
pub(super) struct Family {
    state: Mutex<State>,
    /// When the owner has last answered, or else when the first watch has begun.
    answered_at: Mutex<BootInstant>,
    polls: Arc<Polls>,
    asked: Notify,
    answered: watch::Sender<()>,
    /// By their names, and the groups of their members. Dead entries are removed as it grows. Its order affects nothing.
    pub(super) topics: Mutex<Topics>,
    seams: Seams,
}

pub(super) type Topics = HashMap<(Arc<Name>, u32), Weak<Topic>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    pub(super) id: ViewId,
    /// The poll that has named it.
    pub(super) poll: u64,
    /// Counts the gaps up to it, such as failovers.
    pub(super) gaps: u64,
    named_at: BootInstant,
}

#[derive(Default)]
struct State {
    /// Invariant: `readings` were told of all changes up to this view, and of no later one.
    newest: Option<View>,
    /// The readings that no change has touched.
    readings: Vec<Weak<Reading>>,
    begun: u64,
    /// The highest ticket.
    wanted: u64,
    gaps: u64,
    /// A family keeps it, or busy ones would lose theirs to idle ones.
    long_poll: Option<OwnedSemaphorePermit>,
}

impl Families {
    pub(in super::super) fn new(long_polls_max: usize) -> Self {
        let long = Arc::new(Semaphore::new(long_polls_max));
        let polls = Arc::new(Polls { long, short: Lanes::new(SHORT_POLLS_MAX), checking: AtomicU32::new(0) });
        Self { by_root: Mutex::default(), queries: Arc::default(), polls }
    }

    pub(super) fn follow<N: Nodes>(&self, root: &EntityKey, live: &LiveQueries<N>) -> Arc<Following> {
        let mut by_root = self.by_root.lock();
        if let Some(following) = by_root.get(root).and_then(Weak::upgrade) {
            return following;
        }
        let stop = CancellationToken::new();
        let seams = &live.seams;
        let family = Arc::new(Family {
            state: Mutex::default(),
            answered_at: Mutex::new(seams.clock.now()),
            polls: self.polls.clone(),
            asked: Notify::new(),
            answered: watch::Sender::new(()),
            topics: Mutex::default(),
            seams: seams.clone(),
        });
        let polls = family.clone().poll(root.clone(), live.queries.forward.clone());
        seams.spawner.spawn(stop.clone().run_until_cancelled_owned(polls));
        let following = Arc::new(Following { family, _stop: stop.drop_guard() });
        if by_root.len().is_power_of_two() {
            by_root.retain(|_, following| following.strong_count() > 0);
        }
        by_root.insert(root.clone(), Arc::downgrade(&following));
        following
    }

    /// Returns a function that counts the different queries in frames.
    pub(in super::super) fn counter(&self) -> impl Fn() -> usize + Send + Sync + use<> {
        let queries = Arc::downgrade(&self.queries);
        move || queries.strong_count().saturating_sub(1)
    }
}

impl Polls {
    /// Waits until a family may be checked. The pause is random, so that checks do not come in bursts.
    async fn pause(&self, seams: &Seams) {
        let checking = self.checking.fetch_add(1, Ordering::Relaxed) + 1;
        let _counted = Checking(self);
        let mean = CHECK_INTERVAL_MIN.max(Duration::from_secs(checking.into()) / CHECKS_PER_SECOND_MAX);
        let percent = 75 + (seams.random.next_u64() % 51) as u32;
        seams.spawner.sleep(mean * percent / 100).await;
    }
}

impl Drop for Checking<'_> {
    fn drop(&mut self) {
        self.0.checking.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Family {
    /// Takes one of the gateway's long polls if the family has none yet, and returns whether it has one now.
    pub(super) fn has_long_poll(&self) -> bool {
        let mut state = self.state.lock();
        if state.long_poll.is_none() {
            state.long_poll = self.polls.long.clone().try_acquire_owned().ok();
        }
        state.long_poll.is_some()
    }

    pub(super) async fn until_silent(&self, time: Duration) {
        loop {
            let left = (*self.answered_at.lock() + time).since(self.seams.clock.now());
            if left.is_zero() {
                return;
            }
            self.seams.spawner.sleep(left).await;
        }
    }

    /// Asks for a fresh view, and returns its ticket.
    pub(super) fn ask(&self) -> u64 {
        let mut state = self.state.lock();
        state.wanted = state.begun + 1;
        self.asked.notify_one();
        state.wanted
    }

    /// The poll that has named the newest view.
    pub(super) fn newest_poll(&self) -> Option<u64> {
        self.state.lock().newest.map(|view| view.poll)
    }

    /// Waits for a recent view that serves the ticket. Calls `take` while it is the newest, with the list to which new readings must
    /// be added.
    pub(super) async fn with_view<T>(
        &self,
        mut ticket: u64,
        take: impl FnOnce(View, &mut Vec<Weak<Reading>>) -> T,
    ) -> T {
        let (mut answered, now) = (self.answered.subscribe(), self.seams.clock.now());
        let needs_another = {
            let State { newest, wanted, .. } = &*self.state.lock();
            newest.is_some_and(|view| view.poll >= ticket.max(*wanted) && now.since(view.named_at) > VIEW_AGE_MAX)
        };
        if needs_another {
            ticket = self.ask();
        }
        loop {
            {
                let mut state = self.state.lock();
                let is_fit = |view: &View| view.poll >= ticket && now.since(view.named_at) <= VIEW_AGE_MAX;
                if let Some(view) = state.newest.filter(is_fit) {
                    return take(view, &mut state.readings);
                }
            }
            // Fails only without a sender, and `self` has one.
            let _ = answered.changed().await;
        }
    }

    async fn poll<N: Nodes>(self: Arc<Self>, root: EntityKey, forward: Arc<Forward<N>>) {
        let mut after = None;
        let mut backoff = Backoff::new(RETRY_PAUSE, RETRY_PAUSE_MAX);
        let mut deployments = forward.deployments();
        let mut in_vain = 0_u32;
        loop {
            let (poll, waits) = {
                let mut state = self.state.lock();
                state.begun += 1;
                (state.begun, state.newest.is_some_and(|view| view.poll >= state.wanted))
            };
            let news = tokio::select! {
                biased;
                () = self.asked_after(poll), if waits => continue,
                // A waiting poll would learn only a moment later of a deployment through this gateway.
                Ok(()) = deployments.changed(), if waits => continue,
                news = self.fetch(&root, after, waits, &forward) => news,
            };
            after = news.as_ref().ok().map(|news| news.bookmark);
            in_vain = if self.take_in(poll, news) && waits { in_vain.saturating_add(1) } else { 0 };

            if after.is_none() {
                self.seams.spawner.sleep(backoff.step()).await;
                continue;
            }
            backoff.reset();
            if in_vain > IDLE_AT_ONCE {
                self.seams.spawner.timeout(IDLE_PAUSE, self.asked_after(poll)).await;
            }
        }
    }

    /// Sends one poll. Unless it `waits` for a change, its answer has a view.
    async fn fetch<N: Nodes>(
        &self,
        root: &EntityKey,
        after: Option<Bookmark>,
        waits: bool,
        forward: &Forward<N>,
    ) -> Result<FamilyNews, Code> {
        let wait = match (waits, self.has_long_poll()) {
            (false, _) => Duration::ZERO,
            (true, true) => WAIT,
            (true, false) => {
                self.polls.pause(&self.seams).await;
                CHECK_WAIT
            }
        };
        let shard = forward.nodes().table().place(root).map(|(shard, _)| shard);
        let _turn = if wait < WAIT { Box::pin(self.polls.short.enter(shard)).await } else { None };

        let reply = Box::pin(forward.poll_family(root, after, wait, wait + forward.time(POLL_TIME))).await?;
        match reply.response() {
            Response::Family(news) => Ok(news),
            _ => Err(Code::Unavailable),
        }
    }

    async fn asked_after(&self, poll: u64) {
        while self.state.lock().wanted <= poll {
            self.asked.notified().await;
        }
    }

    /// A failure counts as a gap, so that the framers notice an outage. Returns whether there were changes, and none has touched a
    /// reading.
    fn take_in(&self, poll: u64, news: Result<FamilyNews, Code>) -> bool {
        if news.is_ok() {
            *self.answered_at.lock() = self.seams.clock.now();
        }
        let mut state = self.state.lock();
        let news = news.unwrap_or_else(|_| FamilyNews { has_gap: true, ..FamilyNews::default() });
        if news.view.is_none() && !news.has_gap {
            return false;
        }
        state.gaps += u64::from(news.has_gap);
        let (gaps, named_at) = (state.gaps, self.seams.clock.now());
        state.newest = news.view.map(|id| View { id, poll, gaps, named_at });
        let (news, before) = (Arc::new(News::new(news)), state.readings.len());
        state.readings.retain(|reading| reading.upgrade().is_some_and(|reading| reading.outlasts(&news)));
        self.answered.send_replace(());
        state.readings.len() == before
    }
}
