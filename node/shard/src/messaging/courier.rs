//! Works off the agenda of a shard while this node owns it: delivers what its entities send, calls those that are due, and tries
//! again what could not be handled.
//!
//! A message is repeated until the receiver's shard says that it has it. That shard remembers the number of the last one, so a
//! repetition has no effect. Only what is committed is sent, so an owner that was deposed does no harm either. The outlet
//! refuses owners from before a recovery.

mod erasing;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::ids::{ShardId, Term};
use berth_shared::planted::{self, Bug};
use berth_shared::seam::Seams;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Shard;
use crate::group::Group;
use crate::messaging::agenda::{Agenda, Rows, read_due, read_sent};
use crate::messaging::errand::Errands;
use crate::state::time::followed;
use crate::table::Replica;
use berth_node_storage::record::{AgendaChange, Delivery, MessageNumber, Received};
use berth_node_storage::store;

/// Messages per delivery.
const MESSAGES_MAX: usize = 256;
/// Interval at which a courier with undelivered messages counts them, and looks for a new owner of their shard.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Shards whose rows are removed by one record, and such records under way, which share a commit.
const SETTLED_SHARDS_MAX: usize = 16;
const SETTLING_MAX: usize = 4;
/// Pause after a page of parked messages of which none could be handled, and the longest one between two rounds.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Pauses between deliveries that fail.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Interval at which the rows of messages that have arrived are removed.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);
/// Calls that are due, and messages that were set aside, at once.
const CALLS_MAX: usize = 64;
/// Longest time without a look at the clock while a timer is set: the wall clock may be set.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);

/// How far a shard has come with the messages of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Arrived {
    /// The last message that it has.
    pub last: MessageNumber,
    /// Its time. What is done about that here has a later one, so that both fit together after a restore to one time.
    pub time_micros: u64,
}

/// Takes deliveries to the owners of other shards.
pub trait Outlet: Send + Sync + fmt::Debug {
    /// `None` if the owner of the receiving shard did not answer.
    fn deliver(&self, delivery: Delivery) -> BoxFuture<'static, Option<Arrived>>;

    /// The latest term in which the shard is known to have an owner.
    fn term(&self, shard: ShardId) -> Option<Term>;
}

/// Works off the agenda of one shard.
#[derive(Clone, Debug)]
pub struct Courier {
    pub shard: Arc<Shard>,
    pub errands: Errands,
    pub outlet: Arc<dyn Outlet>,
}

/// How far other shards have come with the messages of this one, since this node owns it, and whether that is settled.
type Progress = Mutex<BTreeMap<ShardId, (Arrived, bool)>>;

/// Works until the group ends.
pub async fn run(courier: Courier, group: Arc<dyn Group>) {
    let mut leading = group.leading();
    loop {
        let leads = leading.borrow_and_update().is_some();
        courier.shard.machine().agenda.pending.clear();
        let work = async {
            match leads {
                true => {
                    let progress = Progress::default();
                    let deliveries =
                        async { tokio::join!(courier.deliver_all(&progress), courier.settle_all(&progress)) };
                    tokio::join!(deliveries, courier.call_all(), courier.retry_all(), courier.erase_all());
                }
                false => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = leading.changed() => if changed.is_err() { return },
            () = work => {}
        }
    }
}

impl Courier {
    fn seams(&self) -> &Seams {
        &self.errands.seams
    }

    async fn deliver_all(&self, progress: &Progress) {
        let mut waiting = self.receivers().await;
        let (mut busy, mut under_way) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let changed = self.shard.agenda_changed.notified();
            waiting.extend(self.shard.machine().agenda.take_sent_to());
            for to in waiting.difference(&busy).copied().collect::<Vec<_>>() {
                waiting.remove(&to);
                busy.insert(to);
                under_way.push(async move {
                    tokio::select! {
                        biased;
                        () = self.deliver_to(to, progress) => {}
                        () = self.count_pending(to, progress) => {}
                        () = self.new_owner(to) => return (to, false),
                    }
                    self.shard.machine().agenda.pending.remove(&to);
                    (to, true)
                });
            }
            tokio::select! {
                biased;
                Some((to, is_done)) = under_way.next(), if !under_way.is_empty() => {
                    busy.remove(&to);
                    waiting.extend((!is_done).then_some(to));
                }
                () = changed => {}
            }
        }
    }

    /// Returns when `to` has another owner, which ends a pause or the wait for the old one.
    async fn new_owner(&self, to: ShardId) {
        let known = self.outlet.term(to);
        loop {
            self.seams().spawner.sleep(WATCH_INTERVAL).await;
            if self.outlet.term(to) > known && !planted::is(Bug::GiveUpDelivery) {
                return;
            }
        }
    }

    /// Counts the messages that wait for `to`, until dropped. Deliveries that keep up end before anything is read.
    async fn count_pending(&self, to: ShardId, progress: &Progress) {
        loop {
            self.seams().spawner.sleep(WATCH_INTERVAL).await;
            loop {
                let last = progress.lock().get(&to).map(|(arrived, _)| arrived.last).unwrap_or_default();
                let counted = {
                    let mut machine = self.shard.machine();
                    let pending = machine.agenda.pending.entry(to).or_default();
                    pending.arrived(last);
                    pending.counted()
                };
                let rows = self.rows(Rows::sent_to(to, counted), MESSAGES_MAX).await;
                if rows.is_empty() {
                    break;
                }
                let mut machine = self.shard.machine();
                let pending = machine.agenda.pending.entry(to).or_default();
                for (number, row) in rows.iter().filter_map(|(key, row)| Some((read_sent(key)?.1, row))) {
                    pending.count(number, row.len());
                }
            }
        }
    }

    /// Waits until the agenda meets a condition.
    async fn until(&self, is_met: impl Fn(&Agenda) -> bool) {
        loop {
            // Registered before the look, so that no change falls in between.
            let changed = self.shard.agenda_changed.notified();
            if is_met(&self.shard.machine().agenda) {
                return;
            }
            changed.await;
        }
    }

    /// Shards for which something is there already.
    async fn receivers(&self) -> BTreeSet<ShardId> {
        let (mut receivers, mut from) = (BTreeSet::new(), Some(0));
        while let Some(first) = from {
            let rows = self.rows(Rows::sent_from(ShardId(first)), 1).await;
            let Some((to, _)) = rows.first().and_then(|(key, _)| read_sent(key)) else { break };
            receivers.insert(to);
            from = to.0.checked_add(1);
        }
        receivers
    }

    /// Reads rows of the agenda, however long that takes.
    async fn rows(&self, rows: Rows, limit: usize) -> Vec<(Bytes, Bytes)> {
        loop {
            match self.shard.agenda(rows.clone(), limit).await {
                Ok(rows) => return rows,
                Err(error) => {
                    self.note(&error);
                    self.seams().spawner.sleep(PAUSE_MAX).await;
                }
            }
        }
    }

    fn note(&self, error: &store::Error) {
        tracing::warn!(shard = %self.shard.id(), %error, "cannot read the agenda of a shard; it is tried again");
    }

    /// Delivers everything that waits for the entities of one shard.
    async fn deliver_to(&self, to: ShardId, progress: &Progress) {
        let from = self.shard.id();
        let mut pause = PAUSE_MIN;
        // How far the other shard has come. It is asked first, because an earlier owner may have sent something.
        let mut last = progress.lock().get(&to).map(|(arrived, _)| arrived.last);
        loop {
            let after = last.unwrap_or_default();
            let messages = match last {
                Some(_) => self.rows(Rows::sent_to(to, after), MESSAGES_MAX).await,
                None => Vec::new(),
            };
            if last.is_some() && messages.is_empty() {
                return;
            }
            let numbered = messages.iter().filter_map(|(key, row)| Some((read_sent(key)?.1, row.to_vec())));
            let mut delivery = Delivery { from, to, after, messages: numbered.collect() };
            if planted::is(Bug::SwapMessages)
                && let [(_, first), .., (_, last)] = &mut delivery.messages[..]
            {
                std::mem::swap(first, last);
            }
            let answer = self.outlet.deliver(delivery).await;
            if planted::is(Bug::GiveUpDelivery) && answer.is_none() {
                std::future::pending::<()>().await;
            }
            let sent =
                messages.last().and_then(|(key, _)| read_sent(key)).filter(|_| planted::is(Bug::ForgetSentMessages));
            if let Some((_, last)) = sent {
                self.settle(vec![(to, Arrived { last, time_micros: 0 })]).await;
            }
            let now = answer.map(|arrived| arrived.last);
            let has_moved = now.is_some() && now != last;
            if let Some(arrived) = answer {
                last = now;
                progress.lock().insert(to, (arrived, false));
                self.shard.agenda_changed.notify_waiters();
            }
            if has_moved {
                pause = PAUSE_MIN;
            } else {
                self.seams().spawner.sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
        }
    }

    /// Removes what has arrived, in few records.
    async fn settle_all(&self, progress: &Progress) {
        loop {
            let changed = self.shard.agenda_changed.notified();
            if progress.lock().values().all(|(_, is_settled)| *is_settled) {
                changed.await;
            }
            self.seams().spawner.sleep(SETTLE_INTERVAL).await;
            let is_due = |(to, (arrived, is_settled)): (&ShardId, &mut (Arrived, bool))| {
                (!std::mem::replace(is_settled, true)).then_some((*to, *arrived))
            };
            let due: Vec<_> = progress.lock().iter_mut().filter_map(is_due).collect();
            stream::iter(due)
                .chunks(SETTLED_SHARDS_MAX)
                .for_each_concurrent(SETTLING_MAX, |due| self.settle(due))
                .await;
        }
    }

    /// Removes the rows of messages that have arrived.
    async fn settle(&self, mut due: Vec<(ShardId, Arrived)>) {
        loop {
            let (mut changes, mut time_micros) = (Vec::new(), 0);
            for (to, arrived) in std::mem::take(&mut due) {
                let mut rows = self.rows(Rows::sent_to(to, MessageNumber::default()), MESSAGES_MAX).await;
                rows.retain(|(key, _)| read_sent(key).is_some_and(|(_, number)| number <= arrived.last));
                if !rows.is_empty() {
                    changes.extend(rows.into_iter().map(|(key, _)| AgendaChange { key, row: None }));
                    time_micros = followed(arrived.time_micros, self.seams().clock.wall_micros()).max(time_micros);
                    due.push((to, arrived));
                }
            }
            if changes.is_empty() {
                return;
            }
            let is_settled = match self.errands.change(changes, time_micros) {
                Some(done) => done.await == Ok(true),
                None => false,
            };
            if !is_settled {
                self.seams().spawner.sleep(PAUSE_MIN).await;
            }
        }
    }

    /// Runs what is due.
    async fn call_all(&self) {
        loop {
            self.shard.machine().agenda.new_due_micros = None;
            let rows = self.rows(Rows::due(), CALLS_MAX).await;
            let now = self.seams().clock.wall_micros();
            let next = rows.iter().filter_map(|(key, _)| read_due(key)).find(|at| *at > now);
            let due = rows.iter().filter(|(key, _)| read_due(key).is_some_and(|at| at <= now));
            let calls = due.map(|(key, row)| match row.is_empty() {
                true => self.errands.wake(key),
                false => self.errands.again(key, row),
            });
            let calls: Vec<_> = calls.collect();
            if calls.is_empty() {
                let earlier =
                    self.until(|agenda| agenda.new_due_micros.is_some_and(|at| at < next.unwrap_or(u64::MAX)));
                match next {
                    Some(at) => {
                        self.seams().spawner.timeout(Duration::from_micros(at - now).min(LOOK_INTERVAL), earlier).await;
                    }
                    None => earlier.await,
                }
                continue;
            }
            let done = join_all(calls.into_iter().flatten()).await;
            if !done.contains(&Ok(true)) {
                self.seams().spawner.sleep(PAUSE_MIN).await;
            }
        }
    }

    /// Tries what was set aside, from time to time: repaired code may handle it.
    async fn retry_all(&self) {
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            self.until(|agenda| agenda.parked() > 0).await;
            let parked = self.shard.machine().agenda.parked();
            // When an operator drops one, those behind it follow at once.
            self.seams().spawner.timeout(pause, self.until(|agenda| agenda.parked() < parked)).await;
            pause = if self.retry_each().await { PAUSE_MIN } else { (pause * 2).min(RETRY_PAUSE_MAX) };
        }
    }

    /// Tries the parked messages once, and returns whether any was handled. The executor keeps their order.
    async fn retry_each(&self) -> bool {
        let (mut after, mut has_moved) = (Vec::new(), false);
        loop {
            let rows = self.rows(Rows::parked(&after), CALLS_MAX).await;
            let Some((last, _)) = rows.last() else { return has_moved };
            after = last.to_vec();
            let calls: Vec<_> = rows.iter().filter_map(|(key, row)| self.errands.again(key, row)).collect();
            if join_all(calls).await.contains(&Ok(true)) {
                has_moved = true;
            } else {
                // The highest number skips the rest between the same two entities, which must wait anyway.
                if let Some(number) = after.last_chunk_mut() {
                    *number = u128::MAX.to_be_bytes();
                }
                self.seams().spawner.sleep(RETRY_PAUSE_MIN).await;
            }
        }
    }
}

/// Gives messages from another shard to the entities of `hosted`. `None` if this node does not own it.
pub async fn receive(hosted: &Replica, delivery: Delivery) -> Option<Arrived> {
    let Delivery { from, mut after, messages, .. } = delivery;
    let term = hosted.group.term().filter(|term| hosted.group.holds_lease(*term))?;
    let mut under_way = Vec::with_capacity(messages.len());
    for (number, row) in messages {
        let received = Received { from, previous: after, number };
        let Some(done) = hosted.errands.message(received, &row) else { break };
        under_way.push(done);
        after = number;
    }
    // An answer that never comes is one of an owner that was deposed.
    join_all(under_way).await;
    let arrived = {
        let machine = hosted.shard.machine();
        Arrived { last: machine.agenda.received(from), time_micros: machine.head().shard_time_micros }
    };
    (hosted.group.term() == Some(term)).then_some(arrived)
}
