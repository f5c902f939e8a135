//! Delivers the messages that a shard's entities have sent, and removes their rows once they have arrived.
//!
//! A message is repeated until the receiver's shard confirms it. That shard remembers the number of the last one, so a repetition
//! has no effect. Only committed messages are sent, so a deposed owner does no harm either. The transport refuses owners from
//! before a recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_node_storage::record::{AgendaChange, Delivery, MessageNumber};
use berth_shared::ids::ShardId;
use berth_shared::planted::{self, Bug};
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use parking_lot::Mutex;

use super::{Arrived, OutboxRelay, PAUSE_MAX, PAUSE_MIN, bugs};
use crate::messaging::agenda::{Rows, read_sent};
use crate::state::time::followed;

/// Messages per delivery.
const MESSAGES_MAX: usize = 256;
/// Interval at which a relay with undelivered messages counts them, and looks for a new owner of their shard.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Shards whose rows are removed by one record, and such records under way, which share a commit.
const SETTLED_SHARDS_MAX: usize = 16;
const SETTLING_MAX: usize = 4;
/// Interval at which the rows of messages that have arrived are removed.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// How far other shards have come with the messages of this one, since this node owns it, and whether that is settled.
type Progress = Mutex<BTreeMap<ShardId, (Arrived, bool)>>;

impl OutboxRelay {
    pub(super) async fn relay_all(&self) {
        let progress = Progress::default();
        tokio::join!(self.deliver_all(&progress), self.settle_all(&progress));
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
        let known = self.transport.term(to);
        loop {
            self.seams().spawner.sleep(WATCH_INTERVAL).await;
            if self.transport.term(to) > known && !planted::is(Bug::GiveUpDelivery) {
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
            bugs::swap_messages(&mut delivery);
            let answer = self.transport.deliver(delivery).await;
            bugs::give_up_delivery(answer).await;
            bugs::forget_sent_messages(self, to, &messages).await;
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
    pub(super) async fn settle(&self, mut due: Vec<(ShardId, Arrived)>) {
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
            let is_settled = match self.internal.change(changes, time_micros) {
                Some(done) => done.await == Ok(true),
                None => false,
            };
            if !is_settled {
                self.seams().spawner.sleep(PAUSE_MIN).await;
            }
        }
    }
}
