//! Delivers the messages that a shard's entities have sent, and removes their rows once they have arrived.
//!
//! A message is repeated until the part with its receiver confirms it. That part remembers the number of the last one, so a
//! repetition has no effect. Only committed messages are sent, so a deposed owner does no harm either. The transport refuses
//! owners from before a recovery.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_node_storage::record::{AgendaChange, Delivery, MessageNumber};
use berth_shared::backoff::Backoff;
use berth_shared::ids::ShardId;
use berth_shared::part::Part;
use berth_shared::planted::{self, Bug};
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use parking_lot::Mutex;

use super::outbox::{END, Outbox};
use super::receivers::Receivers;
use super::{Arrived, OutboxRelay, PAUSE_MAX, PAUSE_MIN, Receipt, bugs};
use crate::state::time::followed;

/// Interval at which a relay with undelivered messages counts them, and looks for a new owner or a split of their shard.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);
/// Parts whose rows are removed by one record, and such records under way, which share a commit.
const SETTLED_PARTS_MAX: usize = 16;
const SETTLING_MAX: usize = 4;
/// Interval at which the rows of messages that have arrived are removed.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// Delivers for one part, during one term of its owner.
pub(super) struct Courier<'a> {
    relay: &'a OutboxRelay,
    outbox: Outbox<'a>,
    receivers: Mutex<Receivers>,
    /// Bounded by twice the number of shards.
    progress: Mutex<BTreeMap<Part, Progress>>,
}

/// How far a part has come with the messages of this one.
#[derive(Clone, Copy)]
struct Progress {
    arrived: Arrived,
    /// The part has no message between `arrived.last` and this number.
    skipped: MessageNumber,
    /// True once the removal of the rows has begun.
    is_settled: bool,
}

impl OutboxRelay {
    pub(super) async fn relay_all(&self, from: Part) {
        let outbox = Outbox::open(self, from).await;
        let courier = Courier { relay: self, outbox, receivers: Mutex::default(), progress: Mutex::default() };
        tokio::join!(courier.deliver_all(), courier.settle_all());
    }
}

impl Courier<'_> {
    async fn deliver_all(&self) {
        // Lanes with messages, and parts whose deliveries must start again.
        let mut waiting = self.outbox.lanes();
        let (mut busy, mut under_way) = (BTreeSet::new(), FuturesUnordered::new());
        loop {
            let changed = self.relay.shard.state.agenda_changed.notified();
            waiting.extend(self.outbox.take_changed_lanes());
            waiting = self.receivers_of(&waiting);
            for to in waiting.difference(&busy).copied().collect::<Vec<_>>() {
                waiting.remove(&to);
                busy.insert(to);
                under_way.push(async move {
                    tokio::select! {
                        biased;
                        () = self.deliver_to(to) => {}
                        () = self.count_pending(to) => {}
                        () = self.until_split(to) => {}
                        () = self.new_owner(to.shard()) => return (to, false),
                    }
                    self.relay.shard.machine().agenda.pending.remove(&to);
                    (to, !self.receivers.lock().has_split(to))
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

    /// The parts that hold the entities of these lanes, as far as is known.
    fn receivers_of(&self, lanes: &BTreeSet<Part>) -> BTreeSet<Part> {
        let (mut receivers, count) = (self.receivers.lock(), self.outbox.from.count());
        lanes.iter().flat_map(|lane| receivers.of(*lane, count, |shard| self.exists(shard))).collect()
    }

    fn exists(&self, shard: ShardId) -> bool {
        self.relay.transport.term(shard).is_some()
    }

    /// Returns when `to` is known to have split. Its lower half may have no owner who could say so.
    async fn until_split(&self, to: Part) {
        loop {
            self.sleep(WATCH_INTERVAL).await;
            let mut receivers = self.receivers.lock();
            receivers.look_for_split(to, self.outbox.from.count(), |shard| self.exists(shard));
            if receivers.has_split(to) {
                return;
            }
        }
    }

    /// Returns when `to` has another owner, which ends a pause or the wait for the old one.
    async fn new_owner(&self, to: ShardId) {
        let known = self.relay.transport.term(to);
        loop {
            self.sleep(WATCH_INTERVAL).await;
            if self.relay.transport.term(to) > known && !planted::is(Bug::GiveUpDelivery) {
                return;
            }
        }
    }

    /// Counts the messages that wait for `to`, until dropped. Deliveries that keep up end before anything is read.
    async fn count_pending(&self, to: Part) {
        let mut skipped = MessageNumber::default();
        loop {
            self.sleep(WATCH_INTERVAL).await;
            loop {
                let last = self.progress.lock().get(&to).map_or_default(|progress| progress.arrived.last);
                let counted = {
                    let mut machine = self.relay.shard.machine();
                    let pending = machine.agenda.pending.entry(to).or_default();
                    pending.arrived(last, self.relay.seams().clock.now());
                    pending.counted()
                };
                let page = self.outbox.page(to, counted.max(skipped), END).await;
                skipped = page.skipped;
                if page.messages.is_empty() {
                    break;
                }
                let mut machine = self.relay.shard.machine();
                let pending = machine.agenda.pending.entry(to).or_default();
                page.messages.iter().for_each(|message| pending.count(message.number, &message.row));
            }
        }
    }

    /// Delivers everything that waits for the entities of one part, unless that turns out to have split.
    async fn deliver_to(&self, to: Part) {
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        loop {
            // The receiver is asked first how far it has come, because an earlier owner may have sent something.
            let known = self.progress.lock().get(&to).copied();
            let mut messages = Vec::new();
            if let Some(known) = known {
                let page = self.outbox.page(to, known.skipped, END).await;
                self.progress.lock().entry(to).and_modify(|progress| progress.skipped = page.skipped);
                if page.messages.is_empty() {
                    return;
                }
                messages = page.messages;
            }
            let last = known.map(|known| known.arrived.last);
            let mut delivery = Delivery {
                from: self.outbox.from.id(),
                to: to.id(),
                after: last.unwrap_or_default(),
                messages: messages.iter().map(|message| (message.number, message.row.to_vec())).collect(),
            };
            bugs::swap_messages(&mut delivery);
            let receipt = self.relay.transport.deliver(delivery).await;
            bugs::give_up_delivery(receipt).await;
            bugs::forget_sent_messages(self, to, &messages).await;
            receipt.into_iter().for_each(|receipt| self.note(to, receipt));
            if self.receivers.lock().has_split(to) {
                return;
            }
            if receipt.and_then(Receipt::arrived).is_some_and(|arrived| Some(arrived.last) != last) {
                backoff.reset();
            } else {
                self.sleep(backoff.step()).await;
            }
        }
    }

    fn note(&self, to: Part, receipt: Receipt) {
        match receipt {
            Receipt::Arrived(arrived) => {
                self.progress.lock().insert(to, Progress { arrived, skipped: arrived.last, is_settled: false });
                self.relay.shard.state.agenda_changed.notify_waiters();
            }
            Receipt::OtherPart(part) => {
                tracing::debug!(from = %self.outbox.from, %to, found = %part, "a delivery has reached another part");
                self.receivers.lock().learn(part);
            }
        }
    }

    /// Removes what has arrived, in few records.
    async fn settle_all(&self) {
        loop {
            let changed = self.relay.shard.state.agenda_changed.notified();
            if self.progress.lock().values().all(|progress| progress.is_settled) {
                changed.await;
            }
            self.sleep(SETTLE_INTERVAL).await;
            let is_due = |(to, progress): (&Part, &mut Progress)| {
                (!std::mem::replace(&mut progress.is_settled, true)).then_some((*to, progress.arrived))
            };
            let due: Vec<_> = self.progress.lock().iter_mut().filter_map(is_due).collect();
            stream::iter(due).chunks(SETTLED_PARTS_MAX).for_each_concurrent(SETTLING_MAX, |due| self.settle(due)).await;
        }
    }

    /// Removes the rows of messages that have arrived. The lane of an ancestor keeps those for its other descendants.
    pub(super) async fn settle(&self, due: Vec<(Part, Arrived)>) {
        let mut due: Vec<_> = due.into_iter().map(|(to, arrived)| (to, arrived, MessageNumber::default())).collect();
        loop {
            let (mut changes, mut time_micros) = (Vec::new(), 0);
            for (to, arrived, skipped) in std::mem::take(&mut due) {
                let page = self.outbox.page(to, skipped, arrived.last).await;
                if !page.messages.is_empty() {
                    changes.extend(page.messages.into_iter().map(|sent| AgendaChange { key: sent.key, row: None }));
                    time_micros =
                        followed(arrived.time_micros, self.relay.seams().clock.wall_micros()).max(time_micros);
                    due.push((to, arrived, page.skipped));
                }
            }
            if changes.is_empty() {
                return;
            }
            let is_settled = match self.relay.internal.change(changes, time_micros) {
                Some(done) => done.await == Ok(true),
                None => false,
            };
            if !is_settled {
                self.sleep(PAUSE_MIN).await;
            }
        }
    }

    async fn sleep(&self, duration: Duration) {
        self.relay.seams().spawner.sleep(duration).await;
    }
}
