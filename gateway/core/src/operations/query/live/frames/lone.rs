//! Lone watches: each is a frame of one entity, and also reports refusals and outages. A stream has any number of them. They read
//! only while it is polled, so nothing queues up for a slow client.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::auth::Principal;
use berth_shared::backoff::Backoff;
use berth_shared::key::EntityKey;
use berth_shared::problem::Code;
use berth_shared::protocol::query::FieldPath;
use berth_shared::protocol::tags::Tag;
use berth_shared::seam::Seams;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};

use super::entities::READ_TIME;
use super::reading::Reason;
use super::{Change, Framer, Snapshot};
use crate::forward::{Acting, Watched};
use crate::nodes::Nodes;
use crate::operations::problem::Problem;
use crate::operations::query::LiveQueries;

/// The number of a lone watch in its framer.
const ONLY: u64 = 0;
/// Time without an answer from the owner after which a client is told that its state may be out of date.
const STALE_AFTER: Duration = Duration::from_secs(30);
/// Likewise for the first state.
const STALE_AFTER_FIRST: Duration = Duration::from_secs(5);
/// Back-off after failed reads: doubles up to the maximum.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// With more users than this, a check of their access asks for all readers instead of naming them.
const NAMED_MAX: usize = 4096;

/// Begins lone watches.
#[derive(Debug)]
pub(crate) struct Watches<N>(Arc<LiveQueries<N>>);

/// What a watch tells about one of its entities.
#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) key: EntityKey,
    pub(crate) snapshot: Snapshot,
    /// Set if the gateway keeps the snapshot.
    change: Option<Change>,
}

struct Lone<N> {
    key: EntityKey,
    framer: Arc<Framer<N>>,
    seams: Seams,
    told: Told,
}

/// The last update of a lone watch.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Told {
    Nothing,
    Stale,
    /// The framer knows it.
    Content,
    /// A state without room, and its checksum. A version alone does not tell states apart, because a release may change one.
    Large(Tag, u32),
}

/// The end of a lone watch's wait.
enum Step {
    Change(Change),
    /// The state may have changed, and the gateway has no room for it.
    Large,
    Stale,
    Refused(Code, String),
}

type Waiting<N> = FuturesUnordered<BoxFuture<'static, (Lone<N>, Step)>>;

impl<N: Nodes> Watches<N> {
    pub(in crate::operations) fn new(live: &Arc<LiveQueries<N>>) -> Self {
        Self(live.clone())
    }

    /// Returns a function that counts the watched entities, including those in the frames of sockets.
    pub(crate) fn counter(&self) -> impl Fn() -> f64 + Send + Sync + use<N> {
        self.0.entities.counter()
    }

    /// Streams a snapshot of each entity, and another whenever it has changed. The first ones include everything that was
    /// acknowledged before this call. The stream ends once all entities are refused.
    ///
    /// Where `principal` lacks the role `read`, the kind's rules apply. If they add fields, an entity is refused once they hide one
    /// of the `needed` from its reader.
    pub(crate) fn watch(
        &self,
        wanted: Vec<EntityKey>,
        principal: &Principal,
        needed: &[FieldPath],
    ) -> Result<BoxStream<'static, Update>, Problem> {
        let begin = |key: EntityKey| {
            let framer = Framer::of_entity(&self.0, ONLY, &key, principal, needed)?;
            Some(Lone { key, framer, seams: self.0.seams.clone(), told: Told::Nothing }.wait().boxed())
        };
        let waiting = wanted.into_iter().map(begin).collect::<Option<Waiting<N>>>().ok_or_else(|| {
            let why = "this gateway has reached its limit of watched entities (watched_entities_max); try again later";
            Problem::new(Code::Overloaded, why)
        })?;
        let updates = stream::unfold(waiting, |mut waiting| async move { Some((next(&mut waiting).await?, waiting)) });
        Ok(updates.boxed())
    }

    /// Returns whether each end user may read the entity, after all changes that were acknowledged before this call. A watch tells
    /// the same, but only some time after the change. `None` if the owner has not answered.
    pub(crate) async fn may_read(&self, key: &EntityKey, users: &[Principal]) -> Option<Vec<bool>> {
        let mut names: Vec<&str> = users.iter().map(|user| &*user.name).collect();
        names.sort_unstable();
        names.dedup();

        let watched = Watched { watchers: (names.len() <= NAMED_MAX).then_some(&names[..]), wanted: &[], view: None };
        match self.0.entities.read(Acting::ANY_USER, key, watched).await {
            Ok((Snapshot::State(..), audience)) => {
                Some(users.iter().map(|user| audience.judge(user, key).is_some()).collect())
            }
            Err(failure) if !failure.is_final(true) => None,
            _ => Some(vec![false; users.len()]),
        }
    }
}

impl Update {
    /// The patch from the state in this entity's previous update. See [`Change::patch`].
    pub(crate) fn patch(&self) -> Option<Bytes> {
        self.change.as_ref()?.patch()
    }
}

/// Waits for the next update. Entities take turns, so a busy one cannot starve the others.
async fn next<N: Nodes>(waiting: &mut Waiting<N>) -> Option<Update> {
    loop {
        let (mut lone, step) = waiting.next().await?;
        let (told, snapshot, change) = match step {
            Step::Change(change) => (Told::Content, change.after.snapshot()?.clone(), Some(change)),
            Step::Refused(code, detail) => {
                return Some(Update { key: lone.key, snapshot: Snapshot::Refused(code, detail), change: None });
            }
            Step::Stale => {
                // The next state is sent even if it is unchanged, so that the client learns that the outage is over.
                lone.framer.repeat(ONLY);
                (Told::Stale, Snapshot::Stale, None)
            }
            // The other entities wait for this read, so that a stream has only one such state at a time.
            Step::Large => match Box::pin(lone.read_large()).await {
                Some(Snapshot::State(tag, state)) => {
                    (Told::Large(tag, crc32c::crc32c(&state)), Snapshot::State(tag, state), None)
                }
                // Anything else fits into the next frame.
                _ => {
                    waiting.push(lone.wait_after_failure().boxed());
                    continue;
                }
            },
        };

        let key = lone.key.clone();
        let before = std::mem::replace(&mut lone.told, told);
        waiting.push(lone.wait().boxed());
        if change.is_some() || told != before {
            return Some(Update { key, snapshot, change });
        }
    }
}

impl<N: Nodes> Lone<N> {
    async fn wait(self) -> (Self, Step) {
        let changes = async {
            loop {
                self.framer.until_due().await;
                // Boxed, because most watches wait most of the time, and should be small then.
                if let Some(step) = Box::pin(self.read_in_time()).await {
                    return step;
                }
            }
        };
        let step = tokio::select! {
            biased;
            step = changes => step,
            () = self.framer.until_silent(STALE_AFTER), if self.told != Told::Stale => Step::Stale,
        };
        (self, step)
    }

    async fn wait_after_failure(self) -> (Self, Step) {
        self.seams.spawner.sleep(PAUSE_FIRST).await;
        self.framer.refresh();
        self.wait().await
    }

    /// `None` if nothing has changed for this watch.
    async fn read_in_time(&self) -> Option<Step> {
        let limit = if self.told == Told::Nothing { STALE_AFTER_FIRST } else { STALE_AFTER };
        // Counted second by second, so that the time in which a slow client has not polled its stream counts as one.
        let patience = async {
            for _ in 0..limit.as_secs() {
                self.seams.spawner.sleep(Duration::from_secs(1)).await;
            }
        };
        tokio::select! {
            biased;
            step = self.read() => step,
            () = patience, if self.told != Told::Stale => Some(Step::Stale),
        }
    }

    async fn read(&self) -> Option<Step> {
        let mut backoff = Backoff::new(PAUSE_FIRST, PAUSE_MAX);
        loop {
            let mut frame = self.framer.make().await;
            match frame.leaving.pop() {
                None => return frame.contents.pop().map(|(_, change)| Step::Change(change)),
                Some((_, Reason::Refused(code, detail))) => return Some(Step::Refused(code, detail)),
                Some((_, Reason::NoRoom)) => return Some(Step::Large),
                Some((_, Reason::NotReady(_) | Reason::Unfit)) => self.seams.spawner.sleep(backoff.step()).await,
            }
            self.framer.refresh();
        }
    }

    async fn read_large(&self) -> Option<Snapshot> {
        let read = self.seams.spawner.timeout(self.seams.time(READ_TIME), self.framer.read_without_room(ONLY));
        read.await??.snapshot().cloned()
    }
}
