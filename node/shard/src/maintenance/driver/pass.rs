//! One pass of a job over one replica: its cursor, its rests and its retries.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use berth_node_storage::store::Purpose;
use berth_shared::backoff::Backoff;
use berth_shared::seam::BootInstant;
use futures_util::future::BoxFuture;

use super::{AgreedClock, Driver, Job, Name, Next, Room, Wait};
use crate::Shard;

/// The first pause after a failed step.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// Interval between looks at the room and at the clock, which cost almost nothing.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// It may be dropped at any time, also within a step.
pub struct Pass<J: Job> {
    pub(crate) job: J,
    pub(super) shard: Arc<Shard>,
    pub(super) kind: String,
    name: Name,
    entry: Entry,
    clock: AgreedClock,
    cursor: J::Cursor,
    backoff: Backoff,
    retry_at: BootInstant,
    /// True after [`Next::Again`]. Steps over the same entities are no progress then.
    is_repeating: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stepped {
    Advanced,
    /// The next step is possible after [`Pass::pause`].
    Waits,
    Ended,
}

/// The place of a pass on the driver's board.
struct Entry {
    driver: Driver,
    number: u64,
}

impl<J: Job> Pass<J> {
    pub(super) fn new(driver: Driver, (number, name, kind): (u64, Name, String), shard: Arc<Shard>, job: J) -> Self {
        Self {
            job,
            kind,
            name,
            clock: AgreedClock { seams: shard.seams().clone(), trust: driver.trust.clone() },
            entry: Entry { driver, number },
            cursor: J::Cursor::default(),
            backoff: Backoff::new(RETRY_PAUSE_MIN, J::RETRY_PAUSE_MAX),
            retry_at: shard.seams().clock.now(),
            is_repeating: false,
            shard,
        }
    }

    /// Continues at the cursor of a stored mark.
    pub fn at(mut self, cursor: J::Cursor) -> Self {
        self.cursor = cursor;
        self
    }

    /// Makes all steps, however long that takes. Returns the job with its results.
    pub fn finish(mut self) -> BoxFuture<'static, J> {
        Box::pin(async move {
            loop {
                match self.step().await {
                    Stepped::Advanced => {}
                    Stepped::Waits => {
                        let (spawner, pause) = (self.shard.seams().spawner, self.pause());
                        spawner.sleep(pause).await;
                    }
                    Stepped::Ended => return self.job,
                }
            }
        })
    }

    /// Makes one step after the replica's rest. It does not wait for a retry, so that other passes can take turns.
    pub fn step(&mut self) -> BoxFuture<'_, Stepped> {
        Box::pin(async move {
            if !self.pause().is_zero() {
                return Stepped::Waits;
            }

            match self.attempt().await {
                Ok(Next::At(cursor)) => {
                    self.cursor = cursor;
                    self.note_progress();
                    Stepped::Advanced
                }
                Ok(Next::End) => {
                    self.is_repeating = false;
                    self.note_progress();
                    Stepped::Ended
                }
                Ok(Next::Again(wait)) => {
                    (self.cursor, self.is_repeating) = (J::Cursor::default(), true);
                    self.note_obstacle(wait);
                    Stepped::Waits
                }
                Err(wait) => {
                    self.note_obstacle(wait);
                    Stepped::Waits
                }
            }
        })
    }

    /// The time until a failed step may be repeated.
    pub fn pause(&self) -> Duration {
        self.retry_at.since(self.shard.seams().clock.now())
    }

    async fn attempt(&mut self) -> Result<Next<J::Cursor>, Wait> {
        let (shard, driver, pace) = (&self.shard, &self.entry.driver, self.job.pace());
        let seams = shard.seams();
        let rest = driver.board.lock().rests.get(&(shard.id(), pace)).map(|end| end.since(seams.clock.now()));
        if let Some(rest) = rest.filter(|rest| !rest.is_zero()) {
            seams.spawner.sleep(rest).await;
        }

        let room = self.job.room();
        check_room(driver, shard, room).await?;
        let (began, cursor) = (seams.clock.now(), self.cursor.clone());
        let next = self.job.step(cursor, &self.clock).await?;

        let (now, mut board) = (seams.clock.now(), driver.board.lock());
        let end = board.rests.entry((shard.id(), pace)).or_insert(now);
        *end = (now + pace.rest_after(now.since(began))).max(*end);
        Ok(next)
    }

    fn note_progress(&mut self) {
        if self.is_repeating {
            return;
        }
        self.backoff.reset();

        let mut board = self.entry.driver.board.lock();
        *board.steps.entry(self.name).or_default() += 1;
        board.passes.entry(self.entry.number).and_modify(|progress| progress.waits = None);
    }

    fn note_obstacle(&mut self, wait: Wait) {
        let now = self.shard.seams().clock.now();
        self.retry_at =
            now + if matches!(wait, Wait::Room | Wait::Clock) { LOOK_INTERVAL } else { self.backoff.step() };

        // The executor refuses everything while its clock is in doubt, and a job cannot tell that from other refusals.
        let is_refusal = matches!(wait, Wait::Commit | Wait::Kind(_));
        let wait = self.clock.now_micros().err().filter(|_| is_refusal).unwrap_or(wait);

        let mut board = self.entry.driver.board.lock();
        let Some(progress) = board.passes.get_mut(&self.entry.number) else { return };
        let since = progress.waits.as_ref().map_or(now, |(_, since)| *since);
        let before = progress.waits.replace((wait.clone(), since));
        drop(board);

        // The other obstacles are common, and are reported only once they last.
        if matches!(wait, Wait::Store(_) | Wait::Kind(_) | Wait::Workers) && before.is_none_or(|(it, _)| it != wait) {
            let (job, kind, shard) = (self.name.label(), self.kind.as_str(), self.shard.id());
            tracing::info!(job, kind, %shard, "a background job waits for {wait}");
        }
    }
}

async fn check_room(driver: &Driver, shard: &Shard, room: Room) -> Result<(), Wait> {
    match room {
        Room::Log(Purpose::Growth) if shard.lacks_room() => Err(Wait::Room),
        Room::Log(Purpose::Removal) if shard.is_full() => Err(Wait::Room),
        Room::Store(Purpose::Growth) if driver.disk_is_low.load(Ordering::Relaxed) => Err(Wait::Room),
        Room::Store(purpose) => {
            let store = shard.store.clone();
            shard.blocking(move || store.check_room(purpose)).await.map_err(Wait::from)
        }
        Room::Log(_) | Room::Unchecked => Ok(()),
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.driver.board.lock().passes.remove(&self.number);
    }
}

impl<J: Job> fmt::Debug for Pass<J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pass").field("name", &self.name).field("kind", &self.kind).finish_non_exhaustive()
    }
}
