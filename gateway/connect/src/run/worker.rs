//! Moves the pages of one partition from its source through the steps to the sink. After any outage it opens both ends again, and
//! continues at the last position that is known to be done, so no failure needs a path of its own.

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use berth_shared::telemetry::CommandSpan;
use futures_util::future::{self, maybe_done};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::held::{Ending, Entry, Held};
use super::joining::{Joiner, Results};
use super::status::Status;
use super::{Runtime, position};
use crate::driver::{Batch, Error, Opened, PAGE_BYTES, Page, Record, Sharing, Source, Stage, Writer};
use crate::steps::Applied;

/// The memory that one page of each partition in this process should take together. A partition has up to five copies: the page
/// that is read ahead and its buffer, the steps' input and output, and the sink's request.
const PAGES_BYTES: usize = 6 << 20;
/// A page whose results exceed this is read again in smaller pages, because it must be written together with its position.
const RESULT_BYTES_MAX: usize = 4 * PAGE_BYTES;
/// The time that a page should take. A slow sink gets smaller pages, which end within its time limit and within a shutdown.
const PAGE_MILLIS: usize = 2000;
const LIMIT_FIRST: usize = 16;
const LIMIT_MAX: usize = 1000;
/// After a partition is opened, at least this many records are checked for dead letters, which its previous holder may still be
/// writing.
const REPEATED_MAX: usize = 2 * LIMIT_MAX;
/// How often the sink stores a position that has moved without any record.
const IDLE_STORE_INTERVAL: Duration = Duration::from_secs(60);
/// A source that takes longer for a page has stopped answering, because an idle one returns an empty page before that.
const PULL_MAX: Duration = Duration::from_secs(45);

static WORKERS: AtomicUsize = AtomicUsize::new(0);
/// The workers whose sources have a backlog.
static BUSY: AtomicUsize = AtomicUsize::new(0);

/// What a worker is started with.
#[derive(Default)]
pub(super) struct Task {
    pub(super) partition: String,
    /// Its position is where the partition continues, unless the sink stores positions.
    pub(super) status: Status,
    /// Where the partition begins if it has no position.
    pub(super) origin: Option<String>,
    /// Ends the worker after its current page.
    pub(super) finish: CancellationToken,
}

pub(super) struct Worker<'a> {
    runtime: &'a Runtime,
    source: &'a dyn Source,
    partition: String,
    status: Status,
    origin: Option<String>,
    finish: CancellationToken,
    /// Records per page.
    limit: usize,
    /// Lowered from a page that was too large until the next commit, because joined pages are all read again.
    limit_max: usize,
    joiner: Option<Joiner<'a>>,
    /// Failed attempts since the last page that was done.
    failures: u32,
    read_since_opening: usize,
    /// Whether records that have dead letters may still come, once that is known.
    may_meet_dead: Option<bool>,
    stored_at: Instant,
    /// Whether this worker counts in [`BUSY`].
    is_busy: bool,
}

/// How an attempt ended, if not with an error.
enum End {
    Finished,
    PageTooLarge,
}

impl<'a> Worker<'a> {
    pub(super) fn new(runtime: &'a Runtime, source: &'a dyn Source, task: Task) -> Self {
        let Task { partition, status, origin, finish } = task;
        WORKERS.fetch_add(1, Ordering::Relaxed);
        status.lock().is_partition = true;
        status.lock().fall_behind();
        let joiner = Joiner::new(runtime, source, &partition, &status);
        Self {
            runtime,
            source,
            partition,
            status,
            origin,
            finish,
            limit: LIMIT_FIRST,
            limit_max: LIMIT_MAX,
            joiner,
            failures: 0,
            read_since_opening: 0,
            may_meet_dead: None,
            stored_at: Instant::now(),
            is_busy: false,
        }
    }

    /// Returns an error only if an operator must act.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let (name, is_ordered) =
            (position::name(self.source, &self.partition), self.source.sharing() == Sharing::Leased);
        loop {
            let held = Held::new(self.runtime, name.clone(), self.status.clone(), is_ordered);
            let error = tokio::select! {
                biased;
                error = held.retry() => error,
                result = self.attempts(&held) => match result {
                    Ok(()) => return Ok(()),
                    Err(error) => error,
                },
            };
            drop(held);
            if !self.recover(error).await? {
                return Ok(());
            }
        }
    }

    /// Makes attempts as long as the held records can be kept. Only the feed can be opened after pages that are not done; other
    /// sources would take them for acknowledged.
    async fn attempts(&mut self, held: &Held<'_>) -> Result<(), Error> {
        let is_feed = self.source.feed().is_some();
        loop {
            let goes_on = match self.attempt(held).await {
                Ok(End::Finished) => false,
                Ok(End::PageTooLarge) => is_feed || self.finish.run_until_cancelled(held.emptied()).await.is_some(),
                Err(error) if is_feed => self.recover(error).await?,
                Err(error) => return Err(error),
            };
            if !goes_on {
                return Ok(());
            }
        }
    }

    /// Pauses after an outage, and returns any other error. Returns false if the worker is to end.
    async fn recover(&mut self, error: Error) -> Result<bool, Error> {
        self.status.lock().fall_behind();
        self.set_busy(false);
        if !matches!(error, Error::Outage(_) | Error::Fenced) {
            return Err(error);
        }
        let cause = format!("{}: {error}", position::name(self.source, &self.partition));
        let paused = self.finish.run_until_cancelled(self.runtime.pause(self.failures, &cause)).await;
        self.failures = self.failures.saturating_add(1);
        self.limit = self.limit.min(LIMIT_FIRST);
        Ok(paused.is_some())
    }

    async fn attempt(&mut self, held: &Held<'_>) -> Result<End, Error> {
        let (runtime, source, finish) = (self.runtime, self.source, self.finish.clone());
        let opening = async {
            let Opened { writer, position } = position::open(runtime, source, &self.partition).await?;
            if let Some(joiner) = &mut self.joiner {
                joiner.open().await?;
            }
            let done = held.position().or_else(|| self.status.lock().position.clone());
            let position = if runtime.flow.sink.stores_positions() { position } else { done };
            let mut reader = source.open(&self.partition, position.as_deref().or(self.origin.as_deref())).await?;
            let page = reader.pull(self.limit).await?;
            Ok::<_, Error>((writer, reader, page))
        };
        let Some(opened) = finish.run_until_cancelled(opening).await else { return Ok(End::Finished) };
        let (mut writer, mut reader, mut page) = opened?;
        (self.read_since_opening, self.may_meet_dead) = (0, None);
        loop {
            if finish.run_until_cancelled(held.room()).await.is_none() {
                return Ok(End::Finished);
            }
            let limit = self.limit;
            let mut next = pin!(maybe_done(async { reader.pull(limit).await }));
            let reading_ahead = async {
                next.as_mut().await;
                future::pending().await
            };
            let fits = tokio::select! {
                biased;
                fits = runtime.guarded(Box::pin(self.process(page, &mut *writer, held))) => fits?,
                fits = reading_ahead => fits,
            };
            if !fits {
                return Ok(End::PageTooLarge);
            }
            if finish.is_cancelled() || finish.run_until_cancelled(self.await_page(next.as_mut())).await.is_none() {
                return Ok(End::Finished);
            }
            let Some(pulled) = next.take_output() else { return Ok(End::Finished) };
            page = pulled?;
        }
    }

    /// Waits for a pull. One that hangs must not look like a source without records.
    async fn await_page(&mut self, mut pull: impl Future<Output = ()> + Unpin) {
        while tokio::time::timeout(PULL_MAX, &mut pull).await.is_err() {
            self.status.lock().fall_behind();
            let name = position::name(self.source, &self.partition);
            self.runtime.note_outage(&format!("{name}: the source has not answered for {} s", PULL_MAX.as_secs()));
        }
    }

    /// Returns false if the page must be read again in smaller ones.
    async fn process(&mut self, page: Page, writer: &mut dyn Writer, held: &Held<'_>) -> Result<bool, Error> {
        let Page { records, unreadable, position, caught_up, backlog, acknowledge } = page;
        let (runtime, began) = (self.runtime, Instant::now());
        let read = records.len() + unreadable.len();
        self.status.lock().backlog = backlog.unwrap_or_default();
        if read > 0 || !caught_up {
            self.status.lock().fall_behind();
        }
        if let Some((erasures, letters)) = runtime.flow.erasable_letters() {
            erasures.follow(&records, letters).await?;
        }
        let (count, read_bytes) = (records.len(), bytes(&records));
        let can_shrink = position.is_some() && count > 1 && self.limit > 1;
        let bytes_max = if can_shrink { RESULT_BYTES_MAX } else { usize::MAX };
        let Some(Applied { mut outputs, failed }) = runtime.flow.steps.apply(records, bytes_max).await? else {
            self.limit = (self.limit.min(count) / 8).max(1);
            self.limit_max = self.limit;
            return Ok(false);
        };
        let page_bytes = read_bytes.max(bytes(&outputs));
        let unreadable = unreadable.into_iter().map(|bad| (Stage::Source, bad.record, bad.cause));
        let mut failed =
            unreadable.chain(failed.into_iter().map(|(record, cause)| (Stage::Steps, record, cause))).collect();
        if self.may_meet_dead().await? {
            runtime.skip_dead(&mut outputs, &mut failed).await?;
        }
        self.read_since_opening += read;
        for (stage, record, cause) in failed {
            runtime.reject(stage, &record, &cause).await?;
        }
        let results = match &mut self.joiner {
            Some(joiner) => joiner.add(Results { outputs, read }, caught_up).await?,
            None => Some(Results { outputs, read }),
        };
        if let Some(results) = results {
            self.commit(results, Ending { position, acknowledge }, writer, held).await?;
        }
        self.set_busy(!caught_up && read > 0);
        self.adapt_limit(count, page_bytes, began.elapsed());
        if caught_up {
            if let Some(joiner) = &mut self.joiner {
                joiner.caught_up().await?;
            }
            self.may_meet_dead = Some(false);
            let mut status = self.status.lock();
            (status.behind_since, status.has_caught_up) = (None, true);
        }
        Ok(true)
    }

    /// Writes the results, and advances the position.
    async fn commit(
        &mut self,
        results: Results,
        ending: Ending,
        writer: &mut dyn Writer,
        held: &Held<'_>,
    ) -> Result<(), Error> {
        let (runtime, Results { mut outputs, read }, Ending { position, acknowledge }) =
            (self.runtime, results, ending);
        let has_moved = read > 0 || acknowledge.is_some() || self.stored_at.elapsed() >= IDLE_STORE_INTERVAL;
        let must_store = runtime.flow.sink.stores_positions() && position.is_some() && has_moved;
        let (mut written, mut entries) = (0, held.divert(&mut outputs));
        if must_store || !outputs.is_empty() {
            written = self.write(writer, outputs, position.as_deref(), &mut entries).await?;
        } else {
            writer.idle().await?;
        }
        runtime.count(read as u64, written);
        if let Some(Ending { position, acknowledge }) = held.add(entries, Ending { position, acknowledge }) {
            if position.is_some() {
                self.status.lock().position = position;
            }
            if let Some(acknowledge) = acknowledge {
                acknowledge.await?;
            }
        }
        (self.failures, self.limit_max) = (0, LIMIT_MAX);
        Ok(())
    }

    /// Looking for dead letters costs a query per page. It is needless if there are none, or once the partition has caught up,
    /// because all further records are new. Only the senders of webhooks repeat records at any time.
    async fn may_meet_dead(&mut self) -> Result<bool, Error> {
        let Some(letters) = &self.runtime.flow.dead_letters else { return Ok(false) };
        if self.read_since_opening < REPEATED_MAX || self.source.sharing() == Sharing::Everywhere {
            return Ok(true);
        }
        if self.may_meet_dead.is_none() {
            self.may_meet_dead = Some(!letters.is_empty().await?);
        }
        Ok(self.may_meet_dead == Some(true))
    }

    /// Returns the number of records that the sink has accepted, and adds those that it has handed back to `held`.
    async fn write(
        &mut self,
        writer: &mut dyn Writer,
        records: Vec<Record>,
        position: Option<&str>,
        held: &mut Vec<Entry>,
    ) -> Result<u64, Error> {
        let runtime = self.runtime;
        let span = runtime.page_span(&records);
        let (delivery, began) = (runtime.handle(None).holding(), Instant::now());
        let written = writer.write(Batch { records: &records, position, delivery: &delivery }).instrument(span.clone());
        written.await.inspect_err(|_| span.set_failure("sink-failed"))?;
        runtime.meters.write_time.as_ref().inspect(|time| time.record_duration(began.elapsed()));
        self.stored_at = Instant::now();
        let (rejected, handed_back) = (delivery.rejected(), delivery.into_held());
        let accepted = (records.len() as u64).saturating_sub(rejected + handed_back.len() as u64);
        held.extend(handed_back);
        Ok(accepted)
    }

    fn set_busy(&mut self, is_busy: bool) {
        match (std::mem::replace(&mut self.is_busy, is_busy), is_busy) {
            (false, true) => drop(BUSY.fetch_add(1, Ordering::Relaxed)),
            (true, false) => drop(BUSY.fetch_sub(1, Ordering::Relaxed)),
            _ => {}
        }
    }

    /// Sizes the next pages so that they take this worker's share of the memory, and not too long. Idle flows leave their
    /// shares to busy ones, but begin with small pages, because all of them may wake at once.
    fn adapt_limit(&mut self, count: usize, bytes: usize, time: Duration) {
        let sharers = if self.is_busy { &BUSY } else { &WORKERS };
        let share = (PAGES_BYTES / sharers.load(Ordering::Relaxed).max(1)).min(PAGE_BYTES);
        if let Some(record_bytes) = bytes.checked_div(count) {
            let in_time = (count * PAGE_MILLIS / (time.as_millis() as usize + 1)).max(LIMIT_FIRST);
            self.limit = (share / record_bytes).min(in_time).clamp(1, self.limit_max);
        }
    }
}

impl Drop for Worker<'_> {
    fn drop(&mut self) {
        self.set_busy(false);
        WORKERS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn bytes(records: &[Record]) -> usize {
    records.iter().map(Record::size).sum()
}
