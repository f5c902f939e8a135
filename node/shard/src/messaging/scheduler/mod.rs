//! The scheduler runs a shard's due timers, postponed messages and backlogs, while this node owns the shard.
//!
//! The [`rota`] decides whose turn it is, [`cursors`] find the due rows for it, and the [`forecast`] finds the receivers that
//! are too far behind. None of this is stored. The executor checks that each row still exists and that a backlog keeps its
//! order, so a row may be submitted twice.

mod cursors;
mod forecast;
mod rota;
mod shortage;
mod sources;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use berth_node_storage::record::RowSort;
use berth_node_storage::store;
use berth_shared::seam::{BootInstant, Seams};

use crate::Shard;
use crate::executor::agenda::costs::TURN;
use crate::executor::agenda::mailbox::{Done, InternalMailbox};
use crate::state::agenda::{AGENDA_PAGE_BYTES_MAX, Lateness, entity_of, is_backlogged, read_due};
use cursors::{Cursors, PAGE_ROWS};
use forecast::Forecast;
use rota::{Rota, Row, Turn};
use shortage::Shortage;

/// Limit on the rows of a turn, however cheap they are. A backlog gets as many as a delivery has, so that it can catch up.
const DUE_ROWS_MAX: u32 = 64;
const BACKLOG_ROWS_MAX: u32 = 256;
/// Longest time without a look at the clock while a timer is set: the wall clock may be set.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// The same while rows wait, so that they go on soon when the disks have room again.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// Interval at which the lateness is measured.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a turn in which nothing was decided, and after a failed read.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const READ_PAUSE: Duration = Duration::from_secs(5);

pub(super) struct Scheduler<'a> {
    shard: &'a Shard,
    internal: &'a InternalMailbox,
    seams: &'a Seams,
    /// Timers and postponed messages.
    due: Rota,
    cursors: Cursors,
    /// Set while due rows are skipped for lack of room.
    shortage: Option<Shortage>,
    backlogs: Rota,
    forecast: Forecast,
    surveyed: BootInstant,
}

/// Resolves to a turn, and to whether each of its rows is settled.
type Running = BoxFuture<'static, (Turn, Vec<bool>)>;

enum Submission {
    /// The row was removed before its turn.
    Gone,
    /// `None` if the executor's queue is full, or the row is skipped.
    Sent(Option<Done>),
}

impl<'a> Scheduler<'a> {
    pub(super) fn new(internal: &'a InternalMailbox) -> Self {
        Self {
            shard: &internal.shard,
            internal,
            seams: &internal.seams,
            due: Rota::default(),
            cursors: Cursors::new(),
            shortage: None,
            backlogs: Rota::default(),
            forecast: Forecast::default(),
            surveyed: internal.seams.clock.now(),
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let (shard, spawner) = (self.shard, self.seams.spawner);
        let mut running = FuturesUnordered::<Running>::new();
        shard.machine().agenda.begin_scheduling();

        loop {
            // Registered before the look, so that no change falls in between.
            let changed = shard.state.agenda_changed.notified();
            match self.advance().await {
                Ok(turns) => running.extend(turns),
                Err(error) => {
                    tracing::warn!(shard = %shard.id(), %error, "cannot read the agenda of a shard; it is tried again");
                    spawner.sleep(READ_PAUSE).await;
                }
            }
            self.survey();

            if self.cursors.wanted(&self.due).is_empty() {
                let pause = self.pause();
                tokio::select! {
                    biased;
                    Some((turn, are_settled)) = running.next() => self.finish(turn, &are_settled),
                    () = changed => {}
                    () = spawner.sleep(pause.unwrap_or_default()), if pause.is_some() => {}
                }
            }
            // Turns end together, and the next ones should share a commit too.
            while let Some(Some((turn, are_settled))) = running.next().now_or_never() {
                self.finish(turn, &are_settled);
            }
        }
    }

    /// Reads a page with each cursor that needs one, and begins the turns for which there is room.
    async fn advance(&mut self) -> Result<Vec<Running>, store::Error> {
        let (shard, length) = (self.shard, self.seams.time(TURN));
        let cost_of = |row: &Row| cost(shard, row, length);

        let may_start = self.follow_room();
        self.cursors.set_time(self.seams.clock.wall_micros());
        self.take_news();
        for (scope, rows) in self.cursors.wanted(&self.due) {
            let page = shard.agenda(rows, PAGE_ROWS).await?;
            self.cursors.take_page(&scope, &page, &mut self.due, cost_of);
        }
        // A row that has been added during a read may belong before those of the page.
        self.take_news();

        // Backlogs go on for as long as deliveries do.
        let mut turns = if may_start { self.due.start(length, cost_of) } else { Vec::new() };
        if !shard.is_full() {
            turns.extend(self.backlogs.start(length, cost_of));
        }
        self.submit(turns).await
    }

    /// Begins and ends the rounds of a [`shortage`]. Returns whether due rows may get turns.
    fn follow_room(&mut self) -> bool {
        if self.shard.is_full() {
            return false;
        }

        let (lacks_room, now) = (self.shard.lacks_room(), self.seams.clock.now());
        let has_tried_all = || self.due.is_empty() && self.cursors.wanted(&self.due).is_empty();
        if self.shortage.as_ref().is_some_and(|round| !lacks_room || (round.may_repeat(now) && has_tried_all())) {
            // The lane is read from its beginning again, so that no row overtakes a skipped one.
            if self.due.has_running_turn() {
                return false;
            }
            (self.due, self.cursors, self.shortage) = (Rota::default(), Cursors::new(), None);
        }

        if lacks_room && self.shortage.is_none() {
            self.shortage = Some(Shortage::new(now));
        }
        true
    }

    /// Takes the rows that have been applied since the last call.
    fn take_news(&mut self) {
        let (shard, length, now) = (self.shard, self.seams.time(TURN), self.seams.clock.now());
        let (added, next_micros) = {
            let agenda = &mut shard.machine().agenda;
            (agenda.take_new_rows(self.cursors.now_micros), agenda.new_due_micros.take())
        };
        self.cursors.next_micros = self.cursors.next_micros.into_iter().chain(next_micros).min();

        for (key, bytes) in added {
            if !is_backlogged(&key) {
                self.cursors.take_late(&key, bytes, &mut self.due, |row| cost(shard, row, length));
                continue;
            }

            let source = shard.machine().agenda.backlogs.get(&key).map(|message| message.source);
            let Some((entity, source)) = entity_of(&key).zip(source) else { continue };
            let row = Row { key, entity, bytes, added_micros: 0, has_source: source.is_some() };
            if let Some(source) = source {
                self.forecast.add(&row.entity, source, now);
            }
            let estimate = cost(shard, &row, length);
            self.backlogs.add(row, estimate);
        }
    }

    async fn submit(&mut self, turns: Vec<Turn>) -> Result<Vec<Running>, store::Error> {
        let keys: Vec<Bytes> = turns.iter().flat_map(|turn| &turn.rows).map(|(_, row)| row.key.clone()).collect();
        let stored = match self.shard.agenda_rows(keys.clone()).await {
            Ok(stored) => stored,
            Err(error) => {
                for turn in turns {
                    let are_settled = vec![false; turn.rows.len()];
                    self.finish(turn, &are_settled);
                }
                return Err(error);
            }
        };

        // In the order of the keys, so that timers of different kinds run in the order of their time while all fit.
        let mut places: Vec<usize> = (0..keys.len()).collect();
        places.sort_by_key(|place| &keys[*place]);
        let mut submissions: Vec<_> = keys.iter().map(|_| Submission::Gone).collect();
        for place in places {
            let Some((key, row)) = stored.get_key_value(&keys[place]) else { continue };
            let done = match row.is_empty() {
                true => self.internal.wake(key),
                false if self.shortage.is_some() && !is_backlogged(key) => None,
                false => self.internal.again(key, row),
            };
            submissions[place] = Submission::Sent(done);
        }

        let mut submissions = submissions.into_iter();
        let mut running = Vec::with_capacity(turns.len());
        for turn in turns {
            let own = submissions.by_ref().take(turn.rows.len()).collect();
            running.push(self.outcome(turn, own));
        }
        Ok(running)
    }

    fn outcome(&self, turn: Turn, submissions: Vec<Submission>) -> Running {
        let spawner = self.seams.spawner;
        Box::pin(async move {
            let mut are_settled = Vec::with_capacity(submissions.len());
            for submission in submissions {
                are_settled.push(match submission {
                    Submission::Gone => true,
                    Submission::Sent(Some(done)) => done.await == Ok(true),
                    Submission::Sent(None) => false,
                });
            }

            if !are_settled.contains(&true) {
                spawner.sleep(RETRY_PAUSE).await;
            }
            (turn, are_settled)
        })
    }

    fn finish(&mut self, turn: Turn, are_settled: &[bool]) {
        if !turn.rows.iter().any(|(_, row)| is_backlogged(&row.key)) {
            let Some(shortage) = &mut self.shortage else { return self.due.finish(turn, are_settled) };
            for ((_, row), _) in turn.rows.iter().zip(are_settled).filter(|(_, is_settled)| !**is_settled) {
                shortage.skip(row);
            }
            return self.due.finish(turn, &vec![true; are_settled.len()]);
        }

        let now = self.seams.clock.now();
        for ((_, row), _) in turn.rows.iter().zip(are_settled).filter(|(_, is_settled)| **is_settled) {
            self.forecast.finish(&row.entity, row.has_source, now);
        }
        self.backlogs.finish(turn, are_settled);
    }

    fn is_idle(&self) -> bool {
        self.due.is_empty() && self.backlogs.is_empty() && self.shortage.as_ref().is_none_or(|it| it.oldest.is_empty())
    }

    /// The time until the next look; `None` if only a new row can bring work.
    fn pause(&self) -> Option<Duration> {
        let until = |at: u64| Duration::from_micros(at.saturating_sub(self.seams.clock.wall_micros()));
        let next = self.cursors.next_micros.map(|at| until(at).min(LOOK_INTERVAL));
        next.into_iter().chain((!self.is_idle()).then_some(BUSY_INTERVAL)).min()
    }

    /// Publishes what is late, from time to time.
    fn survey(&mut self) {
        let now = self.seams.clock.now();
        if !self.is_idle() && now.since(self.surveyed) < SURVEY_INTERVAL {
            return;
        }
        self.surveyed = now;

        let [timer, postponed] = [RowSort::Timer, RowSort::Postponed].map(|sort| {
            let skipped = self.shortage.iter().flat_map(|shortage| &shortage.oldest);
            let oldest = self.due.rows().chain(skipped).filter(|row| row.sort() == sort).min_by_key(|&row| &row.key)?;
            Some((read_due(&oldest.key)?.max(oldest.added_micros), oldest.entity.clone()))
        });

        // Quick or large messages could reach `shard.agenda_max` within a minute, and that would stop all senders.
        let is_room_short = !self.backlogs.is_empty() && {
            let agenda = &self.shard.machine().agenda;
            agenda.is_half_full && agenda.backlogs.bytes() > agenda.bytes() / 2
        };
        let feeders = self.forecast.feeders(now, is_room_short);
        self.shard.machine().agenda.lateness = Lateness { timer, postponed, feeders };
    }
}

/// The part of a turn that a row takes: by its likely time, by its size, or by the limit on rows.
fn cost(shard: &Shard, row: &Row, turn: Duration) -> Duration {
    let rows_max = if row.sort() == RowSort::Backlogged { BACKLOG_ROWS_MAX } else { DUE_ROWS_MAX };
    let by_size = turn.mul_f64(row.bytes as f64 / AGENDA_PAGE_BYTES_MAX as f64);
    let by_time = shard.costs.lock().estimate(&row.entity, row.sort() == RowSort::Timer);
    by_time.max(by_size).max(turn / rows_max)
}
