//! Follows one entity for all watches of a gateway: reads it, publishes the result, and waits for its next event. Every read and
//! poll is routed anew, so a follower survives failovers and splits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use berth_shared::backoff::Backoff;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::access::Additions;
use berth_shared::seam::Seams;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use super::reader::{Known, Reader};
use super::{Audience, Snapshot, SnapshotMark};
use crate::nodes::Nodes;

/// Larger states, counted with their readers, are not kept, which bounds the memory per entity. Each watch reads them when its client is ready.
pub(super) const KEPT_BYTES_MAX: usize = 4 * 1024;
/// End users' views are kept up to this size while there is room, because a long list of readers also means many watches.
const LARGE_VIEW_BYTES_MAX: usize = 256 * 1024;
/// The room for such views in one gateway.
const LARGE_VIEWS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit on the additions for whose states a follower asks. Users with others read for themselves.
const ADDITIONS_MAX: usize = 16;
/// Time after which an entity is read again although it has no new event. A recovery may have taken it back to an older state, or
/// a deployment through another gateway may have changed its defaults or its rules.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// Time without an answer from the owner after which watches are told that their state may be out of date.
const STALE_AFTER: Duration = Duration::from_secs(30);
/// Likewise for the first read, which follows no wait.
const STALE_AFTER_FIRST: Duration = Duration::from_secs(5);
/// Minimum average time between the starts of two reads, which bounds the cost of a busy entity.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(25);
/// Reads that may follow each other without that interval after a quiet spell, as the steps of a short workflow do.
const READS_AT_ONCE: u32 = 4;
/// Back-off after failed reads: doubles up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Minimum time between two checks of an entity that has no long poll.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Limit on the checks of all such entities together.
const CHECKS_PER_SECOND_MAX: u32 = 2000;

/// What a follower shares with its subscriptions.
#[derive(Debug)]
pub(super) struct Board {
    /// The result of the last read. Receivers are woken only if it differs from the one before.
    news: watch::Sender<Option<News>>,
    /// The number of the last read that has begun.
    begun: AtomicU64,
    /// The number of the last read that has succeeded.
    finished: watch::Sender<u64>,
    read_wanted: Notify,
    /// Notified whenever the owner has shown that `news` is current.
    confirmed: Notify,
    is_stale: watch::Sender<bool>,
    /// True if the follower reads for end users: only the shown fields, and who may see them.
    pub(super) is_for_users: bool,
    /// The number of subscriptions of each such user. Nodes list no other readers, however many members a rule names.
    watchers: Mutex<BTreeMap<Arc<str>, usize>>,
    /// The number of subscriptions with each combination of additions.
    additions: Mutex<BTreeMap<Additions, usize>>,
    /// While this is true, a kind that nodes do not know may be about to be deployed.
    awaits_kinds: Arc<AtomicBool>,
    pub(super) stop: CancellationToken,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub(super) struct News {
    /// The number of the read.
    pub(super) round: u64,
    pub(super) mark: SnapshotMark,
    /// `None` for a state that is too large to keep.
    pub(super) snapshot: Option<Snapshot>,
    /// The end users who may see `snapshot`, if the follower reads for such.
    pub(super) audience: Option<Arc<Audience>>,
    /// The room that a large view takes.
    _room: Option<Arc<OwnedSemaphorePermit>>,
}

/// Limits the long polls of all followers. Nodes have room for only so many, and live histories and feeds need them too. Followers
/// beyond the limit check their entities at intervals instead.
#[derive(Debug)]
pub(super) struct Waits {
    pub(super) polls: Arc<Semaphore>,
    /// A permit for each byte of [`LARGE_VIEWS_BYTES_MAX`].
    pub(super) large_views: Arc<Semaphore>,
    /// The number of followers that wait for their next check.
    checking: AtomicU32,
}

/// Counts a follower in [`Waits::checking`] until it is dropped.
struct Checking<'a>(&'a Waits);

impl Board {
    pub(super) fn new(is_for_users: bool, awaits_kinds: Arc<AtomicBool>, stop: CancellationToken) -> Self {
        let (news, finished) = (watch::Sender::new(None), watch::Sender::new(0));
        let (read_wanted, confirmed, is_stale) = (Notify::new(), Notify::new(), watch::Sender::new(false));
        let (begun, watchers) = (AtomicU64::new(0), Mutex::default());
        let additions = Mutex::default();
        Self {
            news,
            begun,
            finished,
            read_wanted,
            confirmed,
            is_stale,
            is_for_users,
            watchers,
            additions,
            awaits_kinds,
            stop,
        }
    }

    /// Reads that begin after this call tell whether the user may see the entity.
    pub(super) fn add_watcher(&self, name: &Arc<str>) {
        *self.watchers.lock().entry(name.clone()).or_default() += 1;
    }

    pub(super) fn remove_watcher(&self, name: &Arc<str>, additions: Additions) {
        count_down(&mut self.watchers.lock(), name);
        self.replace_additions(additions, Additions::NONE);
    }

    /// Notes that a subscription's user has other additions. Later reads ask for their state.
    pub(super) fn replace_additions(&self, old: Additions, new: Additions) {
        if old == new {
            return;
        }
        let mut additions = self.additions.lock();
        count_down(&mut additions, &old);
        if new != Additions::NONE {
            *additions.entry(new).or_default() += 1;
        }
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Option<News>> {
        self.news.subscribe()
    }

    /// Reads with a higher number begin after this call.
    pub(super) fn round(&self) -> u64 {
        self.begun.load(Ordering::SeqCst)
    }

    /// Makes the follower read again, because a new subscription must not begin with an old state.
    pub(super) fn ask_for_read(&self) {
        self.read_wanted.notify_one();
    }

    /// Waits for the result of a read with a higher number than `round`.
    pub(super) async fn read_after(&self, round: u64) {
        // Fails only without a sender, and `self` has one.
        let _ = self.finished.subscribe().wait_for(|finished| *finished > round).await;
    }

    /// Waits until the news is stale, or until it is not.
    pub(super) async fn until_stale(&self, wanted: bool) {
        // Fails only without a sender, and `self` has one.
        let _ = self.is_stale.subscribe().wait_for(|is_stale| *is_stale == wanted).await;
    }

    /// Marks the news as stale while confirmations are overdue. This runs beside the reads, because in an outage those wait long
    /// for their turns.
    async fn track_staleness(&self, seams: &Seams) {
        let mut limit = STALE_AFTER_FIRST;
        loop {
            let is_stale = seams.spawner.timeout(limit, self.confirmed.notified()).await.is_none();
            self.is_stale.send_if_modified(|old| std::mem::replace(old, is_stale) != is_stale);
            limit = STALE_AFTER;
        }
    }

    fn publish(&self, round: u64, snapshot: Snapshot, audience: Option<Audience>, waits: &Waits) -> SnapshotMark {
        let mut mark = snapshot.mark();
        if let Some(audience) = &audience {
            // An ancestor or a new release of the kind may change the readers, and leave the version as it is.
            mark.checksum = audience.checksum(mark.checksum);
        }
        let state_bytes = if let Snapshot::State(_, state) = &snapshot { state.len() } else { 0 };
        let bytes = state_bytes + audience.as_ref().map_or(0, Audience::bytes);
        let wants_room = audience.is_some() && (KEPT_BYTES_MAX + 1..=LARGE_VIEW_BYTES_MAX).contains(&bytes);
        let room = wants_room.then(|| waits.large_views.clone().try_acquire_many_owned(bytes as u32).ok()).flatten();
        let snapshot = match snapshot {
            Snapshot::State(..) if bytes > KEPT_BYTES_MAX && room.is_none() => None,
            // A copy, because the state shares a connection's buffer.
            Snapshot::State(tag, state) => Some(Snapshot::State(tag, Bytes::copy_from_slice(&state))),
            other => Some(other),
        };
        let audience = audience.filter(|_| snapshot.is_some()).map(Arc::new);
        let found = News { round, mark, snapshot, audience, _room: room.map(Arc::new) };
        self.news.send_if_modified(|news| news.replace(found).is_none_or(|old| old.mark != mark));
        self.finished.send_replace(round);
        self.confirmed.notify_one();
        mark
    }
}

impl Waits {
    pub(super) fn new(polls_max: usize) -> Self {
        let large_views = Arc::new(Semaphore::new(LARGE_VIEWS_BYTES_MAX));
        Self { polls: Arc::new(Semaphore::new(polls_max)), large_views, checking: AtomicU32::new(0) }
    }

    /// Waits until a follower without a long poll may check its entity. The pause is random, so that checks do not come in bursts.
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

fn count_down<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => _ = counts.remove(key),
    }
}

/// Follows an entity for ever.
pub(super) async fn follow<N: Nodes>(
    key: EntityKey,
    board: Arc<Board>,
    reader: Arc<Reader<N>>,
    waits: Arc<Waits>,
    seams: Seams,
) {
    tokio::join!(read_changes(&key, &board, &reader, &waits, &seams), board.track_staleness(&seams));
}

async fn read_changes<N: Nodes>(key: &EntityKey, board: &Board, reader: &Reader<N>, waits: &Waits, seams: &Seams) {
    let (mut version, mut backoff, mut poll) = (0, Backoff::new(PAUSE_FIRST, PAUSE_MAX), None);
    // The time at which the reads so far would have ended, had each taken the interval.
    let mut paced_until = seams.clock.now();
    let mut deployments = reader.deployments();
    loop {
        let (began, round) = (seams.clock.now(), board.begun.fetch_add(1, Ordering::SeqCst) + 1);
        let is_early = board.awaits_kinds.load(Ordering::Acquire);
        // Boxed, because most followers wait most of the time, and should be small then.
        let read = match board.is_for_users {
            false => Box::pin(reader.snapshot(key, version)).await.map(|snapshot| (snapshot, None, None)),
            true => {
                let watchers: Vec<_> = board.watchers.lock().keys().cloned().collect();
                let names: Vec<_> = watchers.iter().map(|name| &**name).collect();
                let wanted: Vec<_> = board.additions.lock().keys().copied().take(ADDITIONS_MAX).collect();
                let read = Box::pin(reader.shown(key, &names, &wanted)).await;
                read.map(|(snapshot, audience, ancestry)| (snapshot, Some(audience), ancestry))
            }
        };
        let read =
            read.filter(|(snapshot, ..)| !(is_early && matches!(snapshot, Snapshot::Refused(Code::UnknownKind, _))));
        let Some((snapshot, audience, ancestry)) = read else {
            seams.spawner.sleep(backoff.step()).await;
            continue;
        };
        backoff.reset();
        let is_refused = matches!(snapshot, Snapshot::Refused(..));
        let mark = board.publish(round, snapshot, audience, waits);
        version = if is_refused { 0 } else { mark.version };
        tokio::select! {
            biased;
            () = board.read_wanted.notified() => {}
            // A deployment may change the defaults, the shown fields and the readers without an event.
            Ok(()) = deployments.changed() => {}
            () = await_event(key, Known { version, ancestry }, &mut poll, board, reader, waits, seams), if !is_refused => {}
        }
        paced_until = paced_until.max(began) + READ_INTERVAL_MIN;
        let rest = paced_until.since(seams.clock.now()).saturating_sub(READ_INTERVAL_MIN * (READS_AT_ONCE - 1));
        if !rest.is_zero() {
            seams.spawner.sleep(rest).await;
        }
    }
}

/// Returns when the entity has changed, or should be read again for another reason. A follower keeps its permit
/// for long polls in `poll`, or busy entities would lose theirs to idle ones.
async fn await_event<N: Nodes>(
    key: &EntityKey,
    known: Known,
    poll: &mut Option<OwnedSemaphorePermit>,
    board: &Board,
    reader: &Reader<N>,
    waits: &Waits,
    seams: &Seams,
) {
    let began = seams.clock.now();
    while seams.clock.now().since(began) < WAIT_MAX {
        if poll.is_none() {
            *poll = waits.polls.clone().try_acquire_owned().ok();
        }
        if poll.is_some() {
            let left = WAIT_MAX.saturating_sub(seams.clock.now().since(began));
            if Box::pin(reader.poll(key, known, left)).await == Some(true) || seams.clock.now().since(began) >= WAIT_MAX
            {
                return;
            }
            // The node has not waited, for example because it has too many long polls.
        }
        waits.pause(seams).await;
        match Box::pin(reader.has_changed(key, known)).await {
            Some(true) => return,
            Some(false) => board.confirmed.notify_one(),
            None => {}
        }
    }
}
