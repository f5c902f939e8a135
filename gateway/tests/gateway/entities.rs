//! Entities that a test changes and scripted nodes serve, with long polls that really wait.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use berth_shared::problem::Code;
use berth_shared::protocol::access::{Content, Followed, Readers};
use berth_shared::protocol::message::{Event, ReadPosition, Refusal, Request, Response, TOMBSTONE};
use berth_shared::protocol::peer::{self, Incoming};
use berth_shared::protocol::views::{Bookmark, FamilyNews, ViewId};
use berth_shared::seam::Spawner;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

const SEEN: ReadPosition = ReadPosition { incarnation: 0, index: 1 };

/// Counters by id, each with its version and its state, which is `None` once it is deleted. Version 0 stands for a child that
/// is deleted with its parent, and has no tombstone yet.
#[derive(Debug)]
pub(crate) struct Entities {
    spawner: Spawner,
    all: watch::Sender<BTreeMap<String, (u64, Option<String>)>>,
    /// The number of changes of each id, which serves as the bookmark of its family.
    changes: Mutex<BTreeMap<String, u64>>,
    /// Duration of every read.
    pub(crate) read_time: Mutex<Duration>,
    pub(crate) reads: AtomicUsize,
    pub(crate) polls_waiting: AtomicUsize,
}

impl Entities {
    pub(crate) fn new(spawner: Spawner) -> Arc<Self> {
        let (reads, polls_waiting) = (AtomicUsize::new(0), AtomicUsize::new(0));
        Arc::new(Self {
            spawner,
            all: watch::Sender::default(),
            changes: Mutex::default(),
            read_time: Mutex::default(),
            reads,
            polls_waiting,
        })
    }

    pub(crate) fn set(&self, id: &str, version: u64, state: Option<&str>) {
        *self.changes.lock().entry(id.to_owned()).or_default() += 1;
        self.all.send_modify(|all| drop(all.insert(id.to_owned(), (version, state.map(str::to_owned)))));
    }

    pub(crate) async fn serve(self: Arc<Self>, incoming: Incoming) {
        let answer = match peer::decode(&incoming.payload).unwrap() {
            Request::Read { kind: "counter" | "org.counter", id, .. } => self.state(id),
            // Each view is the present state.
            Request::Watched { kind: "counter" | "org.counter", id, .. } => {
                self.reads.fetch_add(1, Ordering::Relaxed);
                let time = *self.read_time.lock();
                self.spawner.sleep(time).await;
                self.followed(id)
            }
            Request::Family { shard, id, after, wait_millis, .. } => {
                let has_changed = || after != Some(self.bookmark(id));
                self.wait(&incoming, wait_millis, has_changed).await;
                let has_gap = has_changed();
                let view = (has_gap || wait_millis == 0).then_some(ViewId { shard, position: SEEN });
                let news = FamilyNews { bookmark: self.bookmark(id), view, has_gap, ..FamilyNews::default() };
                peer::encode(&Response::Family(news)).unwrap()
            }
            Request::Events { kind: "counter" | "org.counter", id, after, wait_millis, .. } => {
                self.wait(&incoming, wait_millis, || self.all.borrow().get(id).is_some_and(|one| one.0 > after)).await;
                self.event(id, after)
            }
            _ => refusal(Code::UnknownKind),
        };
        incoming.reply.send(answer);
    }

    /// Counts the polls that may wait for more than a moment.
    async fn wait(&self, incoming: &Incoming, wait_millis: u32, has_news: impl Fn() -> bool) {
        let counted = usize::from(wait_millis > 100);
        self.polls_waiting.fetch_add(counted, Ordering::Relaxed);
        let mut all = self.all.subscribe();
        let news = async { while !has_news() && all.changed().await.is_ok() {} };
        let given_up = incoming.reply.given_up();
        self.spawner.timeout(Duration::from_millis(wait_millis.into()), given_up.run_until_cancelled(news)).await;
        self.polls_waiting.fetch_sub(counted, Ordering::Relaxed);
    }

    fn bookmark(&self, root: &str) -> Bookmark {
        let is_within = |id: &str| id.strip_prefix(root).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        let index = self.changes.lock().iter().filter(|(id, _)| is_within(id)).map(|(_, count)| count).sum();
        Bookmark { log: 1, index }
    }

    fn followed(&self, id: &str) -> Bytes {
        let all = self.all.borrow();
        let (version, state) = all.get(id).map_or((0, None), |(version, state)| (*version, state.as_deref()));
        let content = state.map_or(Content::Nothing, |state| Content::State(state.as_bytes()));
        peer::encode(&Response::Followed(Followed { version, content, readers: Readers::default() })).unwrap()
    }

    fn state(&self, id: &str) -> Bytes {
        match self.all.borrow().get(id) {
            None => refusal(Code::NotFound),
            Some((_, None)) => refusal(Code::Deleted),
            Some((version, Some(state))) => {
                peer::encode(&Response::State { version: *version, state: state.as_bytes(), seen: SEEN }).unwrap()
            }
        }
    }

    /// A page of at most one event.
    fn event(&self, id: &str, after: u64) -> Bytes {
        let all = self.all.borrow();
        let Some((last @ 1.., state)) = all.get(id) else { return refusal(Code::NotFound) };
        let version = after + 1;
        let event_type = if version == *last && state.is_none() { TOMBSTONE } else { "added" };
        let event =
            Event { version, event_type, time_micros: 1, data: b"{}", principal: "", causation: "", traceparent: "" };
        let events = Vec::from_iter((version <= *last).then_some(event));
        peer::encode(&Response::Events { events, next: (version < *last).then_some(version), seen: SEEN }).unwrap()
    }
}

fn refusal(code: Code) -> Bytes {
    let (reason, current_version, seen) = (None, None, None);
    let refusal =
        Refusal { code, detail: "said the node", reason, current_version, replayed: false, seen, violations: vec![] };
    peer::encode(&Response::Refused(refusal)).unwrap()
}
