//! Watches: the newest states of many entities in one stream. All watches of a gateway share one follower per entity, so the
//! nodes see one long poll however many pages show it. A watch only learns that there is news, and takes the newest state when
//! its client is ready for it. Nothing queues up for a slow client; it skips versions.
//!
//! End users share a second follower, which reads only the shown fields, and who may see them. If rules add fields, it also reads
//! one state for each combination of additions that its users have.

mod access;
mod audience;
mod follower;
mod framed;
mod reader;
mod user;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::query::FieldPath;
use berth_shared::protocol::tags::{History, Tag};
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::Seams;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

pub(crate) use self::access::AccessCheck;
pub(crate) use self::audience::Audience;
pub(crate) use self::framed::EntityPlace;

use self::follower::{Board, News, Waits};
use self::framed::framed_count;
use self::reader::Reader;
use self::user::Watcher;
use super::problem::Problem;
use crate::forward::{Acting, Forward};
use crate::nodes::Nodes;

/// Limit on the entities of one watch.
pub(crate) const ENTITIES_MAX: usize = 256;
/// Time limit for a watch's own read of a large state, during which its other entities wait.
const OWN_READ_TIME: TimeLimit = TimeLimit::from_secs(2).plus_trips(2);
/// Pause after such a read has failed.
const OWN_READ_PAUSE: Duration = Duration::from_secs(1);

/// The followers of all watched entities of a gateway.
#[derive(Debug)]
pub(crate) struct Watches<N> {
    reader: Arc<Reader<N>>,
    waits: Arc<Waits>,
    /// Has at most `entities_max` entries, each with at least one subscription.
    followed: Followers,
    /// Has a clone for each entity that frames read, which counts like an entry of `followed`.
    framed: Arc<()>,
    entities_max: usize,
    /// While this is true, an unknown kind is no reason for a refusal.
    awaits_kinds: Arc<AtomicBool>,
    seams: Seams,
}

/// What an entity is at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Snapshot {
    /// The entity has no event yet.
    Absent,
    /// The state is JSON.
    State(Tag, Bytes),
    Deleted(Tag),
    /// The entity cannot be read, and a retry makes no sense.
    Refused(Code, String),
    /// The owner has not answered for a while, so the last snapshot may be out of date. Another follows when it answers.
    Stale,
}

#[derive(Debug)]
struct Followed {
    board: Arc<Board>,
    subscriptions: usize,
    /// Ends the follower.
    _stop: DropGuard,
}

/// One entity of one watch.
struct Subscription {
    key: EntityKey,
    board: Arc<Board>,
    news: watch::Receiver<Option<News>>,
    followed: Followers,
    /// Set if the kind's rules apply to the caller.
    user: Option<Watcher>,
    /// The follower's reads up to this number may be older than what the client has seen.
    outdated_round: u64,
    /// Identifies the snapshot that the client has, once the first one is known.
    sent: Option<SnapshotMark>,
    /// True if the client was last sent [`Snapshot::Stale`].
    is_stale: bool,
}

/// Tells snapshots apart. The version alone does not, because a recovery may reuse it for another state, and a release may
/// change a state without an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SnapshotMark {
    version: Version,
    history: Option<History>,
    checksum: u32,
}

/// By entity, and by whether they read for end users.
type Followers = Arc<Mutex<BTreeMap<(EntityKey, bool), Followed>>>;

/// The subscriptions of one watch, each waiting for news.
type Waiting = FuturesUnordered<BoxFuture<'static, (Subscription, Option<News>)>>;

impl Snapshot {
    fn mark(&self) -> SnapshotMark {
        let (Tag { version, history }, checksum) = match self {
            Self::Absent => (Tag::bare(0), 0),
            Self::State(tag, state) => (*tag, crc32c::crc32c(state)),
            Self::Deleted(tag) => (*tag, 0),
            Self::Refused(..) | Self::Stale => (Tag::bare(Version::MAX), 0),
        };
        SnapshotMark { version, history, checksum }
    }
}

impl<N: Nodes> Watches<N> {
    /// Follows at most `entities_max` different entities, and keeps at most `polls_max` long polls waiting at the nodes.
    pub(super) fn new(
        forward: &Arc<Forward<N>>,
        awaits_kinds: &Arc<AtomicBool>,
        entities_max: usize,
        polls_max: usize,
    ) -> Self {
        let (reader, waits) = (Arc::new(Reader::new(forward.clone())), Arc::new(Waits::new(polls_max)));
        let (awaits_kinds, seams) = (awaits_kinds.clone(), forward.seams.clone());
        Self { reader, waits, followed: Arc::default(), framed: Arc::new(()), entities_max, awaits_kinds, seams }
    }

    /// Returns a function that counts the entities that are followed.
    pub(crate) fn counter(&self) -> impl Fn() -> f64 + Send + Sync + 'static {
        let (followed, framed) = (self.followed.clone(), Arc::downgrade(&self.framed));
        move || (followed.lock().len() + framed.strong_count().saturating_sub(1)) as f64
    }

    /// Streams a snapshot of each entity, and another whenever it has changed. The first ones include everything that was
    /// acknowledged before this call. The stream ends once all entities are refused. Where `principal` lacks the role `read`, the
    /// kind's rules apply.
    pub(crate) fn watch(
        &self,
        wanted: Vec<EntityKey>,
        principal: &Principal,
    ) -> Result<BoxStream<'static, (EntityKey, Snapshot)>, Problem> {
        self.watch_fields(wanted, principal, &[])
    }

    /// Like [`Self::watch`]. If a kind's rules add fields, an entity is refused once they hide one of the `needed` from its reader.
    pub(super) fn watch_fields(
        &self,
        wanted: Vec<EntityKey>,
        principal: &Principal,
        needed: &[FieldPath],
    ) -> Result<BoxStream<'static, (EntityKey, Snapshot)>, Problem> {
        let subscriptions = self.subscribe(wanted, principal, needed)?;
        let waiting: Waiting = subscriptions.into_iter().map(|one| one.next().boxed()).collect();
        let state = (waiting, self.reader.clone(), self.seams.clone());
        let changes = stream::unfold(state, |(mut waiting, reader, seams)| async move {
            let change = next_change(&mut waiting, &reader, &seams).await?;
            Some((change, (waiting, reader, seams)))
        });
        Ok(changes.boxed())
    }

    fn subscribe(
        &self,
        wanted: Vec<EntityKey>,
        principal: &Principal,
        needed: &[FieldPath],
    ) -> Result<Vec<Subscription>, Problem> {
        let follower_of = |key: &EntityKey| (key.clone(), Acting::reading(principal, key).is_checked());
        let mut followed = self.followed.lock();
        let added = wanted.iter().filter(|key| !followed.contains_key(&follower_of(key))).count();
        if followed.len() + framed_count(&self.framed) + added > self.entities_max {
            let why = "this gateway has reached its limit of watched entities (watched_entities_max); try again later";
            return Err(Problem::new(Code::Overloaded, why));
        }
        let subscribe = |key: EntityKey| {
            let entry = followed
                .entry(follower_of(&key))
                .or_insert_with_key(|(_, is_for_users)| Followed::new(*is_for_users, self.awaits_kinds.clone()));
            entry.subscriptions += 1;
            if entry.board.is_for_users {
                entry.board.add_watcher(&principal.name);
            }
            let (board, outdated_round) = (entry.board.clone(), entry.board.round());
            match entry.subscriptions {
                1 => self.start(&key, &board),
                _ => board.ask_for_read(),
            }
            let (news, followed) = (board.subscribe(), self.followed.clone());
            let user = board.is_for_users.then(|| Watcher::new(principal, needed));
            Subscription { key, board, news, followed, user, outdated_round, sent: None, is_stale: false }
        };
        Ok(wanted.into_iter().map(subscribe).collect())
    }

    fn start(&self, key: &EntityKey, board: &Arc<Board>) {
        let (reader, waits) = (self.reader.clone(), self.waits.clone());
        let follow = follower::follow(key.clone(), board.clone(), reader, waits, self.seams.clone());
        self.seams.spawner.spawn(board.stop.clone().run_until_cancelled_owned(follow));
    }
}

impl Followed {
    fn new(is_for_users: bool, awaits_kinds: Arc<AtomicBool>) -> Self {
        let stop = CancellationToken::new();
        Self {
            board: Arc::new(Board::new(is_for_users, awaits_kinds, stop.clone())),
            subscriptions: 0,
            _stop: stop.drop_guard(),
        }
    }
}

/// Waits for the next snapshot that the client lacks. Entities take turns, so a busy one cannot starve the others.
async fn next_change<N: Nodes>(
    waiting: &mut Waiting,
    reader: &Arc<Reader<N>>,
    seams: &Seams,
) -> Option<(EntityKey, Snapshot)> {
    loop {
        let (mut subscription, news) = waiting.next().await?;
        let Some(news) = news else {
            // Whatever is read next is sent, even if it is unchanged, so that the client learns that the outage is over.
            (subscription.sent, subscription.is_stale) = (None, true);
            subscription.board.ask_for_read();
            let key = subscription.key.clone();
            waiting.push(subscription.next().boxed());
            return Some((key, Snapshot::Stale));
        };
        // The news may have waited for the client, and a newer one may have come meanwhile.
        let news = subscription.news.borrow_and_update().clone().unwrap_or(news);
        // For a user, only its own view is compared, or it would learn the versions of entities that it may not read.
        let (mark, snapshot) = if subscription.user.is_some() {
            let view = subscription.view(news, reader, seams).await;
            (view.as_ref().map(Snapshot::mark), view)
        } else if news.snapshot.is_some() || subscription.has(news.mark) {
            (Some(news.mark), news.snapshot)
        } else {
            (None, subscription.read_large(reader, news.mark.version, seams).await)
        };
        if mark.is_some_and(|mark| subscription.has(mark)) {
            subscription.sent = mark;
            waiting.push(subscription.next().boxed());
            continue;
        }
        let Some(snapshot) = snapshot else {
            let spawner = seams.spawner;
            waiting.push(async move { spawner.sleep(OWN_READ_PAUSE).await }.then(|()| subscription.next()).boxed());
            continue;
        };
        let key = subscription.key.clone();
        if !matches!(snapshot, Snapshot::Refused(..)) {
            (subscription.sent, subscription.is_stale) = (Some(snapshot.mark()), false);
            waiting.push(subscription.next().boxed());
        }
        return Some((key, snapshot));
    }
}

impl Subscription {
    /// Waits for news. `None` if the client must be told that its state is stale.
    async fn next(mut self) -> (Self, Option<News>) {
        let board = self.board.clone();
        let news = if self.is_stale {
            board.until_stale(false).await;
            Some(self.news().await)
        } else {
            tokio::select! {
                biased;
                () = board.until_stale(true) => None,
                news = self.news() => Some(news),
            }
        };
        (self, news)
    }

    /// Waits until the follower has found something else than the client was sent, and nothing older.
    async fn news(&mut self) -> News {
        if self.sent.is_none() {
            self.board.read_after(self.outdated_round).await;
        }
        loop {
            let news = self.news.borrow_and_update().clone();
            let is_new = |news: &News| match self.sent {
                None => true,
                Some(_) if let Some(user) = &self.user => user.taken != Some(news.mark),
                Some(sent) => {
                    news.mark.version > sent.version || (news.round > self.outdated_round && news.mark != sent)
                }
            };
            if let Some(news) = news.filter(is_new) {
                return news;
            }
            // Fails only without a sender, which `self.board` is.
            let _ = self.news.changed().await;
        }
    }

    /// Returns whether the client has the snapshot with this mark.
    fn has(&self, mark: SnapshotMark) -> bool {
        self.sent == Some(mark)
    }

    /// Reads a state that is too large for the follower to keep. The read has a task of its own, because it holds permits, and a
    /// stream is not polled while its client is slow.
    async fn read_large<N: Nodes>(
        &mut self,
        reader: &Arc<Reader<N>>,
        near: Version,
        seams: &Seams,
    ) -> Option<Snapshot> {
        let (reader, key, spawner) = (reader.clone(), self.key.clone(), seams.spawner);
        let time = seams.time(OWN_READ_TIME);
        let read = spawner.spawn(async move { spawner.timeout(time, reader.snapshot(&key, near)).await });
        let snapshot = read.await.ok()???;
        self.outdated_round = self.board.round();
        Some(snapshot)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(user) = &self.user {
            self.board.remove_watcher(&user.principal.name, user.additions);
        }
        let mut followed = self.followed.lock();
        let follower = (self.key.clone(), self.board.is_for_users);
        let Some(entry) = followed.get_mut(&follower) else { return };
        entry.subscriptions -= 1;
        if entry.subscriptions == 0 {
            followed.remove(&follower);
        }
    }
}
