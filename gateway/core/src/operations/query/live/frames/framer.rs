//! Makes the frames of one family for a socket or a lone watch. It reads only when it is asked for the next frame, so nothing queues
//! up for a slow client.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::key::EntityKey;
use berth_shared::protocol::query::FieldPath;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::super::roster::Seat;
use super::change::{Change, Kept};
use super::family::{Following, View};
use super::reading::{Reading, Reason};
use super::topic::{Name, Topic};
use super::{Framed, root_of};
use crate::admission::callers::WatchHold;
use crate::nodes::Nodes;
use crate::operations::query::LiveQueries;
use crate::operations::streams::QueryPermit;

/// Time without a frame after which the watches leave, so that their streams report the outage.
const PATIENCE: Duration = Duration::from_secs(25);
/// Likewise without a view, while some watch has shown nothing yet.
const FIRST_PATIENCE: Duration = Duration::from_secs(5);
/// Pause after a read that must be repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Framer<N> {
    live: Arc<LiveQueries<N>>,
    following: Arc<Following>,
    state: Mutex<State>,
    /// Notified when `state` has changed.
    changed: Notify,
}

/// Watches have the numbers that their socket has given them.
#[derive(Debug, Default)]
pub(crate) struct Frame {
    /// It serves the [refreshes](Framer::refresh) up to this one.
    pub(crate) ticket: u64,
    /// The watches that show something else than before.
    pub(crate) contents: Vec<(u64, Change)>,
    /// The watches without a content. A socket removes them.
    pub(crate) leaving: Vec<(u64, Reason)>,
}

#[derive(Default)]
struct State {
    watches: BTreeMap<u64, Arc<Watch>>,
    /// The ticket that the next frame needs, and that of the last one.
    wanted: u64,
    served: u64,
}

struct Watch {
    topic: Arc<Topic>,
    seat: Option<Seat>,
    /// No earlier view may be used for it.
    ticket: u64,
    reading: Mutex<Option<Arc<Reading>>>,
    /// The content of its last frame.
    shown: Mutex<Option<Arc<Kept>>>,
    /// Its parts of the limits.
    _held: Held,
}

type Held = (Option<WatchHold>, Option<QueryPermit>);

impl<N: Nodes> Framer<N> {
    /// `None` if the gateway has no long poll for the family, because ordinary live queries learn of changes sooner then.
    pub(crate) fn new(live: &Arc<LiveQueries<N>>, root: &EntityKey) -> Option<Arc<Self>> {
        Some(Self::of_family(live, root)).filter(|framer| framer.following.family.has_long_poll())
    }

    /// A framer with one entity, which its caller has counted already. `None` if the gateway watches as many as it may.
    pub(super) fn of_entity(
        live: &Arc<LiveQueries<N>>,
        number: u64,
        key: &EntityKey,
        principal: &Principal,
        needed: &[FieldPath],
    ) -> Option<Arc<Self>> {
        let framer = Self::of_family(live, &root_of(key));
        framer.insert(number, Name::of_entity(key.clone(), principal, needed), principal, (None, None))?;
        Some(framer)
    }

    fn of_family(live: &Arc<LiveQueries<N>>, root: &EntityKey) -> Arc<Self> {
        let following = live.families.follow(root, live);
        Arc::new(Self { live: live.clone(), following, state: Mutex::default(), changed: Notify::new() })
    }

    /// Adds a watch of this family, unless a limit is reached. `time` is the limit for a run of a query. Its first content includes
    /// everything that was acknowledged before this call.
    pub(crate) fn add(&self, number: u64, framed: Framed, principal: &Principal, time: Duration) -> Option<()> {
        let live = &*self.live;
        let held = match &framed {
            Framed::Entity(key) => (live.limits.hold_watched(principal, std::slice::from_ref(key)).ok()?, None),
            Framed::Page(request) => (None, Some(live.limits.enter_live_query(principal, request).ok()?)),
            Framed::Totals(request) => (None, Some(live.limits.enter_live_query(principal, request).ok()?)),
        };
        self.insert(number, Name::of(framed, principal, time, live), principal, held)
    }

    fn insert(&self, number: u64, name: Name, principal: &Principal, held: Held) -> Option<()> {
        let (topic, seat) = Topic::join(name, principal, &self.following.family, &self.live)?;
        let (ticket, mut state) = (self.following.family.ask(), self.state.lock());
        let watch = Watch { topic, seat, ticket, reading: Mutex::default(), shown: Mutex::default(), _held: held };
        state.watches.insert(number, Arc::new(watch));
        state.wanted = ticket;
        self.changed.notify_one();
        Some(())
    }

    pub(crate) fn remove(&self, number: u64) {
        self.state.lock().watches.remove(&number);
        self.changed.notify_one();
    }

    /// Asks for a frame that includes everything acknowledged so far, even if it is empty. Returns its ticket.
    pub(crate) fn refresh(&self) -> u64 {
        let ticket = self.following.family.ask();
        self.state.lock().wanted = ticket;
        self.changed.notify_one();
        ticket
    }

    /// Has the next frame show a watch's whole content, even if that is unchanged.
    pub(super) fn repeat(&self, number: u64) {
        if let Some(watch) = self.state.lock().watches.get(&number) {
            *watch.shown.lock() = None;
        }
        self.refresh();
    }

    /// Waits for the next frame, which may be empty. Without watches, it returns at once.
    pub(crate) async fn next(self: Arc<Self>) -> Frame {
        self.until_due().await;
        // Boxed, because most framers wait most of the time, and should be small then.
        Box::pin(self.live.seams.spawner.timeout(PATIENCE, self.make())).await.unwrap_or_else(|| self.give_up())
    }

    /// Makes the frame that is due.
    pub(super) async fn make(&self) -> Frame {
        loop {
            if let Some(frame) = self.attempt().await {
                self.state.lock().served = frame.ticket;
                return frame;
            }
            self.live.seams.spawner.sleep(RETRY_PAUSE).await;
            self.refresh();
        }
    }

    /// Reads a content that the gateway has no room for, in the newest view. No later frame is older.
    pub(super) async fn read_without_room(&self, number: u64) -> Option<Arc<Kept>> {
        let watch = self.state.lock().watches.get(&number)?.clone();
        let family = &self.following.family;
        let view = family.with_view(watch.ticket, |view, _| view).await;
        let reading = watch.topic.read_without_room(&self.live, family, view, watch.seat());
        reading.found().await.outcome.share(watch.seat())?.ok()
    }

    /// Returns once the family's owner has not answered for this time.
    pub(super) async fn until_silent(&self, time: Duration) {
        self.following.family.until_silent(time).await;
    }

    pub(super) async fn until_due(&self) {
        loop {
            let mut touches = FuturesUnordered::new();
            {
                let state = self.state.lock();
                let has_new = state.watches.values().any(|watch| watch.reading.lock().is_none());
                if has_new || state.wanted > state.served || state.watches.is_empty() {
                    return;
                }
                let touch = |watch: &Arc<Watch>| Some(watch.reading.lock().as_ref()?.touched.clone().cancelled_owned());
                touches.extend(state.watches.values().filter_map(touch));
            }
            tokio::select! {
                biased;
                _ = touches.next() => return,
                () = self.changed.notified() => {}
            }
        }
    }

    /// `None` if it must be repeated in another view. Watches that are too new for the view wait for the next frame.
    async fn attempt(&self) -> Option<Frame> {
        self.await_rests().await;
        let (ticket, is_first) = {
            let state = self.state.lock();
            if state.watches.is_empty() {
                return Some(Frame { ticket: state.wanted, ..Frame::default() });
            }
            (state.wanted, state.watches.values().any(|watch| watch.shown.lock().is_none()))
        };
        let take = |view: View, all: &mut Vec<Weak<Reading>>| {
            let mut watches = self.state.lock().watches.clone();
            watches.retain(|_, watch| watch.ticket <= view.poll);
            let readings: Vec<_> = watches.values().map(|watch| self.reading_for(watch, view, all)).collect();
            (view.poll, watches, readings)
        };
        let (patience, spawner) = (if is_first { FIRST_PATIENCE } else { PATIENCE }, self.live.seams.spawner);
        let Some((ticket, watches, readings)) =
            spawner.timeout(patience, self.following.family.with_view(ticket, take)).await
        else {
            return Some(self.give_up());
        };
        let mut shares = Vec::with_capacity(readings.len());
        for (watch, reading) in watches.values().zip(&readings) {
            shares.push(reading.found().await.outcome.share(watch.seat())?);
        }

        let mut frame = Frame { ticket, ..Frame::default() };
        for ((number, watch), share) in watches.iter().zip(shares) {
            match share {
                Ok(kept) => frame.contents.extend(watch.show(kept).map(|change| (*number, change))),
                Err(reason) => {
                    // The client may get another state by another way, so no later patch can build on this one.
                    if matches!(reason, Reason::NoRoom) {
                        *watch.shown.lock() = None;
                    }
                    frame.leaving.push((*number, reason));
                }
            }
        }
        Some(frame)
    }

    /// Waits until the touched topics may be read again. The sockets that share a topic wake together, and so take the same view.
    async fn await_rests(&self) {
        let (seams, newest) = (&self.live.seams, self.following.family.newest_poll());
        let touched = |watch: &Arc<Watch>| {
            let own = watch.reading.lock().clone().filter(|own| own.touched.is_cancelled())?;
            Some(watch.topic.latest().unwrap_or(own)).filter(|latest| Some(latest.poll) != newest)
        };
        let latest: Vec<_> = self.state.lock().watches.values().filter_map(touched).collect();
        let mut until = seams.clock.now();
        for reading in &latest {
            let rests_until = reading.found().await.rests_until;
            if reading.touched.is_cancelled() {
                until = until.max(rests_until);
            }
        }
        let pause = until.since(seams.clock.now());
        if !pause.is_zero() {
            seams.spawner.sleep(pause).await;
        }
    }

    /// Finds or begins a reading that holds in `view`, which is the family's newest. A new one is added to `all`.
    fn reading_for(&self, watch: &Watch, view: View, all: &mut Vec<Weak<Reading>>) -> Arc<Reading> {
        let seat = watch.seat();
        let mut own = watch.reading.lock();
        let found = [watch.topic.latest(), own.clone()].into_iter().flatten().find(|it| it.holds(view.poll, seat));
        let reading = found.unwrap_or_else(|| {
            let reading = watch.topic.read(&self.live, &self.following.family, view);
            all.push(Arc::downgrade(&reading));
            reading
        });
        own.insert(reading).clone()
    }

    fn give_up(&self) -> Frame {
        let mut state = self.state.lock();
        state.served = state.wanted;
        let leaving = state.watches.keys().map(|number| (*number, Reason::Unfit)).collect();
        Frame { ticket: state.wanted, contents: Vec::new(), leaving }
    }
}

impl Watch {
    /// 0 if its topic has no members.
    fn seat(&self) -> u64 {
        self.seat.as_ref().map_or(0, |seat| seat.number)
    }

    /// Notes the watch's content. `None` if the client has it.
    fn show(&self, after: Arc<Kept>) -> Option<Change> {
        let before = self.shown.lock().replace(after.clone());
        let is_new =
            before.as_ref().is_none_or(|before| !Arc::ptr_eq(before, &after) && before.content != after.content);
        is_new.then_some(Change { before, after })
    }
}
