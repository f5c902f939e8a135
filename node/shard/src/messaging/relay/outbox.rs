//! Reads the messages that a shard has for one part, in their order.
//!
//! A message is filed under its receiver's part at the sender's count; the rows under one part are a *lane*. Sender and receiver
//! split at different times, so the messages for a part can be in the lanes of its ancestors, in its own, and in those of its
//! descendants. A receiver counts all numbers below its last one as delivered, so a page must not omit any.

use std::collections::BTreeSet;

use berth_node_storage::record::MessageNumber;
use berth_shared::part::{Part, PartId};
use berth_shared::planted::{self, Bug};
use bytes::Bytes;
use parking_lot::Mutex;

use super::OutboxRelay;
use crate::state::agenda::AGENDA_PAGE_BYTES_MAX;
use crate::state::agenda::{Envelope, Rows, overlapping, read_sent};

/// Limit on the messages of a page, and so of a delivery.
const MESSAGES_MAX: usize = 256;
/// A number above those of all messages.
pub(super) const END: MessageNumber = MessageNumber(u128::MAX);

/// The messages of a shard, for as long as it is the part `from`.
pub(super) struct Outbox<'a> {
    relay: &'a OutboxRelay,
    pub(super) from: Part,
    /// Together with [`Agenda::sent_to`](crate::state::agenda::Agenda::sent_to), this has every lane with rows. Bounded by
    /// twice the number of shards.
    lanes: Mutex<BTreeSet<PartId>>,
}

pub(super) struct Message {
    pub(super) number: MessageNumber,
    pub(super) key: Bytes,
    pub(super) row: Bytes,
}

pub(super) struct Page {
    /// The read found only messages for other parts up to this number, so a repeated read can begin there.
    pub(super) skipped: MessageNumber,
    /// Empty if there are no more.
    pub(super) messages: Vec<Message>,
}

impl<'a> Outbox<'a> {
    /// Finds the lanes that have rows already.
    pub(super) async fn open(relay: &'a OutboxRelay, from: Part) -> Self {
        let (mut lanes, mut next) = (BTreeSet::new(), Some(0));
        while let Some(first) = next {
            let rows = relay.shard.agenda_page(Rows::sent_from(PartId(first)), 1).await;
            let Some((lane, _)) = rows.first().and_then(|(key, _)| read_sent(key)) else { break };
            lanes.insert(lane);
            next = lane.0.checked_add(1);
        }
        Self { relay, from, lanes: Mutex::new(lanes) }
    }

    /// All lanes that are known to have had rows.
    pub(super) fn lanes(&self) -> BTreeSet<Part> {
        self.lanes.lock().iter().filter_map(|lane| Part::of_id(self.from.founded(), *lane)).collect()
    }

    /// The lanes that have got rows since the last call.
    pub(super) fn take_changed_lanes(&self) -> impl Iterator<Item = Part> {
        let (changed, founded) = (self.relay.shard.machine().agenda.take_sent_to(), self.from.founded());
        self.lanes.lock().extend(&changed);
        changed.into_iter().filter_map(move |lane| Part::of_id(founded, lane))
    }

    /// The first messages for the entities of `to` with numbers above `after`, up to `through`. It never returns if the shard has
    /// split, because the relay then starts anew.
    pub(super) async fn page(&self, to: Part, mut after: MessageNumber, through: MessageNumber) -> Page {
        loop {
            let (lanes, applied) = self.lanes_for(to);
            let (mut messages, mut through, mut has_rows) = (Vec::new(), through.min(applied), false);
            for lane in lanes {
                let rows = self.relay.shard.agenda_page(Rows::sent_to(lane.id(), after), MESSAGES_MAX).await;
                let read = |(key, row): (Bytes, Bytes)| Some(Message { number: read_sent(&key)?.1, key, row });
                let rows: Vec<Message> = rows.into_iter().filter_map(read).collect();
                // The lane may go on with lower numbers than those of the other lanes.
                through = rows.last().map_or(through, |last| through.min(last.number));
                has_rows |= rows.first().is_some_and(|first| first.number <= through);
                messages.extend(rows.into_iter().filter(|message| is_for(to, lane, &message.row)));
                messages.retain(|message| message.number <= through);
                if planted::is(Bug::DeliverLanesInTurn) && !messages.is_empty() {
                    break;
                }
            }
            // The messages of the other half would be missing among those that were read after a split.
            if self.has_split() {
                return std::future::pending().await;
            }
            if !messages.is_empty() || !has_rows {
                return Page { skipped: after, messages: first_of(messages) };
            }
            after = through;
        }
    }

    /// The lanes that can have messages for `to`, the newest first, and a number up to which all messages are in them. Later
    /// messages may be added to a lane after it has been read.
    fn lanes_for(&self, to: Part) -> (Vec<Part>, MessageNumber) {
        let (machine, mut lanes) = (self.relay.shard.machine(), self.lanes.lock());
        lanes.extend(machine.agenda.sent_to());
        let highest = lanes.last().copied().unwrap_or(PartId(0));
        let mut lanes: Vec<Part> = overlapping(to, highest).filter(|lane| lanes.contains(&lane.id())).collect();
        lanes.reverse();
        (lanes, MessageNumber::new(machine.head().incarnation, machine.head().shard_time_micros, u32::MAX))
    }

    /// The store is asked too, because a snapshot reaches it before the machine.
    fn has_split(&self) -> bool {
        let shard = &self.relay.shard;
        let stored = shard.store.shard_head(shard.id()).and_then(|head| head.part);
        shard.machine().part() != self.from || stored.is_some_and(|part| part != self.from)
    }
}

/// True if the receiver of a message in `lane` is in `to`. A row that cannot be decoded is for the lane's lowest part.
fn is_for(to: Part, lane: Part, row: &[u8]) -> bool {
    let receiver = || Envelope::read(row).and_then(|envelope| envelope.receiver());
    to.covers(lane) || to.contains(receiver().map_or(*lane.hashes().start(), |receiver| receiver.hash64()))
}

/// The earliest messages, as many as fit into a page. A single one may be larger.
fn first_of(mut messages: Vec<Message>) -> Vec<Message> {
    messages.sort_by_key(|message| message.number);
    let mut bytes = 0;
    let fitting = messages.iter().take(MESSAGES_MAX).take_while(|message| {
        bytes += message.row.len();
        bytes <= AGENDA_PAGE_BYTES_MAX
    });
    let fitting = fitting.count().max(1);
    messages.truncate(fitting);
    messages
}
