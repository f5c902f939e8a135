//! Reads the change feed in the shards that this node owns, and waits for new events. This module shares a request's limits among
//! its ranges and checks the leases; `scan` reads one range.

mod exemptions;
mod scan;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::{ClusterId, Term};
use berth_shared::key::EntityKey;
use berth_shared::protocol::feed::{self, Hashes, Horizons, Origin, Position, Selection, View};
use berth_shared::protocol::tags::History;
use berth_shared::seam::{BootInstant, Seams};
use tokio::sync::Notify;

use crate::Shard;
use crate::reads::presence::Presence;
use crate::reads::reader::Reader;
use crate::state::waiting::Watcher;
use scan::{Budget, Scan, Timer};

/// Time after which a request begins no further read of the store. Gateways stop waiting for a slow node when others have events.
const READ_TIME: Duration = Duration::from_millis(100);
/// Time after which a read of the store begins no further row.
const SLICE_TIME: Duration = Duration::from_millis(50);
/// Limits on the work of a request and of each of its reads, in rows; see [`Budget::rows`].
const REQUEST_ROWS_MAX: usize = 64 * 1024;
const READ_ROWS_MAX: usize = 8 * 1024;
/// A read of the store is not worth starting for fewer events, if the request has room for them.
const READ_EVENTS_MIN: usize = 16;

/// What a reader asks for in all its ranges.
#[derive(Clone, Debug)]
pub struct FeedFilter {
    pub cluster: ClusterId,
    pub selection: Selection,
    pub view: View,
    pub limit: usize,
    pub bytes_max: usize,
}

/// A range of hashes within one shard, and what was read in it.
#[derive(Debug)]
pub struct RangeScan {
    /// `None` if this node has no replica of the shard.
    reader: Option<Reader>,
    hashes: Hashes,
    /// The position after `entries`. A request without one asks for the shard's present position.
    pub position: Option<Position>,
    /// Ascending by time.
    pub entries: Vec<Entry>,
    pub status: Status,
    /// Set if the first position was one of an earlier history, whose events after this time may be lost.
    pub restored_micros: Option<u64>,
}

/// The events of one command, or one summary or tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub key: EntityKey,
    /// Not empty. All have the same time and metadata.
    pub events: Vec<StoredEvent>,
    /// The history in which they were written, unless that is the shard's first.
    pub history: Option<History>,
}

/// How far a range was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    Unread,
    /// There may be more events.
    Behind,
    CaughtUp,
    NotOwner,
    /// The feed of a kind is not complete yet. Only a reader of all its entities learns their number.
    Building {
        kind: String,
        entities_done: Option<u64>,
    },
    /// The state of this entity comes next, and cannot be computed.
    Unreadable(EntityKey),
    /// The position rests on events after this time, which were lost.
    ChangedAfter(u64),
    UnknownOrigin,
    /// The reader may hold an entity whose tombstone is forgotten. It can go on with these exemptions.
    Forgotten(Horizons),
}

/// A request in progress.
#[derive(Debug)]
pub struct Request {
    wanted: Arc<FeedFilter>,
    seams: Seams,
    pub parts: Vec<RangeScan>,
    /// Those of the reader, raised to those that were applied here.
    pub horizons: Horizons,
}

impl RangeScan {
    pub fn new(reader: Option<Reader>, hashes: Hashes, position: Option<Position>) -> Self {
        Self { reader, hashes, position, entries: Vec::new(), status: Status::Unread, restored_micros: None }
    }

    pub fn shard(&self) -> Option<Arc<Shard>> {
        self.reader.as_ref().map(|reader| reader.shard.clone())
    }

    /// The term in which this node owns the shard, if it holds the lease and none of the hashes has left the shard.
    fn owned_in(&self) -> Option<Term> {
        let reader = self.reader.as_ref()?;
        reader.owned_in().filter(|_| Hashes::of(reader.shard.part()).covers(self.hashes))
    }

    /// Completes the part from memory if the shard has nothing after its position.
    fn settle(&mut self, reader: &Reader, cluster: ClusterId) {
        let machine = reader.shard.machine();
        let origin = Some(Origin { cluster, incarnation: machine.head().incarnation });
        let present = Position { origin, ..Position::default() }.at(machine.head().shard_time_micros);
        if *self.position.get_or_insert(present) == present {
            self.status = Status::CaughtUp;
        }
    }
}

impl Request {
    pub fn new(wanted: FeedFilter, parts: Vec<RangeScan>, horizons: Horizons, seams: Seams) -> Self {
        Self { wanted: Arc::new(wanted), seams, parts, horizons }
    }

    /// Reads the parts. While all are caught up without an event, waits for one, but no longer than `wait`.
    pub async fn read(&mut self, wait: Duration) -> Result<(), store::Error> {
        if self.horizons.remove(feed::EXEMPTION).is_some() {
            let shards: Vec<_> = self.parts.iter().filter_map(|part| Some(&*part.reader.as_ref()?.shard)).collect();
            // Nothing is read yet, because the proposal of another node may be the one that counts.
            if exemptions::propose(&shards, &self.wanted.selection, &mut self.horizons) {
                return Ok(());
            }
        }

        if wait.is_zero() {
            return self.pass().await;
        }
        let (until, changed) = (self.seams.clock.now() + wait, Arc::new(Notify::new()));
        // From here on no event is missed.
        let _watchers = self.watch(&changed);
        loop {
            self.pass().await?;
            let left = until.since(self.seams.clock.now());
            if left.is_zero()
                || self.parts.iter().any(|part| part.status != Status::CaughtUp || !part.entries.is_empty())
            {
                return Ok(());
            }
            self.seams.spawner.timeout(left, changed.notified()).await;
        }
    }

    /// Has `changed` notified of selected events. Watchers run while entries are applied, so each shard gets only one, however
    /// many parts the reader's cursor has in it.
    fn watch(&self, changed: &Arc<Notify>) -> Vec<Watcher> {
        let mut spans = BTreeMap::new();
        for part in &self.parts {
            let Some(Reader { shard, .. }) = &part.reader else { continue };
            let (_, span) = spans.entry(shard.id).or_insert((shard, part.hashes));
            *span = Hashes { first: span.first.min(part.hashes.first), last: span.last.max(part.hashes.last) };
        }
        let watchers = spans.into_values().map(|(shard, span)| {
            let wanted = self.wanted.clone();
            let concerns =
                move |key: &EntityKey| wanted.selection.contains(key.kind(), key.id()) && span.contains(key.hash64());
            shard.waiting().watch(Box::new(concerns), changed.clone())
        });
        watchers.collect()
    }

    /// Reads every part once, as far as the limits allow.
    async fn pass(&mut self) -> Result<(), store::Error> {
        let until = self.seams.clock.now() + READ_TIME;
        let terms: Vec<_> = self.parts.iter().map(RangeScan::owned_in).collect();
        for (part, term) in self.parts.iter_mut().zip(&terms) {
            part.status = Status::Unread;
            match part.reader.clone().filter(|_| term.is_some()) {
                Some(reader) => part.settle(&reader, self.wanted.cluster),
                None => part.status = Status::NotOwner,
            }
        }
        self.scan_parts(until).await?;
        // As with a read of one entity, the result counts only if no other node can have led meanwhile (rule R1). After a
        // split, the time of the lower half says nothing about the events of the upper half.
        for (part, term) in self.parts.iter_mut().zip(terms) {
            if part.owned_in() != term {
                part.status = Status::NotOwner;
            }
        }
        Ok(())
    }

    /// Lets the unread parts take turns, the oldest position first, so that none starves when the limits are small.
    async fn scan_parts(&mut self, until: BootInstant) -> Result<(), store::Error> {
        let mut open: Vec<&mut RangeScan> =
            self.parts.iter_mut().filter(|part| part.status == Status::Unread).collect();
        open.sort_by_key(|part| part.position.map(|position| position.time_micros));
        let mut open = VecDeque::from(open);
        let mut left = Budget { events: self.wanted.limit, bytes: self.wanted.bytes_max, rows: REQUEST_ROWS_MAX };
        let presence = Presence::default();
        while let Some(part) = open.pop_front() {
            let (Some(reader), Some(position)) = (&part.reader, part.position) else { continue };
            let events = left.events.div_ceil(open.len() + 1).max(READ_EVENTS_MIN).min(left.events);
            let budget = Budget { events, bytes: left.bytes, rows: left.rows.min(READ_ROWS_MAX) };
            let horizons = std::mem::take(&mut self.horizons);
            let scan = Scan::new(reader.shard.clone(), self.wanted.clone(), part.hashes, position, horizons, budget);
            let turn = reader.shard.state.residency.feeds.acquire().await;
            let (viewer, clock, caller) = (reader.shard.viewer(), self.seams.clock.clone(), presence.caller());
            let read = move || scan.run(&viewer.view()?, &Timer { until: clock.now() + SLICE_TIME, clock, caller });
            let mut scanned = reader.shard.scan(read).await?;
            drop(turn);
            self.horizons = scanned.horizons;
            left.spend(scanned.spent);
            if let Status::Building { kind, .. } = &scanned.status {
                // If only the other half of a split has entities of the kind, nothing else starts its feed here.
                reader.shard.note_kind(kind);
            }
            // Events that were read before an obstacle are delivered. The next request meets it again.
            let is_read = matches!(scanned.status, Status::Behind | Status::CaughtUp);
            if is_read || part.status == Status::Unread {
                (part.position, part.status) = (Some(scanned.position), scanned.status);
                part.entries.append(&mut scanned.entries);
                part.restored_micros = part.restored_micros.or(scanned.restored_micros);
            }
            if left.is_spent() || self.seams.clock.now() >= until {
                break;
            }
            if is_read && part.status == Status::Behind {
                open.push_back(part);
            }
        }
        Ok(())
    }
}

impl Entry {
    /// Approximate size in a page.
    fn bytes(&self) -> usize {
        let content = |event: &StoredEvent| event.event_type.len() + event.data.len() + event.metadata.len();
        self.events.iter().map(|event| feed::event_bytes(self.key.as_str().len() + content(event))).sum()
    }
}
