//! Keeps the live totals of a shard between their runs, so that a run costs as much as the rows that have changed.
//!
//! The first run scans, and begins a [log of differences](crate::state::derived::differences). The second one scans too, and keeps
//! its tally. Each later run brings that tally to its own view, which in a frame may be older than that of the run before. Whenever
//! this is not possible, the run scans. So nothing here decides an answer, and nothing must survive a failover.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::{Mutex, MutexGuard};

use berth_shared::ids::LogIndex;
use berth_shared::protocol::query::{Aggregates, Definition, Operator, Value};
use berth_shared::seam::{BootInstant, Spawner};

use super::Error;
use super::scan::{Plan, Scan, Visited};
use super::tally::{Groups, ShardTally};
use crate::Shard;
use crate::reads::in_view::{Existing, States};
use crate::state::derived::View;
use crate::state::derived::differences::{Difference, Log, NODE_BYTES_MAX, Share};

/// The number of least or greatest values that a group keeps at first. Whenever removals exhaust them, it grows by the factor.
const DEPTH_FIRST: usize = 16;
const DEPTH_FACTOR: usize = 8;
/// Totals of fewer rows are cheap to scan, so they leave half of the node's memory for totals to the larger ones.
const LARGE_ROWS_MIN: u64 = 1000;
/// The memory of a total without its tally and its differences.
const TOTAL_BYTES: usize = 2048;
/// Limit on the rows below the ancestors that have appeared or vanished between two runs. With more, a scan is cheaper.
const REVISED_ROWS_MAX: usize = 65_536;
/// A total that has changed, and has not run for this long, has no clients any more. It is also the interval of the sweep.
const UNREAD_MAX: Duration = Duration::from_secs(30);
/// Any total is dropped after this long without a run.
const IDLE_MAX: Duration = Duration::from_mins(15);

/// The totals that one replica follows.
#[derive(Debug, Default)]
pub(crate) struct Followed {
    /// Its order affects nothing.
    totals: Mutex<HashMap<Name, Arc<Total>>>,
    is_swept: AtomicBool,
}

/// Everything that a total depends on, besides the entities. Rights are checked at each run, so all callers share it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Name {
    kind: String,
    index: Definition,
    prefix: String,
    conditions: Vec<(String, Operator, Value)>,
    aggregates: Aggregates,
}

#[derive(Debug)]
pub(super) struct Total {
    /// The stored index.
    hash: u64,
    /// The shard's generation and applied entry when the log began.
    generation: u32,
    began_at: LogIndex,
    log: Arc<Log>,
    kept: Mutex<Kept>,
}

#[derive(Debug)]
struct Kept {
    /// With the entry that it reflects.
    tally: Option<(LogIndex, ShardTally)>,
    depth: usize,
    /// The rows of the last scan.
    rows: u64,
    share: Share,
    read_at: BootInstant,
}

/// One run's exclusive use of a total. It must begin before the run takes its view, so that the views of runs do not go back.
pub(super) struct Turn<'a> {
    total: &'a Total,
    kept: MutexGuard<'a, Kept>,
}

/// The value of a row in a tally and in a view.
struct Revision {
    old: Option<Bytes>,
    new: Option<Bytes>,
}

impl Name {
    pub(super) fn new(plan: &Plan, aggregates: &Aggregates) -> Self {
        Self {
            kind: plan.kind.clone(),
            index: plan.index.clone(),
            prefix: plan.prefix.clone(),
            conditions: plan.conditions.iter().map(|it| (it.field.clone(), it.operator, it.value.clone())).collect(),
            aggregates: aggregates.clone(),
        }
    }
}

impl Followed {
    /// Has the shard's unused totals dropped from now on.
    pub(super) fn keep_swept(shard: &Arc<Shard>) {
        if !shard.reads.followed.is_swept.swap(true, Ordering::Relaxed) {
            shard.seams.spawner.spawn(sweep(Arc::downgrade(shard), shard.seams.spawner));
        }
    }

    /// `None` also if the total's log has ended.
    pub(super) fn get(&self, name: &Name) -> Option<Arc<Total>> {
        self.totals.lock().get(name).filter(|total| total.log.complete_after().is_some()).cloned()
    }

    /// Begins to follow a total whose scan has read so many rows, if the node has room for it.
    pub(super) fn begin(&self, shard: &Shard, name: &Name, scan: &Scan, rows: u64) {
        let activity = shard.definitions().activity.clone();
        let read_at = shard.seams.clock.now();
        let mut kept = Kept { tally: None, depth: DEPTH_FIRST, rows, share: Share::new(&activity), read_at };
        if rows == 0 || !kept.takes_room() {
            return;
        }

        let subject = scan.subject();
        let mut machine = shard.machine();
        let generation = machine.head().generation;
        let began_at = machine.head().applied.map_or(0, |applied| applied.index);
        // After a deployment, the rows of the query's index may be swept without a trace.
        if machine.derived.index_status(&name.kind, scan.hash).is_none() {
            return;
        }
        let log = machine.derived.differences.open(subject, began_at, Share::new(&activity));
        drop(machine);

        let total = Total { hash: scan.hash, generation, began_at, log, kept: Mutex::new(kept) };
        let _earlier = self.totals.lock().insert(name.clone(), Arc::new(total));
    }

    pub(super) fn end(&self, name: &Name) {
        let _ended = self.totals.lock().remove(name);
    }
}

impl Total {
    /// Blocks.
    pub(super) fn turn(&self) -> Turn<'_> {
        Turn { total: self, kept: self.kept.lock() }
    }

    fn is_unused(&self, now: BootInstant) -> bool {
        let idle_max = if self.log.has_news() { UNREAD_MAX } else { IDLE_MAX };
        self.log.complete_after().is_none()
            || self.kept.try_lock().is_some_and(|kept| now.since(kept.read_at) >= idle_max)
    }
}

impl Kept {
    /// Returns false if the node has no room.
    fn takes_room(&mut self) -> bool {
        let bytes_max = if self.rows < LARGE_ROWS_MIN { NODE_BYTES_MAX / 2 } else { NODE_BYTES_MAX };
        self.share.resize(TOTAL_BYTES + self.tally.as_ref().map_or(0, |(_, tally)| tally.bytes())) <= bytes_max
    }
}

impl Turn<'_> {
    /// False if the total is of another index, which covers the same fields.
    pub(super) fn is_of(&self, scan: &Scan) -> bool {
        self.total.hash == scan.hash
    }

    /// True if the log has all differences between this view and later ones.
    pub(super) fn reaches(&self, view: &View, is_held: bool) -> bool {
        let Total { generation, began_at, log, .. } = self.total;
        // Background work changes rows without an entry, so a view from before the log may lack changes that are not in it.
        let may_be_earlier = is_held && view.applied() <= *began_at;
        view.head().generation == *generation
            && log.complete_after().is_some_and(|first| first <= view.applied())
            && !may_be_earlier
    }

    /// The depth with which to scan.
    pub(super) fn depth(&self) -> usize {
        self.kept.depth
    }

    /// Takes the kept tally, and brings it to a view that the log [reaches](Self::reaches). `None` if only a scan can tell the
    /// totals. Blocks.
    pub(super) fn catch_up(
        &mut self,
        (view, states): (&View, &mut States<'_>),
        scan: &Scan,
    ) -> Result<Option<ShardTally>, Error> {
        let Some((at, mut tally)) = self.kept.tally.take() else { return Ok(None) };
        let Some(revisions) = revisions(&self.total.log, at, view, scan)? else { return Ok(None) };

        // Additions come first, so that a value which merely changes exhausts no extreme.
        let mut existing = Existing::new(view);
        let mut removed = Vec::new();
        for (key, Revision { old, new }) in &revisions {
            let was_excluded = tally.end_exclusion(key);
            removed.extend(old.as_ref().filter(|_| !was_excluded).map(|old| (key, old)));
            let Some(new) = new else { continue };
            let row = scan.parts(key, new)?;
            match scan.judge(&row, &mut existing, states)?.0 {
                Visited::Match(row) => {
                    // The removals may bring the groups below their limit again.
                    if tally.add(row).is_err() {
                        return Ok(None);
                    }
                }
                Visited::Excluded => tally.exclude(key),
                Visited::Mismatch | Visited::Foreign => {}
            }
        }
        for (key, old) in removed {
            let row = scan.parts(key, old)?;
            if scan.selects(&row) {
                tally.remove(&row);
            }
        }

        if tally.is_exhausted() {
            self.kept.depth = self.kept.depth.saturating_mul(DEPTH_FACTOR);
            return Ok(None);
        }
        Ok(Some(tally).filter(ShardTally::can_remove))
    }

    /// Keeps the tally of a view, which has taken a scan of `scanned` rows if that is set. Returns its groups, and whether the total
    /// can still be followed.
    pub(super) fn keep(
        &mut self,
        shard: &Shard,
        view: &View,
        tally: ShardTally,
        scanned: Option<u64>,
    ) -> Result<(Groups, bool), Error> {
        let groups = tally.groups()?;
        let can_remove = tally.can_remove();
        self.kept.tally = Some((view.applied(), tally)).filter(|_| can_remove);
        self.kept.rows = scanned.unwrap_or(self.kept.rows);
        self.kept.read_at = shard.seams.clock.now();

        // Frames may still ask for the views that the shard holds.
        let oldest = shard.reads.views.oldest().map_or(view.applied(), |oldest| oldest.min(view.applied()));
        self.total.log.trim(oldest);
        Ok((groups, can_remove && self.kept.takes_room()))
    }
}

/// The rows that may count differently in `view` than at the entry `at`, by their keys. `None` if they are not known, or too many.
fn revisions(log: &Log, at: LogIndex, view: &View, scan: &Scan) -> Result<Option<BTreeMap<Bytes, Revision>>, Error> {
    let is_backwards = view.applied() < at;
    let Some(mut differences) = log.between(at.min(view.applied()), at.max(view.applied())) else { return Ok(None) };
    if is_backwards {
        differences.reverse();
    }

    let mut revisions = BTreeMap::new();
    let mut ancestors = Vec::new();
    for difference in differences {
        match difference {
            Difference::Row { key, old, new } => {
                let (old, new) = if is_backwards { (new, old) } else { (old, new) };
                revisions.entry(key).or_insert(Revision { old, new: None }).new = new;
            }
            Difference::Ancestor(key) => ancestors.push(key),
        }
    }

    let mut rows_left = REVISED_ROWS_MAX;
    ancestors.sort_unstable();
    ancestors.dedup();
    for ancestor in ancestors {
        let Some(rows) = view.index_rows_below(&ancestor, scan.kind(), scan.hash, rows_left)? else { return Ok(None) };
        rows_left -= rows.len();
        for (key, value) in rows {
            revisions.entry(key).or_insert_with(|| Revision { old: Some(value.clone()), new: Some(value) });
        }
    }
    Ok(Some(revisions))
}

/// Drops unused totals for as long as the shard is open.
async fn sweep(shard: Weak<Shard>, spawner: Spawner) {
    loop {
        spawner.sleep(UNREAD_MAX).await;
        let Some(shard) = shard.upgrade() else { return };

        let now = shard.seams.clock.now();
        let unused: Vec<_> = shard.reads.followed.totals.lock().extract_if(|_, total| total.is_unused(now)).collect();
        drop(unused);
        shard.machine().derived.differences.tidy();
    }
}
