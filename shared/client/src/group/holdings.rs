//! A member's partitions, and the progress in each. Pure: the time is passed in, and the tasks do the requests.
//!
//! 1. A partition has one page at a time, and its cursor moves only when that page is committed or has no news.
//! 2. Pages are delivered only under a lease, and never from a partition that is lost or being released.
//! 3. A partition is released only while the user has no page of it.
//! 4. A commit that the group does not store is logged. It still counts if the partition comes back unmoved.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tokio::time::Instant;

use super::protocol::{Report, State, Synced};
use crate::error::Error;
use crate::feed::FeedPage;

/// One period in which the member holds a partition. Results of an earlier period find no slot, and are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Grant {
    pub(super) partition: u16,
    pub(super) epoch: u64,
}

#[derive(Debug, Default)]
pub(super) struct Holdings {
    group: String,
    slots: BTreeMap<Grant, Slot>,
    /// By partition, the last epoch and slot whose commits have come too late, or may still do so.
    lost: BTreeMap<u16, (u64, Slot)>,
    lease_end: Option<Instant>,
    /// The partition of the last delivery. Partitions take turns, so that a busy one cannot starve the others.
    last: Option<Grant>,
    pub(super) is_leaving: bool,
    /// Set once the membership is over: `Ok` after leaving, and otherwise the reason.
    pub(super) end: Option<Result<(), Error>>,
}

#[derive(Debug, Default)]
struct Slot {
    /// The position after the last committed page.
    cursor: Option<String>,
    /// The time of the newest committed event.
    up_to: Option<String>,
    /// While a long poll has found nothing to read.
    idle: Option<Range<Instant>>,
    stage: Stage,
    /// Never withdrawn, because a `sync` that seemed to fail may have released the partition.
    is_surplus: bool,
    /// The group's start and its number of partitions, which give cursors their meaning.
    layout: (Option<String>, usize),
    commits: u64,
    stored_commits: u64,
    /// The cursor and the number of commits in the last `sync`.
    reported: (Option<String>, u64),
    /// The cursors that the group may have stored last. None of them is after `cursor`.
    passed: BTreeSet<Option<String>>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Reading,
    Ready(Result<FeedPage, Error>),
    /// The user has the page.
    Delivered,
    /// The user was told that the history changed, and has not resumed yet.
    Stopped {
        resume: Option<String>,
    },
}

impl Holdings {
    pub(super) fn new(group: String) -> Self {
        Self { group, ..Self::default() }
    }

    /// Applies the response to a `sync`, and returns the partitions that are new.
    pub(super) fn assign(&mut self, synced: &Synced, lease_end: Instant) -> Vec<Grant> {
        self.lease_end = Some(lease_end);
        let state = synced.state.as_ref();

        for (grant, mut slot) in std::mem::take(&mut self.slots) {
            let is_held = synced.reply.held.iter().any(|it| (it.partition, it.epoch) == (grant.partition, grant.epoch));
            let stored = state.and_then(|state| state.partitions.get(usize::from(grant.partition)));
            let (cursor, commits) = slot.reported.clone();
            if is_held || stored.is_some_and(|stored| stored.cursor == cursor) {
                (slot.passed, slot.stored_commits) = ([cursor].into(), commits);
            }
            if is_held {
                self.slots.insert(grant, slot);
            } else {
                self.lose(grant, slot);
            }
        }

        let mut new = Vec::new();
        for held in &synced.reply.held {
            let grant = Grant { partition: held.partition, epoch: held.epoch };
            let known = self.slots.remove(&grant).or_else(|| self.new_slot(grant, state).inspect(|_| new.push(grant)));
            if let Some(mut slot) = known {
                slot.is_surplus |= held.surplus;
                self.slots.insert(grant, slot);
            }
        }
        new
    }

    /// Returns the reports for the next `sync`, and remembers them until its response.
    pub(super) fn reports(&mut self, now: Instant) -> Vec<Report> {
        for slot in self.slots.values_mut() {
            slot.reported = (slot.cursor.clone(), slot.commits);
            slot.passed.insert(slot.cursor.clone());
        }

        let report = |(grant, slot): (&Grant, &Slot)| Report {
            partition: grant.partition,
            epoch: grant.epoch,
            cursor: slot.cursor.clone(),
            up_to: slot.up_to.clone(),
            caught_up: slot.idle.as_ref().is_some_and(|idle| idle.contains(&now)),
            release: slot.can_release(),
        };
        self.slots.iter().map(report).collect()
    }

    /// True if the next `sync` should not wait for its usual time.
    pub(super) fn is_sync_urgent(&self) -> bool {
        self.is_leaving || self.slots.values().any(Slot::can_release)
    }

    /// Ends the membership, and drops the progress that was not reported.
    pub(super) fn finish(&mut self, result: Result<(), Error>) {
        for (grant, slot) in std::mem::take(&mut self.slots) {
            self.lose(grant, slot);
        }
        self.end.get_or_insert(result);
    }

    pub(super) fn grants(&self) -> impl Iterator<Item = Grant> {
        self.slots.keys().copied()
    }

    pub(super) fn has_lease(&self, now: Instant) -> bool {
        !self.is_leaving && self.lease_end.is_some_and(|end| now < end)
    }

    /// True if the partition needs its next page.
    pub(super) fn wants_page(&self, grant: Grant) -> bool {
        self.slots.get(&grant).is_some_and(|slot| matches!(slot.stage, Stage::Reading) && !slot.is_surplus)
    }

    /// Returns the cursor to read from, and notes when the request will count as idle.
    pub(super) fn begin_read(&mut self, grant: Grant, idle: Option<Range<Instant>>) -> Option<String> {
        let slot = self.slots.get_mut(&grant)?;
        slot.idle = idle;
        slot.cursor.clone()
    }

    /// Takes the result of a read. Outages are not passed on to the user, because the read is repeated anyway.
    pub(super) fn end_read(&mut self, grant: Grant, result: Result<FeedPage, Error>) {
        let Some(slot) = self.slots.get_mut(&grant) else { return };
        slot.idle = None;
        match result {
            Ok(page) if page.events.is_empty() && page.restored_to.is_none() => slot.cursor = Some(page.cursor),
            Err(error) if error.is_outage() => {}
            result => slot.stage = Stage::Ready(result),
        }
    }

    /// Takes the next page or error for the user, if there is one.
    pub(super) fn deliver(&mut self, now: Instant) -> Option<Result<(Grant, FeedPage), Error>> {
        if !self.has_lease(now) {
            return None;
        }
        let ready = self.slots.iter_mut().filter(|(_, slot)| matches!(slot.stage, Stage::Ready(_)) && !slot.is_surplus);
        let (grant, slot) = ready.min_by_key(|(grant, _)| Some(**grant) <= self.last)?;
        self.last = Some(*grant);
        let Stage::Ready(result) = std::mem::take(&mut slot.stage) else { return None };
        slot.stage = match result.as_ref().map_err(Error::history_changed) {
            Ok(_) => Stage::Delivered,
            Err(Some(changed)) => Stage::Stopped { resume: changed.resume.clone() },
            Err(None) => Stage::Reading,
        };
        Some(result.map(|page| (*grant, page)))
    }

    /// Takes back a delivered page. One that is not committed is delivered again.
    pub(super) fn give_back(&mut self, grant: Grant, page: FeedPage, is_committed: bool) {
        if is_committed && !self.slots.contains_key(&grant) {
            self.log_late_commit(grant);
        }

        let lost = self.lost.get_mut(&grant.partition).filter(|(epoch, _)| *epoch == grant.epoch);
        let Some(slot) = self.slots.get_mut(&grant).or(lost.map(|(_, slot)| slot)) else { return };
        if is_committed {
            slot.commits += 1;
            let times = page.events.into_iter().map(|event| event.time);
            slot.up_to = times.max_by(|one, other| crate::time::compare(one, other)).or(slot.up_to.take());
            (slot.cursor, slot.stage) = (Some(page.cursor), Stage::Reading);
        } else {
            slot.stage = Stage::Ready(Ok(page));
        }
    }

    /// Continues the stopped partitions that have a cursor to resume from.
    pub(super) fn resume(&mut self) {
        for slot in self.slots.values_mut() {
            if let Stage::Stopped { resume: Some(resume) } = &slot.stage {
                (slot.cursor, slot.stage) = (Some(resume.clone()), Stage::Reading);
            }
        }
    }

    /// Without its stored cursor, a new partition has to wait for the next sync.
    fn new_slot(&mut self, grant: Grant, state: Option<&State>) -> Option<Slot> {
        let State { from, partitions } = state?;
        let stored = partitions.get(usize::from(grant.partition)).filter(|stored| stored.epoch == grant.epoch)?;
        let (layout, passed) = ((from.clone(), partitions.len()), [stored.cursor.clone()].into());
        let mut slot = Slot { cursor: stored.cursor.clone(), layout, passed, ..Slot::default() };

        // Members whose handlers block the runtime would otherwise pass one page back and forth for ever.
        if let Some((_, late)) = self.lost.remove(&grant.partition)
            && late.has_unstored_commit()
            && late.layout == slot.layout
            && late.passed.contains(&slot.cursor)
        {
            (slot.cursor, slot.commits) = (late.cursor, 1);
        }
        Some(slot)
    }

    fn lose(&mut self, grant: Grant, slot: Slot) {
        if slot.has_unstored_commit() {
            self.log_late_commit(grant);
        }
        if slot.has_unstored_commit() || matches!(slot.stage, Stage::Delivered) {
            self.lost.insert(grant.partition, (grant.epoch, slot));
        }
    }

    fn log_late_commit(&self, Grant { partition, .. }: Grant) {
        tracing::warn!(
            group = self.group,
            partition,
            "a commit came too late: the member has given up or lost the partition, so the page may come again"
        );
    }
}

impl Slot {
    fn has_unstored_commit(&self) -> bool {
        self.commits > self.stored_commits
    }

    fn can_release(&self) -> bool {
        self.is_surplus && !matches!(self.stage, Stage::Delivered)
    }
}
