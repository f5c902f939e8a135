//! Reads the change feed from the owners of all shards. `progress` decides what goes on a page, and `cursor` encodes the position
//! after it; this module asks, waits and retries.
//!
//! A page is filled in rounds. Each round asks every owner once for its share of the page. Ranges that are caught up are asked with
//! a wait, and those requests stay open from one page of a stream to the next. A range that cannot be read is retried by itself,
//! so that it delays no other.

mod call;
mod progress;

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use berth_shared::ids::ClusterId;
use berth_shared::part::Part;
use berth_shared::problem::Code;
use berth_shared::protocol::feed::{self, Read, Selection, View};
use berth_shared::protocol::feed_cursor::Cursor;
use berth_shared::protocol::shard_map::ShardMap;
use berth_shared::round_trip::TimeLimit;
use berth_shared::seam::BootInstant;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

pub(crate) use self::progress::{Break, Delay, FeedEvent, Start};

use self::call::Called;
use self::progress::{Draft, Outcome, Progress, Status};
use super::{Forward, pause};
use crate::nodes::Nodes;

/// Time for which a page that has events waits for a retry. A first attempt gets all its time, or a node that is always slow
/// would be left out of every page.
const RETRY_WAIT: TimeLimit = TimeLimit::from_millis(100).plus_trips(2);
/// Rounds after its first event in which a page is filled up.
const ROUNDS_MAX: u32 = 4;
/// Time for which a request without a wait goes on while nodes find only events that are not selected.
const SCAN_TIME: Duration = Duration::from_secs(1);
/// Pause before a range is asked for again after a delay that is not brief.
const LONG_PAUSE: Duration = Duration::from_millis(500);

/// What a reader asks for.
#[derive(Clone, Debug)]
pub(crate) struct FeedQuery {
    pub(crate) selection: Selection,
    pub(crate) view: View,
    pub(crate) upcasts: bool,
    pub(crate) limit: usize,
    pub(crate) traceparent: String,
}

/// How long a page may take.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Patience {
    /// Time to wait for the first event.
    pub(crate) wait: Duration,
    /// Time for everything, including the wait.
    pub(crate) time: Duration,
    /// True if the wait also ends once every range is caught up.
    pub(crate) ends_caught_up: bool,
}

/// One page of the feed.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) events: Vec<FeedEvent>,
    pub(crate) cursor: Cursor,
    pub(crate) is_caught_up: bool,
    /// Set if the cursor has passed a recovery or restore, which may have lost events after this time.
    pub(crate) restored_micros: Option<u64>,
}

/// Failure of a page. No event is lost by it.
#[derive(Debug)]
pub(crate) enum Failure {
    Refused(Code, String),
    /// Some range cannot be read, and no other has events.
    Delayed(Delay),
    Broken(Break),
}

/// One reader of the feed, for one page or for a stream of them.
pub(crate) struct Reading<N> {
    forward: Arc<Forward<N>>,
    wanted: FeedQuery,
    progress: Progress,
    /// By track.
    turns: Vec<Turn>,
    /// Invariant: a track is in at most one call, and does not advance while it is.
    calls: Vec<Call>,
    /// [`Nodes::replacements`] when the tracks were laid out.
    replacements: u64,
    /// The number of known shards at that time.
    shards: u16,
    /// The cursor of the first page, if that is to be empty.
    rewound: Option<Cursor>,
}

/// When a track is asked for next.
#[derive(Clone, Copy, Debug, Default)]
struct Turn {
    is_in_call: bool,
    /// Consecutive delays, and the end of the pause after the last one.
    delays: u32,
    paused_until: Option<BootInstant>,
}

/// A request in flight.
struct Call {
    address: String,
    tracks: Vec<usize>,
    /// When a page stops waiting for the answer; `None` if the node may wait for events.
    overdue_at: Option<BootInstant>,
    answer: BoxFuture<'static, Called>,
}

impl<N: Nodes> Reading<N> {
    pub(crate) fn new(forward: Arc<Forward<N>>, wanted: FeedQuery, start: Start) -> Self {
        let rewound = if let Start::Rewound(cursor) = &start { Some(cursor.clone()) } else { None };
        let (progress, replacements) = (Progress::new(start), forward.nodes.replacements());
        let turns = vec![Turn::default(); progress.tracks.len()];
        Self { forward, wanted, progress, turns, calls: Vec::new(), replacements, shards: 0, rewound }
    }

    /// Reads the next page, and stops waiting early once `ending` is cancelled. If the future is dropped, the reading must be
    /// dropped too, because it may have passed events.
    pub(crate) async fn page(&mut self, patience: Patience, ending: &CancellationToken) -> Result<Page, Failure> {
        if let Some(cursor) = self.rewound.take() {
            return Ok(Page { events: Vec::new(), cursor, is_caught_up: false, restored_micros: None });
        }
        let (began, mut draft, mut rounds) = (self.now(), Draft::new(self.wanted.limit), 0);
        loop {
            self.follow_cluster();
            // A request that lingers for a delayed range takes new events of the others meanwhile.
            let lingers = !patience.wait.is_zero() || self.progress.delay().is_some();
            self.ask(&draft, lingers && !draft.has_news() && self.progress.is_placed());
            let end = began + self.time_without_events(patience);
            let first_until = self.next_retry().map_or(end, |retry| retry.min(end));
            let first_until = (!draft.has_news()).then_some(first_until);
            let gathering = self.gather(first_until, began + patience.time);
            let Some(answers) = ending.run_until_cancelled(gathering).await else { return self.finish(draft) };
            if let Err(failure) = self.take_in(answers, &mut draft) {
                // Events of earlier rounds are delivered first. The next page meets the failure again.
                return if draft.has_news() { self.finish(draft) } else { Err(failure) };
            }
            let is_done = if draft.has_news() {
                rounds += 1;
                draft.is_full() || rounds >= ROUNDS_MAX || !self.has_more() || self.now() >= began + patience.time
            } else {
                self.now() >= began + self.time_without_events(patience)
            };
            if is_done {
                return self.finish(draft);
            }
        }
    }

    /// The time after which a page ends although it has no event.
    fn time_without_events(&self, patience: Patience) -> Duration {
        let time = |status: &Status| match status {
            Status::CaughtUp if patience.ends_caught_up => Duration::ZERO,
            Status::Unknown => patience.time,
            Status::Delayed(delay) if delay.is_brief() => patience.time,
            Status::Behind => patience.wait.max(SCAN_TIME),
            Status::CaughtUp | Status::Delayed(_) => patience.wait,
        };
        self.progress.tracks.iter().map(|track| time(&track.status)).max().unwrap_or_default().min(patience.time)
    }

    /// True if another round may bring more events at once.
    fn has_more(&self) -> bool {
        self.progress
            .tracks
            .iter()
            .zip(&self.turns)
            .any(|(track, turn)| track.status == Status::Behind && !turn.is_in_call)
    }

    fn next_retry(&self) -> Option<BootInstant> {
        self.turns.iter().filter_map(|turn| turn.paused_until).min()
    }

    fn finish(&self, draft: Draft) -> Result<Page, Failure> {
        let (is_caught_up, restored_micros) = (self.progress.is_caught_up(), draft.restored_micros);
        let advances = self.progress.tracks.iter().any(|track| track.status == Status::Behind);
        match self.progress.cursor().filter(|_| is_caught_up || advances || draft.has_news()) {
            Some(cursor) => Ok(Page { events: draft.into_events(), cursor, is_caught_up, restored_micros }),
            None => Err(Failure::Delayed(self.progress.delay().cloned().unwrap_or(Delay::NoOwner))),
        }
    }

    /// Lays the tracks out for the cluster's shards: at first, after a split, and after the gateway has switched to a restored cluster.
    fn follow_cluster(&mut self) {
        let (replacements, table) = (self.forward.nodes.replacements(), self.forward.nodes.table());
        let is_other = (table.known(), replacements) != (self.shards, self.replacements);
        if is_other {
            (self.shards, self.replacements) = (table.known(), replacements);
            // Without a map, no track has an owner until the next layout.
            self.progress.lay_out(&table.map().map_or_else(|| Part::all(1, 1).collect(), ShardMap::parts));
        }
        if self.progress.join_neighbours() || is_other {
            // The tracks have other numbers now.
            self.calls.clear();
            self.turns = vec![Turn::default(); self.progress.tracks.len()];
        }
    }

    /// Starts calls for the tracks whose turn it is. Those that are caught up are asked for only if nodes `may_wait`.
    fn ask(&mut self, draft: &Draft, may_wait: bool) {
        let (now, nodes) = (self.now(), self.forward.nodes.clone());
        let table = nodes.table();
        let mut groups: BTreeMap<(Option<&str>, bool), Vec<usize>> = BTreeMap::new();
        for (number, (track, turn)) in self.progress.tracks.iter().zip(&mut self.turns).enumerate() {
            turn.paused_until.take_if(|until| *until <= now);
            let waits = track.status == Status::CaughtUp;
            if !turn.is_in_call && turn.paused_until.is_none() && (may_wait || !waits) {
                let address = table.owner(track.range.shard).map(|owner| owner.address.as_str());
                groups.entry((address, waits)).or_default().push(number);
            }
        }
        let shares = groups.len();
        for ((address, waits), mut tracks) in groups {
            if waits {
                // One waiting call per node is enough. Otherwise a long stream would end up with one per shard.
                let joins = |call: &mut Call| call.overdue_at.is_none() && Some(&*call.address) == address;
                tracks.extend(self.calls.extract_if(.., joins).flat_map(|call| call.tracks));
            }
            let answer = match address.zip(nodes.cluster()) {
                None => std::future::ready(Called::Failed(Delay::NoOwner)).boxed(),
                Some((address, cluster)) => self.forward.clone().call_feed(
                    address.to_owned(),
                    self.read(cluster, &tracks, draft, shares, waits),
                    self.wanted.upcasts,
                ),
            };
            tracks.iter().for_each(|track| self.turns[*track].is_in_call = true);
            let is_retry = tracks.iter().all(|track| self.turns[*track].delays > 0);
            let overdue_at = (!waits).then(|| {
                now + if is_retry { self.forward.seams.time(RETRY_WAIT) } else { self.forward.attempt_time() }
            });
            let address = address.unwrap_or_default().to_owned();
            self.calls.push(Call { address, tracks, overdue_at, answer });
        }
    }

    /// The request for `tracks`, with one of `shares` equal parts of the room in `draft`.
    fn read(&self, cluster: ClusterId, tracks: &[usize], draft: &Draft, shares: usize, waits: bool) -> Read<'_> {
        Read {
            cluster,
            selection: self.wanted.selection.clone(),
            view: self.wanted.view,
            horizons: self.progress.horizons_to_send(),
            ranges: tracks.iter().map(|track| self.progress.tracks[*track].range).collect(),
            limit: draft.events_left.div_ceil(shares) as u32,
            bytes_max: draft.bytes_left.div_ceil(shares) as u32,
            wait_millis: if waits { feed::WAIT_MILLIS_MAX } else { 0 },
            traceparent: &self.wanted.traceparent,
        }
    }

    /// Collects the answers of a round. Waits for the first one until `first_until`, if that is given, and for all calls without a
    /// wait until they are overdue. Merging them together keeps the fastest node from filling every page.
    async fn gather(
        &mut self,
        mut first_until: Option<BootInstant>,
        deadline: BootInstant,
    ) -> Vec<(Vec<usize>, Called)> {
        let mut answers = Vec::new();
        loop {
            let overdue_at = self.calls.iter().filter_map(|call| call.overdue_at).max();
            let until = first_until.take().or(overdue_at.map(|at| at.min(deadline)));
            let left = until.map_or(Duration::ZERO, |until| until.since(self.now()));
            let (spawner, calls) = (self.forward.seams.spawner, &mut self.calls);
            let next = poll_fn(|context| {
                for number in 0..calls.len() {
                    if let Poll::Ready(called) = calls[number].answer.poll_unpin(context) {
                        return Poll::Ready((calls.remove(number).tracks, called));
                    }
                }
                Poll::Pending
            });
            // Even a timer of no length would delay a live event by a millisecond.
            match if left.is_zero() { next.now_or_never() } else { spawner.timeout(left, next).await } {
                Some(answer) => answers.push(answer),
                None => return answers,
            }
        }
    }

    /// Merges the answers of a round into `draft`, and schedules the retries.
    fn take_in(&mut self, answers: Vec<(Vec<usize>, Called)>, draft: &mut Draft) -> Result<(), Failure> {
        if self.replacements != self.forward.nodes.replacements() {
            // The answers may come from either cluster.
            self.follow_cluster();
            return Ok(());
        }
        let (mut outcomes, mut refusal) = (Vec::new(), None);
        for (tracks, called) in answers {
            tracks.iter().for_each(|track| self.turns[*track].is_in_call = false);
            match called {
                Called::Answered { outcomes: answered, horizons } => {
                    feed::merge_horizons(&mut self.progress.horizons, &horizons);
                    outcomes.extend(tracks.into_iter().zip(answered));
                }
                Called::Failed(delay) => {
                    outcomes.extend(tracks.into_iter().map(|track| (track, Outcome::Delayed(delay.clone()))));
                }
                Called::Refused(code, detail) => {
                    tracks.iter().for_each(|track| self.progress.tracks[*track].status = Status::Unknown);
                    refusal = Some(Failure::Refused(code, detail));
                }
            }
        }
        if let Some(refusal) = refusal {
            outcomes.iter().for_each(|(track, _)| self.progress.tracks[*track].status = Status::Unknown);
            return Err(refusal);
        }
        self.schedule(&outcomes);
        self.progress.merge(outcomes, self.wanted.view, draft).map_err(Failure::Broken)?;
        self.progress.switched_off().map_or(Ok(()), |detail| Err(Failure::Refused(Code::NoFeed, detail.to_owned())))
    }

    /// Pauses the tracks that are delayed. They share one random number, so that they are asked for together again.
    fn schedule(&mut self, outcomes: &[(usize, Outcome)]) {
        let (now, mut random, mut is_map_stale) = (self.now(), None, false);
        for (track, outcome) in outcomes {
            let turn = &mut self.turns[*track];
            let Outcome::Delayed(delay) = outcome else {
                turn.delays = 0;
                continue;
            };
            let random = *random.get_or_insert_with(|| self.forward.seams.random.next_u64());
            turn.paused_until = Some(now + if delay.is_brief() { pause(turn.delays, random) } else { LONG_PAUSE });
            turn.delays = turn.delays.saturating_add(1);
            is_map_stale |= *delay == Delay::NoOwner;
        }
        if is_map_stale {
            self.forward.nodes.report_stale_map();
        }
    }

    fn now(&self) -> BootInstant {
        self.forward.seams.clock.now()
    }
}

impl<N> fmt::Debug for Reading<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reading").field("progress", &self.progress).finish_non_exhaustive()
    }
}
