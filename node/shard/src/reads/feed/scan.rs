//! One bounded read of the feed in one range of hashes, from a consistent view of its shard. Blocks, and knows nothing of leases.
//!
//! After its kind's horizon, a feed row yields its events. Up to the horizon, a row yields nothing unless it is its entity's last
//! one there, and then it yields a summary or the tombstone. The view of states is the same with the horizon at the present.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use berth_node_storage::record::{EventBody, SUMMARY, is_tombstone};
use berth_node_storage::store::{self, StoredEvent};
use berth_shared::ids::Version;
use berth_shared::key::EntityKey;
use berth_shared::planted::{self, Bug};
use berth_shared::protocol::feed::{self, Hashes, Horizons, Origin, Position};
use berth_shared::seam::{BootInstant, Clock};
use bytes::Bytes;

use super::{Entry, FeedFilter, Status, exemptions};
use crate::Shard;
use crate::reads::breaks::{self, Continuity};
use crate::reads::histories::Histories;
use crate::reads::presence::Caller;
use crate::state::derived::{Progress, View};
use crate::state::history::{Past, state_in};

/// Rows of one kind that are collected at once, at least. Most may yield nothing.
const BATCH_ROWS_MIN: usize = 32;
/// The work of reading an entity's events and of computing its state, in rows.
const EVENTS_COST: usize = 4;
const STATE_COST: usize = 16;
/// Reading this many bytes of events counts as one more row.
const BYTES_PER_ROW: usize = 256;
/// The data of a summary without a state.
const NO_STATE: Bytes = Bytes::from_static(b"null");

/// Limits on a read, or what it has used of them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    pub(super) events: usize,
    pub(super) bytes: usize,
    /// Work, in feed rows. Rows that are not selected count too, as do those of the other half after a split, and the
    /// bytes of all events that are read.
    pub(super) rows: usize,
}

/// Ends a read when its time is over, or its request is.
pub(super) struct Timer {
    pub(super) until: BootInstant,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) caller: Caller,
}

/// A read, and afterwards its result.
#[derive(Debug)]
pub(super) struct Scan {
    shard: Arc<Shard>,
    wanted: Arc<FeedFilter>,
    hashes: Hashes,
    budget: Budget,
    /// Whether the reader's exemption covers an entity. Bounded by the rows of the budget.
    covered: BTreeMap<EntityKey, bool>,
    pub(super) spent: Budget,
    pub(super) position: Position,
    pub(super) horizons: Horizons,
    pub(super) entries: Vec<Entry>,
    pub(super) status: Status,
    pub(super) restored_micros: Option<u64>,
}

/// A selected feed row.
#[derive(Debug)]
struct Row {
    key: EntityKey,
    time_micros: u64,
    first: Version,
    last: Version,
    is_erasure: bool,
}

/// What a row yields.
enum Yield {
    Events(Vec<StoredEvent>),
    /// Nothing, because the entity has a later event up to the horizon, at this time.
    Superseded(u64),
    Unreadable,
}

impl Budget {
    pub(super) fn spend(&mut self, spent: Self) {
        self.events = self.events.saturating_sub(spent.events);
        self.bytes = self.bytes.saturating_sub(spent.bytes);
        self.rows = self.rows.saturating_sub(spent.rows);
    }

    pub(super) fn is_spent(self) -> bool {
        self.events == 0 || self.bytes == 0 || self.rows == 0
    }
}

impl Timer {
    fn is_over(&self) -> bool {
        self.caller.has_left() || self.clock.now() >= self.until
    }
}

impl Scan {
    pub(super) fn new(
        shard: Arc<Shard>,
        wanted: Arc<FeedFilter>,
        hashes: Hashes,
        position: Position,
        horizons: Horizons,
        budget: Budget,
    ) -> Self {
        let (spent, entries, status) = (Budget::default(), Vec::new(), Status::Behind);
        let (covered, restored_micros) = (BTreeMap::new(), None);
        Self { shard, wanted, hashes, budget, covered, spent, position, horizons, entries, status, restored_micros }
    }

    pub(super) fn run(mut self, view: &View, timer: &Timer) -> Result<Self, store::Error> {
        let mut kinds = Vec::from_iter(view.feed_kinds(&self.shard.definitions())?);
        kinds.retain(|kind| !self.wanted.selection.prefixes(kind).is_empty());
        // After a split, the view also has the kinds that only the other half uses.
        kinds.retain(|kind| !self.shard.machine().derived.is_unused(kind));
        self.spent.rows = kinds.len() + 1;
        let (earlier, current) =
            (self.position.origin, Origin { cluster: self.wanted.cluster, incarnation: view.head().incarnation });
        self.status = match self.check_position(view, current)? {
            Some(obstacle) => obstacle,
            None => match self.apply_horizons(view, &kinds)? {
                Some(obstacle) => obstacle,
                None => self.read(view, &kinds, timer)?,
            },
        };
        self.name_histories(earlier.filter(|earlier| *earlier != current), current)?;
        Ok(self)
    }

    /// Notes where each entry was written, and how much has survived of the history that the reader has `left`.
    fn name_histories(&mut self, left: Option<Origin>, current: Origin) -> Result<(), store::Error> {
        if left.is_none() && (current.incarnation == 0 || self.entries.is_empty()) {
            return Ok(());
        }
        let histories = Histories::read(&self.shard.store, self.shard.id, current)?;
        self.restored_micros = left.and_then(|origin| histories.survived_micros(origin, self.hashes));
        for Entry { key, events, history } in &mut self.entries {
            *history = histories.of_event(key.hash64(), events[0].time_micros, events[0].is_erasure());
        }
        Ok(())
    }

    /// Checks that everything on which the position rests is a part of this history, and makes it a position of this history.
    fn check_position(&mut self, view: &View, current: Origin) -> Result<Option<Status>, store::Error> {
        let (present_micros, needed_micros) = (view.head().shard_time_micros, self.position.rests_on_micros());
        let continuity = match self.position.origin {
            Some(origin) if origin != current => self.cross_break(origin, current)?,
            // Only if all replicas were started from older copies of their disks, which leaves no break.
            Some(_) if needed_micros > present_micros => Continuity::ChangedAfter(present_micros),
            _ => Continuity::Unbroken,
        };
        match continuity {
            Continuity::Unknown => return Ok(Some(Status::UnknownOrigin)),
            Continuity::ChangedAfter(time_micros) if !planted::is(Bug::CursorBeyondBreakAccepted) => {
                return Ok(Some(Status::ChangedAfter(time_micros)));
            }
            _ => {}
        }
        // A reader may begin at a time that an idle shard has not reached. No event lies in between.
        self.position.time_micros = self.position.time_micros.min(present_micros);
        self.position.origin = Some(current);
        Ok(None)
    }

    /// Judges a position in the earlier history `origin`.
    ///
    /// A reader that has lost events goes back in all shards to the time that it is told. The break of an idle shard
    /// may be months before the restored time, so the reader is told the restored time instead. When it returns with
    /// that time, it continues at the break, because the restore has put its own tombstones just after that.
    fn cross_break(&mut self, origin: Origin, current: Origin) -> Result<Continuity, store::Error> {
        let (store, shard, needed_micros) = (&self.shard.store, self.shard.id, self.position.rests_on_micros());
        let continuity = breaks::check(store, shard, origin, self.hashes.first..=self.hashes.last, needed_micros)?;
        let Continuity::ChangedAfter(break_micros) = continuity else { return Ok(continuity) };

        Ok(match Histories::read(store, shard, current)?.idle_until(origin, self.hashes) {
            Some(restored_micros) if needed_micros > restored_micros => Continuity::ChangedAfter(restored_micros),
            Some(restored_micros) if needed_micros == restored_micros => {
                self.position.promised_micros = self.position.promised_micros.min(break_micros);
                self.position = self.position.at(self.position.time_micros.min(break_micros));
                Continuity::Unbroken
            }
            _ => continuity,
        })
    }

    /// Checks that the rows of `kinds` are complete, and raises the reader's horizons to those of this replica that lie ahead.
    fn apply_horizons(&mut self, view: &View, kinds: &[String]) -> Result<Option<Status>, store::Error> {
        // A kind whose last entity is forgotten is not among the stored ones.
        let mut with_floors: Vec<String> = self.shard.machine().agenda.floors.keys().cloned().collect();
        with_floors.retain(|kind| {
            self.shard.definitions().is_in_feed(kind) && !self.wanted.selection.prefixes(kind).is_empty()
        });
        let missed: Vec<_> = with_floors.iter().filter(|kind| self.misses_tombstones(kind)).collect();
        if !missed.is_empty() {
            return Ok(Some(Status::Forgotten(exemptions::renew(&self.shard, &missed, self.wanted.view))));
        }

        for kind in kinds {
            match view.feed_progress(kind)? {
                Progress::Building { entities_done } => {
                    let entities_done = self.wanted.selection.contains(kind, "").then_some(entities_done);
                    return Ok(Some(Status::Building { kind: kind.clone(), entities_done }));
                }
                Progress::Complete { horizon_micros } => {
                    if self.wanted.view == feed::View::Events && horizon_micros > self.position.time_micros {
                        feed::raise_horizon(&mut self.horizons, kind, horizon_micros);
                        // The rows that trimming has removed are skipped too.
                        self.position.promised_micros = self.position.promised_micros.max(horizon_micros);
                    }
                }
            }
        }
        Ok(None)
    }

    /// True if a tombstone that the reader may need is forgotten.
    fn misses_tombstones(&self, kind: &str) -> bool {
        let exempt_micros = exemptions::of(&self.horizons, kind);
        // The floor is read after the view was taken, so it covers all that the view lacks.
        self.shard.floor(kind).is_some_and(|floor| floor.time_micros > self.position.time_micros.max(exempt_micros))
    }

    /// Advances until the view's time or the end of the budget or the time. It stops only between rows of different times.
    fn read(&mut self, view: &View, kinds: &[String], timer: &Timer) -> Result<Status, store::Error> {
        let (began_micros, present_micros) = (self.position.time_micros, view.head().shard_time_micros);
        while self.position.time_micros < present_micros {
            // Every read advances, however small its budget is.
            let is_over =
                |scan: &Self| scan.position.time_micros > began_micros && (scan.left().is_spent() || timer.is_over());
            if is_over(self) {
                return Ok(Status::Behind);
            }
            let (rows, end_micros) = self.collect(view, kinds, present_micros)?;
            for rows in rows.chunk_by(|one, other| one.time_micros == other.time_micros) {
                if is_over(self) {
                    return Ok(Status::Behind);
                }
                if let Some(key) = self.take(view, rows, &timer.caller)? {
                    let has_advanced = self.position.time_micros > began_micros;
                    return Ok(if has_advanced { Status::Behind } else { Status::Unreadable(key) });
                }
                self.position.time_micros = rows[0].time_micros;
            }
            self.position.time_micros = end_micros;
        }
        Ok(Status::CaughtUp)
    }

    /// Returns the next selected rows of all kinds, ascending by time, and the time up to which none is missing. That time is
    /// later than the position.
    fn collect(&mut self, view: &View, kinds: &[String], mut end_micros: u64) -> Result<(Vec<Row>, u64), store::Error> {
        let left = self.left();
        // One more row than there is room for shows whether the reader has caught up.
        let wanted_max = (left.events + 1).max(BATCH_ROWS_MIN);
        let scanned_max = (left.rows / kinds.len().max(1)).max(BATCH_ROWS_MIN);
        let mut rows = Vec::new();
        for kind in kinds {
            let prefixes = self.wanted.selection.prefixes(kind);
            let (before, mut scanned, mut previous_micros) = (rows.len(), 0, 0);
            view.scan_feed(kind, self.position.time_micros, end_micros, &mut |row| {
                if (rows.len() - before >= wanted_max || scanned >= scanned_max) && row.time_micros > previous_micros {
                    end_micros = row.time_micros - 1;
                    return ControlFlow::Break(());
                }
                (scanned, previous_micros) = (scanned + 1, row.time_micros);
                if prefixes.iter().any(|prefix| row.id.starts_with(prefix))
                    && let Ok(key) = EntityKey::new(kind, row.id)
                    && self.hashes.contains(key.hash64())
                {
                    let last = (row.first + Version::from(row.count)).saturating_sub(1);
                    rows.push(Row {
                        key,
                        time_micros: row.time_micros,
                        first: row.first,
                        last,
                        is_erasure: row.is_erasure,
                    });
                }
                ControlFlow::Continue(())
            })?;
            self.spent.rows += scanned;
        }
        rows.retain(|row| row.time_micros <= end_micros);
        rows.sort_by_key(|row| row.time_micros);
        Ok((rows, end_micros))
    }

    /// Adds what rows of one time yield. If an entity is unreadable, adds nothing and returns its key.
    fn take(&mut self, view: &View, rows: &[Row], caller: &Caller) -> Result<Option<EntityKey>, store::Error> {
        let before = self.entries.len();
        for row in rows {
            match self.yield_of(view, row, caller)? {
                Yield::Events(events) if events.is_empty() => {}
                Yield::Events(mut events) => {
                    // It has other metadata than the events of its command.
                    if events.len() > 1 && events[0].is_creation() {
                        self.add(&row.key, vec![events.remove(0)]);
                    }
                    self.add(&row.key, events);
                }
                Yield::Superseded(time_micros) => {
                    self.position.promised_micros = self.position.promised_micros.max(time_micros);
                }
                Yield::Unreadable => {
                    self.entries.truncate(before);
                    return Ok(Some(row.key.clone()));
                }
            }
        }
        Ok(None)
    }

    fn add(&mut self, key: &EntityKey, events: Vec<StoredEvent>) {
        let entry = Entry { key: key.clone(), events, history: None };
        self.spent.events += entry.events.len();
        self.spent.bytes += entry.bytes();
        self.entries.push(entry);
    }

    fn yield_of(&mut self, view: &View, row: &Row, caller: &Caller) -> Result<Yield, store::Error> {
        self.spent.rows += EVENTS_COST;
        let horizon_micros = match self.wanted.view {
            feed::View::Events => self.horizon_of(view, row)?,
            feed::View::States | feed::View::Keys => u64::MAX,
        };
        if row.is_erasure {
            return erasure(view, row).map(|tombstone| Yield::Events(vec![tombstone]));
        }
        if is_below_erasure(view, &row.key)? {
            return Ok(Yield::Events(Vec::new()));
        }
        if row.time_micros > horizon_micros {
            return self.events(view, &row.key, row.first, row.last).map(Yield::Events);
        }
        let Some((version, is_deleted)) = view.store().version(&row.key)? else { return Ok(Yield::Events(Vec::new())) };
        if version == row.last && !is_deleted {
            return self.summary(view, row, caller);
        }
        // Events may be large, so they are read only if the entity's head does not settle the row.
        if version > row.last
            && let Some(time_micros) = view.store().last_event_micros(&row.key)?.filter(|time| *time <= horizon_micros)
        {
            return Ok(Yield::Superseded(time_micros));
        }
        let mut found = self.events(view, &row.key, row.last, row.last + 1)?.into_iter().peekable();
        let last = found.next_if(|event| event.version == row.last);
        if let Some(next) = found.next().filter(|next| next.time_micros <= horizon_micros) {
            return Ok(Yield::Superseded(next.time_micros));
        }
        let Some(last) = last else { return Ok(Yield::Events(Vec::new())) };
        if !is_tombstone(&last.event_type) {
            return self.summary(view, row, caller);
        }
        // Readers of events are told that versions may be missing.
        let is_as_stored = self.wanted.view != feed::View::Events || last.is_beginning();
        let data = if is_as_stored { last.data.clone() } else { EventBody::trimmed_tombstone().data };
        Ok(Yield::Events(vec![StoredEvent { data, ..last }]))
    }

    /// The horizon of the row's entity in the view of events: that of its kind, or the exemption that covers it.
    fn horizon_of(&mut self, view: &View, row: &Row) -> Result<u64, store::Error> {
        let horizon_micros = self.horizons.get(row.key.kind()).copied().unwrap_or(0);
        let exempt_micros = exemptions::of(&self.horizons, row.key.kind());
        if row.time_micros > exempt_micros || horizon_micros >= exempt_micros {
            return Ok(horizon_micros);
        }

        let is_covered = if let Some(known) = self.covered.get(&row.key) {
            *known
        } else {
            self.spent.rows += EVENTS_COST;
            let found = exemptions::covers(view, &row.key, &self.horizons)?;
            self.covered.insert(row.key.clone(), found);
            found
        };
        Ok(if is_covered { exempt_micros } else { horizon_micros })
    }

    /// The summary at the row's last event. A state cannot be divided among reads, so only the end of the request interrupts it.
    fn summary(&mut self, view: &View, row: &Row, caller: &Caller) -> Result<Yield, store::Error> {
        let data = if self.wanted.view == feed::View::Keys {
            NO_STATE
        } else {
            self.spent.rows += STATE_COST;
            // A merge is never refused because the kind's view fails on the result, so that must not stop the feed.
            let is_replicated = || self.shard.registry().get(row.key.kind()).is_some_and(|kind| kind.is_replicated());
            match state_in(view.store(), &self.shard, &row.key, row.last, || caller.has_left())? {
                Past::State { json, .. } => json,
                Past::Unreadable if is_replicated() => NO_STATE,
                _ => return Ok(Yield::Unreadable),
            }
        };
        let (version, time_micros, event_type) = (row.last, row.time_micros, SUMMARY.into());
        Ok(Yield::Events(vec![StoredEvent { version, time_micros, event_type, data, metadata: Bytes::new() }]))
    }

    /// Like [`events`], and counts their bytes as work.
    fn events(
        &mut self,
        view: &View,
        key: &EntityKey,
        first: Version,
        last: Version,
    ) -> Result<Vec<StoredEvent>, store::Error> {
        let found = events(view, key, first, last)?;
        self.spent.rows += found.iter().map(|event| event.data.len()).sum::<usize>() / BYTES_PER_ROW;
        Ok(found)
    }

    fn left(&self) -> Budget {
        let mut left = self.budget;
        left.spend(self.spent);
        left
    }
}

/// The stored events from version `first` to `last`.
fn events(view: &View, key: &EntityKey, first: Version, last: Version) -> Result<Vec<StoredEvent>, store::Error> {
    let count = (last + 1).saturating_sub(first) as usize;
    let page = view.store().events(key, first.saturating_sub(1), count, usize::MAX)?;
    let mut events = page.map_or_default(|page| page.events);
    events.retain(|event| event.version <= last);
    Ok(events)
}

/// True if an ancestor is erased. The sweep then gives the entity its own erasure, which is all that readers may still get of it.
fn is_below_erasure(view: &View, key: &EntityKey) -> Result<bool, store::Error> {
    if !key.has_parent() {
        return Ok(false);
    }
    for ancestor in key.ancestors() {
        if let Some((version, true)) = view.store().version(&ancestor)?
            && events(view, &ancestor, version, version)?.iter().any(StoredEvent::is_erasure)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The tombstone of an erasure. Its row remains after retention has removed the event, because readers must erase their copies.
fn erasure(view: &View, row: &Row) -> Result<StoredEvent, store::Error> {
    let stored = events(view, &row.key, row.last, row.last)?.pop().filter(StoredEvent::is_erasure);
    let EventBody { event_type, data } = EventBody::erasure();
    let (version, time_micros) = (row.last, row.time_micros);
    Ok(stored.unwrap_or(StoredEvent { version, time_micros, event_type, data, metadata: Bytes::new() }))
}
