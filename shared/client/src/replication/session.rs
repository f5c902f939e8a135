//! Replication while both clusters keep their histories and kinds. Three loops share one record, and none waits for another:
//!
//! - **Rounds** take changed entities from the source's feed. That includes merged changes, because the region that made a change
//!   may vanish after it has reached only one peer.
//! - **Passes** list all entities, including deleted ones. The feed's cursor is taken before a pass begins, so together they miss
//!   nothing.
//! - **The keeper** stores the record in the target.
//!
//! A cursor enters the record only after the target has acknowledged every entity before it. When either cluster may have lost data,
//! the session ends, and the next one begins with a pass.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, select};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::error::{Error, Side};
use super::pace::Pace;
use super::protocol::{Listing, PAGE_MAX};
use super::record::{Pair, Pass, PassReason, Record};
use super::transfer::Transfer;
use super::{ERROR_PAUSE, Notice, PlantedBug, Replicator, copies};
use crate::feed::Feed;
use crate::problem::Code;
use crate::time;

/// Progress is stored this often, so a restart repeats about this much work.
const STORE_INTERVAL: Duration = Duration::from_secs(1);
/// Without progress, the record is stored this often. That updates its lag, and replaces what a frozen replicator has stored.
const IDLE_STORE_INTERVAL: Duration = Duration::from_secs(15);
/// When a pass begins, the rounds keep a cursor up to this age, so that the last changes need not wait for the pass. They skip to
/// the present from an older one, as in a restored target, so that new changes need not wait for the backlog.
const CURSOR_AGE_MAX: Duration = Duration::from_secs(60);
/// Pages of the feed and of listings shrink to this size on a slow link.
const PAGE_MIN: usize = 16;
const MERGED_EVENT: &str = "berth-merged";

#[derive(Debug)]
pub(super) struct Session<'a> {
    replicator: &'a Replicator,
    pair: Pair,
    record_id: String,
    record: Mutex<Record>,
    /// True if the record has progress that is not stored.
    is_dirty: AtomicBool,
    /// The version of the record when this session stored it first.
    first_version: u64,
}

/// What the rounds have read from the feed.
#[derive(Debug)]
struct Reader {
    feed: Feed,
    pace: Pace,
    /// The position after the entities that were given to the transfer.
    cursor: String,
    /// The entities before `cursor` include all that the source acknowledged before this instant.
    complete_at: Option<Instant>,
}

impl<'a> Session<'a> {
    /// Continues from the stored record, or begins a pass if that record, or the previous session with `reason`, calls for one.
    pub(super) async fn open(replicator: &'a Replicator, reason: Option<PassReason>) -> Result<Self, Error> {
        let (pair, unmatched) = replicator.survey().await?;
        if replicator.is_audited {
            copies::step(replicator, &pair).await?;
        }
        let record_id = pair.record_id(&replicator.kinds);
        let stored = replicator.target.load(&record_id).await?;
        if let Some(stored) = &stored {
            let mut progress = replicator.progress.lock();
            if !progress.has_started {
                (progress.measured, progress.lag) = (time::now(), replicator.age(stored.up_to_millis));
            }
        }
        let reason =
            reason.or(stored.as_ref().map_or(Some(PassReason::NoPosition), |stored| stored.pair.change_to(&pair)));
        let keeps_cursor = |stored: &Record| {
            let is_recent = replicator.age(stored.up_to_millis) < CURSOR_AGE_MAX;
            is_recent && stored.has_cursor_for(&pair) && reason != Some(PassReason::PositionRefused)
        };
        let mut record = match stored {
            Some(stored) if reason.is_none() => stored,
            Some(stored) if keeps_cursor(&stored) => Record::new(pair.clone(), stored.cursor),
            _ => {
                let (_, cursor, _) = replicator.source.changes(&mut feed(replicator, &pair).from_now()).await?;
                Record::new(pair.clone(), cursor)
            }
        };
        record.up_to_millis = up_to_millis(replicator);
        let first_version = replicator.target.store(&record_id, &record).await?;
        replicator.progress.lock().has_started = true;
        replicator.notify(Notice::Started { kinds: pair.kinds.clone(), unmatched, is_in_pass: record.pass.is_some() });
        if let Some(reason) = reason {
            replicator.notify(Notice::PassBegan(reason));
        }
        Ok(Self { replicator, pair, record_id, record: Mutex::new(record), is_dirty: false.into(), first_version })
    }

    /// Replicates until a new pass is needed.
    pub(super) async fn run(&self) -> PassReason {
        let (rounds, passes, keeper) = (Box::pin(self.rounds()), Box::pin(self.passes()), pin!(self.keep()));
        let work = pin!(async { select(rounds, passes).await.factor_first().0 });
        let copies = Box::pin(copies::watch(self.replicator, &self.pair));
        let care = pin!(async { select(keeper, copies).await.factor_first().0 });
        select(work, care).await.factor_first().0
    }

    async fn rounds(&self) -> PassReason {
        let cursor = self.record.lock().cursor.clone();
        let (feed, pace) =
            (feed(self.replicator, &self.pair).cursor(&cursor), Pace::new(PAGE_MIN, page(self.replicator)));
        let mut reader = Reader { feed, pace, cursor, complete_at: None };
        let mut transfer = Transfer::new(self.replicator, &self.pair);
        loop {
            let began = time::now();
            // A survey fails while any shard has no owner. The other shards' entities need not wait for that.
            let (survey, round) = join(self.replicator.survey(), self.round(&mut reader, &mut transfer)).await;
            if let Some(reason) = survey.as_ref().ok().and_then(|(present, _)| self.pair.change_to(present)) {
                return reason;
            }
            let pause = match (round, survey) {
                // Without the role `replicate`, the caller's other roles narrow the feed, and the cursor passes what they hide.
                (_, Err(Error::NothingOffered(_) | Error::MissingKind { .. } | Error::NoKinds { .. })) => {
                    return PassReason::KindsChanged;
                }
                // A request of the transfer that fails leaves no room, so this error is the feed's.
                (Err(error), _) if refuses_position(&error) && transfer.has_room() => {
                    return PassReason::PositionRefused;
                }
                (Err(error), _) | (_, Err(error)) => {
                    self.replicator.notify(Notice::Failed(error));
                    ERROR_PAUSE
                }
                (Ok(()), Ok((_, unmatched))) => match reader.complete_at.take_if(|_| transfer.is_done()) {
                    Some(complete_at) => {
                        self.end_round(complete_at, unmatched.len());
                        self.replicator.pause
                    }
                    None => continue,
                },
            };
            time::sleep((began + pause).saturating_duration_since(time::now())).await;
        }
    }

    /// Sends the entities of one page of the feed, and some that have failed before.
    async fn round(&self, reader: &mut Reader, transfer: &mut Transfer<'_>) -> Result<(), Error> {
        let mut keys = Vec::new();
        if transfer.has_room() {
            let asked = time::now();
            reader.feed = reader.feed.clone().limit(reader.pace.size() as u32);
            let page = self.replicator.source.changes(&mut reader.feed).await;
            let (mut changes, cursor, is_caught_up) = page.inspect_err(|_| reader.pace.fail(reader.pace.size()))?;
            reader.pace.succeed(changes.len(), time::now() - asked);
            if self.replicator.has(PlantedBug::SkipsMerged) {
                changes.retain(|changed| changed.event_type != MERGED_EVENT);
            }
            keys.extend(changes.into_iter().map(|changed| (changed.kind, changed.id)));
            reader.cursor = cursor;
            reader.complete_at = is_caught_up.then_some(asked).or(reader.complete_at);
        }
        let has_work = !keys.is_empty() || !transfer.is_done();
        if has_work && self.replicator.has(PlantedBug::StoresPositionEarly) {
            self.record.lock().cursor.clone_from(&reader.cursor);
            let _ = self.store().await;
        }
        transfer.send(keys).await?;
        if transfer.is_done() {
            self.record.lock().cursor.clone_from(&reader.cursor);
            self.is_dirty.fetch_or(has_work, Ordering::Relaxed);
        }
        Ok(())
    }

    fn end_round(&self, complete_at: Instant, unmatched: usize) {
        if !self.record.lock().is_in_needed_pass() {
            let mut progress = self.replicator.progress.lock();
            (progress.measured, progress.lag) = (complete_at, Duration::ZERO);
        }
        self.replicator.notify(Notice::RoundEnded { unmatched });
    }

    async fn passes(&self) -> PassReason {
        loop {
            let (pass, passed_millis) = {
                let record = self.record.lock();
                (record.pass.clone(), record.passed_millis)
            };
            // If the clock was set back, the pass must not wait until that time comes again.
            let since = Duration::from_millis(self.replicator.wall_millis().abs_diff(passed_millis));
            if let Some(pass) = pass {
                if let Err(reason) = self.pass(pass).await {
                    return reason;
                }
                self.change(|record| (record.pass, record.passed_millis) = (None, self.replicator.wall_millis()));
                self.replicator.notify(Notice::PassEnded);
            } else if since >= self.replicator.pass_interval {
                self.change(|record| record.pass = Some(Pass { is_precaution: true, ..Pass::default() }));
                self.replicator.notify(Notice::PassBegan(PassReason::Precaution));
            }
            time::sleep(STORE_INTERVAL).await;
        }
    }

    /// Sends the entities from `pass` on, and notes its progress after each page.
    async fn pass(&self, mut pass: Pass) -> Result<(), PassReason> {
        let mut transfer = Transfer::new(self.replicator, &self.pair);
        let pace = Pace::new(PAGE_MIN, page(self.replicator));
        while pass.kind < self.pair.kinds.len() || !transfer.is_done() {
            let mut keys = Vec::new();
            if let Some(kind) = self.pair.kinds.get(pass.kind).filter(|_| transfer.has_room()) {
                let (cluster, limit, asked) = (&self.pair.source.cluster, pace.size(), time::now());
                let listed = self.replicator.source.ids(cluster, kind, pass.cursor.as_deref(), limit).await;
                match listed.inspect_err(|_| pace.fail(limit)) {
                    Ok(Listing { ids, next, .. }) => {
                        pace.succeed(ids.len(), time::now() - asked);
                        keys.extend(ids.into_iter().map(|id| (kind.clone(), id)));
                        pass.kind += usize::from(next.is_none());
                        pass.cursor = next;
                    }
                    Err(error) if pass.cursor.is_some() && refuses_position(&error) => {
                        return Err(PassReason::PositionRefused);
                    }
                    Err(error) => self.fail(error).await,
                }
            }
            match transfer.send(keys).await {
                Ok(()) if transfer.is_done() => self.change(|record| record.pass = Some(pass.clone())),
                Ok(()) => {}
                Err(error) => self.fail(error).await,
            }
        }
        Ok(())
    }

    async fn keep(&self) -> PassReason {
        let (mut version, mut stored_at) = (self.first_version, time::now());
        loop {
            time::sleep(STORE_INTERVAL).await;
            if !self.is_dirty.swap(false, Ordering::Relaxed) && time::now() < stored_at + IDLE_STORE_INTERVAL {
                continue;
            }
            match self.store().await {
                // A start from old copies of all disks changes no lineage, but it does set this version back.
                Ok(new) if new <= version => return PassReason::Lost(Side::Target),
                Ok(new) => (version, stored_at) = (new, time::now()),
                Err(error) => {
                    self.is_dirty.store(true, Ordering::Relaxed);
                    self.replicator.notify(Notice::Failed(error));
                }
            }
        }
    }

    async fn store(&self) -> Result<u64, Error> {
        let mut record = self.record.lock().clone();
        record.up_to_millis = up_to_millis(self.replicator);
        self.replicator.target.store(&self.record_id, &record).await
    }

    fn change(&self, change: impl FnOnce(&mut Record)) {
        let mut record = self.record.lock();
        let before = record.pass.clone();
        change(&mut record);
        self.is_dirty.fetch_or(record.pass != before, Ordering::Relaxed);
    }

    async fn fail(&self, error: Error) {
        self.replicator.notify(Notice::Failed(error));
        time::sleep(ERROR_PAUSE).await;
    }
}

fn feed(replicator: &Replicator, pair: &Pair) -> Feed {
    replicator.source.feed(&pair.kinds, page(replicator), replicator.has(PlantedBug::SkipsMerged))
}

fn page(replicator: &Replicator) -> usize {
    (replicator.batch * 4).min(PAGE_MAX)
}

fn up_to_millis(replicator: &Replicator) -> u64 {
    replicator.wall_millis().saturating_sub(replicator.lag().as_millis() as u64)
}

/// True if this error of a feed or a listing means that its cursor will never be accepted.
fn refuses_position(error: &Error) -> bool {
    matches!(error.code(), Some(Code::HistoryChanged | Code::InvalidRequest))
}
