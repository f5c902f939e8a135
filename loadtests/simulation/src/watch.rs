//! Watches every operation of one node's disk: has it audited, and ends the process at the operation that a [`Strike`] names.

use std::collections::VecDeque;
use std::sync::Arc;

use berth_node::disk::{Disk, Operation, SimulatedDisk, Watcher};
use berth_shared::ids::{LogIndex, ShardId};
use berth_shared::part::Part;
use berth_shared::seam::simulation::Phase;
use parking_lot::Mutex;

use crate::audit::Audit;
use crate::history::Violation;
use crate::majority::Births;
use crate::plan::{Plan, Stop, Strike};
use crate::world::Host;

pub const DURABLE: &str = "durable at every write";
pub const NO_NEEDLESS_COPY: &str = "no needless copy";
pub const LOGS_ARE_PURGED: &str = "logs are purged";
const LIMIT: &str = "within the disk's limit";
const RESERVE: &str = "a vacuum leaves the reserve";
/// Prefix of the files that a vacuum writes.
const VACUUM_PREFIX: &str = "next.";
const PHASES: [(Phase, &str); 7] = [
    (Phase::Start, "a start"),
    (Phase::Compaction, "a compaction"),
    (Phase::Vacuum, "a vacuum"),
    (Phase::Installation, "the installation of a snapshot"),
    (Phase::Recovery, "a recovery"),
    (Phase::Split, "a split"),
    (Phase::Repair, "a repair"),
];

/// The watcher of a node's disks, over all of its processes.
#[derive(Debug)]
pub struct Watch {
    host: Arc<Host>,
    /// The node's setting `store.reserve`.
    reserve_bytes: u64,
    /// Its setting `store.disk_limit`.
    limit_bytes: Option<u64>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    audit: Audit,
    /// Set while the disk has damage, which the audit would report.
    is_rotten: bool,
    /// Stays set when such a disk is repaired or replaced, because the audit does not know what it held.
    was_rotten: bool,
    /// True until the current process has been ready.
    is_starting: bool,
    /// Series of strikes. The first strike of each counts operations.
    armed: Vec<VecDeque<Strike>>,
    /// The strike that has ended the current process.
    struck: Option<Strike>,
    /// True if a strike has ended the process before the current one.
    follows_strike: bool,
    /// Names of the faults that have struck, for the report.
    faults: Vec<String>,
    /// The first one only, because it is found again at every later write.
    violation: Option<Violation>,
}

impl Watch {
    pub fn new(host: Arc<Host>, plan: &Plan) -> Arc<Self> {
        Arc::new(Self {
            host,
            reserve_bytes: plan.reserve_bytes,
            limit_bytes: plan.disk_limit,
            state: Mutex::default(),
        })
    }

    /// Watches the disk of the node's next process. `how` is the way in which the last one ended.
    pub fn attach(self: &Arc<Self>, disk: &SimulatedDisk, how: Stop) {
        let mut state = self.state.lock();
        (state.is_starting, state.follows_strike) = (true, state.struck.take().is_some());
        match how {
            Stop::Kill | Stop::PowerCut => {}
            Stop::Rot => (state.is_rotten, state.was_rotten) = (true, true),
            Stop::Wipe => {
                state.is_rotten = false;
                state.audit.lose_disk();
            }
        }
        self.audit(&mut state, "after the process has ended", |audit| audit.open(disk));
        disk.set_watcher(Some(self.clone()));
    }

    /// Suspends the audit.
    pub fn note_damage(&self) {
        let mut state = self.state.lock();
        (state.is_rotten, state.was_rotten) = (true, true);
    }

    /// Resumes the audit of a disk that has been repaired.
    pub fn note_sound(&self, disk: &SimulatedDisk) {
        let mut state = self.state.lock();
        state.is_rotten = false;
        state.audit.lose_disk();
        self.audit(&mut state, "after a repair", |audit| audit.open(disk));
    }

    /// The number of the journal's last synced batch, if the node has been ready and its disk is audited.
    pub fn last_batch(&self) -> Option<u64> {
        let state = self.state.lock();
        state.audit.last_batch().filter(|_| !state.is_starting && !state.is_rotten)
    }

    /// Adds strikes, each of which waits for the one before.
    pub fn arm(&self, strikes: &[Strike]) {
        self.state.lock().armed.push(strikes.iter().copied().collect());
    }

    pub fn disarm(&self) {
        self.state.lock().armed.clear();
    }

    /// Ends the start of the current process.
    pub fn note_ready(&self) {
        self.state.lock().is_starting = false;
    }

    /// The strike that has ended the current process, if one has.
    pub fn struck(&self) -> Option<Strike> {
        self.state.lock().struck
    }

    /// True if the log of `shard` was ever durable here up to `index`, or if that cannot be told.
    pub fn may_have_held(&self, shard: ShardId, index: LogIndex) -> bool {
        let state = self.state.lock();
        state.was_rotten || state.violation.is_some() || state.audit.has_held(shard, index)
    }

    /// See [`Audit::reach`]. `None` if that cannot be told.
    pub fn reach(&self, part: Part, births: &Births) -> Option<LogIndex> {
        let state = self.state.lock();
        (!state.is_rotten && state.violation.is_none()).then(|| state.audit.reach(part, births))
    }

    /// True if the first violation on this disk is of `promise`.
    pub fn has_seen_broken(&self, promise: &str) -> bool {
        self.state.lock().violation.as_ref().is_some_and(|violation| violation.promise == promise)
    }

    /// Returns the faults that have struck, and the first violation.
    pub fn finish(&self) -> (Vec<String>, Option<Violation>) {
        let mut state = self.state.lock();
        (std::mem::take(&mut state.faults), state.violation.take())
    }

    fn audit(&self, state: &mut State, when: &str, check: impl FnOnce(&mut Audit) -> Result<(), String>) {
        if !state.is_rotten
            && state.violation.is_none()
            && let Err(what) = check(&mut state.audit)
        {
            state.violation = Some(self.violation(DURABLE, &format!("{when}: {what}")));
        }
    }

    fn violation(&self, promise: &'static str, what: &str) -> Violation {
        Violation::new(promise, format!("{} at {:.3?}, {what}", self.host.name, self.host.elapsed()))
    }

    /// Counts the operation for the armed strikes, and ends the process if one of them is due.
    fn strike(&self, state: &mut State, disk: &SimulatedDisk, file: &str, operation: Operation<'_>) {
        let is_starting = state.is_starting;
        let is_in = |phase: Phase| match phase {
            Phase::Start => is_starting,
            Phase::Vacuum => disk.file_names().iter().any(|name| name.starts_with(VACUUM_PREFIX)),
            _ => self.host.is_in(phase),
        };
        let is_barrier = matches!(operation, Operation::Sync | Operation::Replace);
        let is_due = |strike: &mut Strike| {
            let counts = (is_barrier || !strike.counts_barriers_only) && is_in(strike.phase);
            let is_due = counts && strike.spared == 0;
            strike.spared = strike.spared.saturating_sub(u64::from(counts));
            is_due
        };
        let Some(strike) = state.armed.iter_mut().find_map(|series| series.pop_front_if(is_due)) else { return };
        let how = if strike.how == Stop::Kill { "kills" } else { "power cuts" };
        let phases = PHASES.into_iter().filter(|(phase, _)| is_in(*phase));
        state.faults.extend(phases.map(|(_, name)| format!("{how} during {name}")));
        if is_starting && state.follows_strike {
            state.faults.push(format!("{how} during the start after such a fault"));
        }
        state.struck = Some(strike);
        disk.cut_power_after(0);
        self.host.abort(&format!("{strike:?} at an operation on {file}"));
    }
}

impl Watcher for Watch {
    fn before(&self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>) {
        let mut state = self.state.lock();
        self.audit(&mut state, "before a write", |audit| audit.before(disk, file, operation));
        let begins_vacuum = file.starts_with(VACUUM_PREFIX)
            && matches!(operation, Operation::Resize { .. })
            && disk.file_bytes(file) == 0;
        if begins_vacuum && let Some(space) = disk.space().ok().filter(|space| space.free < self.reserve_bytes) {
            let what = format!("a vacuum begins with {} bytes free", space.free);
            state.violation.get_or_insert_with(|| self.violation(RESERVE, &what));
        }
        if state.struck.is_none() {
            self.strike(&mut state, disk, file, operation);
        }
    }

    fn after(&self, disk: &SimulatedDisk, file: &str, operation: Operation<'_>) {
        let mut state = self.state.lock();
        self.audit(&mut state, file, |audit| audit.after(disk, file, operation));
        if self.limit_bytes.is_some_and(|limit| disk.used_bytes() > limit) {
            let what = format!("a write to {file} brings the files to {} bytes", disk.used_bytes());
            state.violation.get_or_insert_with(|| self.violation(LIMIT, &what));
        }
    }
}
