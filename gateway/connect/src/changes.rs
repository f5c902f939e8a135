//! Tells the readers of the feed when there is something to read, so that they need no long polls of their own. A process has one
//! long poll per kind, whatever the number of its flows and partitions, and at most [`READS_MAX`] other requests for the feed.
//!
//! It only decides when readers ask. They keep their own cursors, so a mistake here could delay an event but not lose it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_client::{Client, Feed, FeedPage};
use berth_shared::key::hash_of;
use berth_shared::protocol::feed::Hashes;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Half of the pages that a gateway serves at once.
const READS_MAX: usize = 32;
/// A read that takes longer waits for a shard, and gives its turn to others.
const TURN_MAX: Duration = Duration::from_secs(1);
/// Both are short, because the client retries a long poll that a full gateway refuses for as long as their sum.
const WAIT: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(3);
/// Bounds the requests for a busy kind.
const PAUSE: Duration = Duration::from_millis(10);
/// While the long poll does not catch up, all readers ask at this interval, and so meet the outage themselves.
const DOUBT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct Changes(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    client: Client,
    /// By kind, or `*`.
    watches: Mutex<HashMap<String, Weak<Watch>>>,
    reads: Semaphore,
}

/// The long poll of one kind, which ends with its last subscription.
struct Watch {
    listeners: Listeners,
    _task: AbortOnDropHandle<()>,
}

type Listeners = Arc<Mutex<Vec<Weak<Listener>>>>;

struct Listener {
    prefix: String,
    hashes: Hashes,
    has_news: Notify,
}

pub(crate) struct Subscription {
    listener: Arc<Listener>,
    _watch: Arc<Watch>,
}

impl Changes {
    pub(crate) fn new(client: &Client) -> Self {
        Self(Arc::new(Shared { client: client.clone(), watches: Mutex::default(), reads: Semaphore::new(READS_MAX) }))
    }

    /// Subscribe before the first read, so that no change falls between the two.
    pub(crate) fn subscribe(&self, kind: &str, prefix: &str, hashes: Hashes) -> Subscription {
        let mut watches = self.0.watches.lock();
        let watch = watches.get(kind).and_then(Weak::upgrade).unwrap_or_else(|| {
            let feed = if kind == "*" { self.0.client.feed() } else { self.0.client.feed().kind(kind) };
            let listeners = Listeners::default();
            let task = AbortOnDropHandle::new(tokio::spawn(follow(feed, listeners.clone())));
            Arc::new(Watch { listeners, _task: task })
        });
        watches.insert(kind.to_owned(), Arc::downgrade(&watch));
        let listener = Arc::new(Listener { prefix: prefix.to_owned(), hashes, has_news: Notify::new() });
        watch.listeners.lock().push(Arc::downgrade(&listener));
        Subscription { listener, _watch: watch }
    }

    /// Runs a request for the feed when it is its turn.
    pub(crate) async fn in_turn<T>(&self, read: impl Future<Output = T>) -> T {
        let (turn, mut read) = (self.0.reads.acquire().await, std::pin::pin!(read));
        if let Ok(done) = timeout(TURN_MAX, &mut read).await {
            return done;
        }
        drop(turn);
        read.await
    }
}

impl Subscription {
    /// Returns once there may have been a change since the previous call returned.
    pub(crate) async fn news(&self) {
        self.listener.has_news.notified().await;
    }
}

async fn follow(feed: Feed, listeners: Listeners) {
    let beginning = feed.keys().from_now().limit(1000).wait(WAIT).deadline(DEADLINE);
    let (mut feed, mut has_begun) = (beginning.clone(), false);
    let (mut sure_at, mut woken_at) = (Instant::now(), Instant::now());
    loop {
        match feed.next().await {
            Ok(page) => {
                // Readers may have asked before the time at which this poll begins.
                let is_first = !std::mem::replace(&mut has_begun, true);
                let keys = keys_of(&page);
                wake(&listeners, |listener| is_first || keys.iter().any(|(id, hash)| listener.selects(id, *hash)));
                if page.caught_up {
                    sure_at = Instant::now();
                }
                sleep(PAUSE).await;
            }
            Err(error) if error.is_outage() => {}
            Err(_) => {
                (feed, has_begun) = (beginning.clone(), false);
                sleep(WAIT).await;
            }
        }
        // One refused long poll is no reason for doubt, because the client's next request does not wait.
        if sure_at.elapsed() >= WAIT + DEADLINE + WAIT && woken_at.elapsed() >= DOUBT_INTERVAL {
            wake(&listeners, |_| true);
            woken_at = Instant::now();
        }
    }
}

fn keys_of(page: &FeedPage) -> Vec<(&str, u64)> {
    page.events.iter().map(|event| (&*event.id, hash_of(event.kind.as_bytes(), event.id.as_bytes()))).collect()
}

fn wake(listeners: &Listeners, is_concerned: impl Fn(&Listener) -> bool) {
    listeners.lock().retain(|listener| {
        let Some(listener) = listener.upgrade() else { return false };
        if is_concerned(&listener) {
            listener.has_news.notify_one();
        }
        true
    });
}

impl Listener {
    fn selects(&self, id: &str, hash: u64) -> bool {
        self.hashes.contains(hash) && id.starts_with(&self.prefix)
    }
}
