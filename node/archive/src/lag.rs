//! Bounds the age of the writes that the archive lacks. A shard's lag outlives its owner: owners store and gossip when it was
//! whole, and every node remembers what it has heard of that.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_shard::table::ShardTable;
use berth_shared::ids::ShardId;
use berth_shared::part::Part;
use berth_shared::seam::{BootInstant, Seams};

use super::{Cause, coverage};

/// How far the archive is behind the shards that this node owns.
#[derive(Debug)]
pub struct Lag {
    shard_table: Arc<ShardTable>,
    /// A time before the cluster's first write, if this process has seen the cluster begin.
    founded: Option<BootInstant>,
    /// `None` for a shard that the archive has lost.
    known: Mutex<BTreeMap<ShardId, Option<LagSample>>>,
    /// True if some shard had no base when this node last looked.
    is_incomplete: AtomicBool,
    /// True if the positions of another owner were missing or stale then.
    is_apart: AtomicBool,
    /// Uploads after this time are not known to be restorable, because no check has succeeded since. `u64::MAX` while they do.
    checked_micros: AtomicU64,
    obstacle: Mutex<Option<String>>,
    /// Set while the writer refuses to continue the archive.
    fork: Mutex<Option<String>>,
    /// Why the last round has failed, and why the last base has.
    round_failure: Mutex<Option<Cause>>,
    base_failure: Mutex<Option<Cause>>,
    /// Why the timelines cannot be read, or none can be opened.
    timeline_failure: Mutex<Option<Cause>>,
    check_failure: Mutex<Option<Cause>>,
    /// True if the last maintenance could not delete an object, and likewise for the last base that was replaced.
    keeps_old_objects: AtomicBool,
    keeps_replaced_base: AtomicBool,
    seams: Seams,
}

/// A shard's lag at one moment. It grows by the steady clock from there.
#[derive(Clone, Copy, Debug)]
struct LagSample {
    at: BootInstant,
    lag: Duration,
    /// The last time that was read from the archive. It counts once, or a clock that was ahead would hold the lag at 0.
    read_micros: u64,
}

impl Lag {
    pub fn new(shard_table: Arc<ShardTable>, founded: Option<BootInstant>, seams: Seams) -> Self {
        Self {
            shard_table,
            founded,
            known: Mutex::default(),
            is_incomplete: AtomicBool::new(false),
            is_apart: AtomicBool::new(false),
            checked_micros: AtomicU64::new(0),
            obstacle: Mutex::default(),
            fork: Mutex::default(),
            round_failure: Mutex::default(),
            base_failure: Mutex::default(),
            timeline_failure: Mutex::default(),
            check_failure: Mutex::default(),
            keeps_old_objects: AtomicBool::new(false),
            keeps_replaced_base: AtomicBool::new(false),
            seams,
        }
    }

    /// The lag of the owned shard that is furthest behind. `None` if one of them is not known to be archived at all.
    pub fn known(&self) -> Option<Duration> {
        self.greatest(self.founded)
    }

    /// The time up to which the owned shards can be restored, in microseconds since 1970; 0 if there is none.
    pub fn restorable_micros(&self) -> u64 {
        let Some(lag) = self.greatest(None).filter(|_| self.is_whole()) else { return 0 };
        let owns = self.shard_table.all().iter().any(|hosted| hosted.group.leading().borrow().is_some());
        let checked_micros = if owns { self.checked_micros.load(Ordering::Relaxed) } else { u64::MAX };
        self.seams.clock.wall_micros().saturating_sub(lag.as_micros() as u64).min(checked_micros)
    }

    /// A shard that is not known to be archived lacks everything since `founded`.
    fn greatest(&self, founded: Option<BootInstant>) -> Option<Duration> {
        let (now, hosted) = (self.seams.clock.now(), self.shard_table.all());
        let is_restorable = self.is_whole();
        let mut known = self.known.lock();
        let mut owned = hosted.iter().filter(|hosted| hosted.group.leading().borrow().is_some());
        owned.try_fold(Duration::ZERO, |most, hosted| {
            let known = own_or_inherited(&mut known, hosted.shard.part());
            let lag = known.filter(|_| is_restorable).map(|known| known.lag + now.since(known.at));
            Some(most.max(lag.or(founded.map(|founded| now.since(founded)))?))
        })
    }

    /// False if something besides the owned shards keeps `latest` from restoring the cluster.
    fn is_whole(&self) -> bool {
        let lacks_shards = self.lacks_bases() || self.is_apart.load(Ordering::Relaxed);
        !lacks_shards && self.obstacle().is_none()
    }

    /// True if some shard had no base when this node last looked.
    pub(super) fn lacks_bases(&self) -> bool {
        self.is_incomplete.load(Ordering::Relaxed)
    }

    /// For each shard, the last time up to which another owner has said that it is archived.
    pub(super) fn heard_micros(&self) -> BTreeMap<ShardId, u64> {
        self.known.lock().iter().filter_map(|(shard, known)| Some((*shard, known.as_ref()?.read_micros))).collect()
    }

    /// The lag for a metric: the time since 1970 if it is not known.
    pub fn at_most(&self) -> Duration {
        self.known().unwrap_or_else(|| Duration::from_micros(self.seams.clock.wall_micros()))
    }

    /// Says why `latest` would not restore this cluster, although the storage works.
    pub fn obstacle(&self) -> Option<String> {
        self.fork.lock().clone().or_else(|| self.obstacle.lock().clone())
    }

    /// True if the obstacle is that the archive has writes which the cluster lacks.
    pub fn is_forked(&self) -> bool {
        self.fork.lock().is_some()
    }

    /// Says why writing fails at present.
    pub fn failure(&self) -> Option<Cause> {
        let all = [&self.round_failure, &self.base_failure, &self.timeline_failure, &self.check_failure];
        all.into_iter().filter_map(|failure| *failure.lock()).min()
    }

    /// True if the storage does not delete what the archive no longer needs.
    pub fn refuses_deletions(&self) -> bool {
        self.keeps_old_objects.load(Ordering::Relaxed) || self.keeps_replaced_base.load(Ordering::Relaxed)
    }

    pub(super) fn set_keeps_old_objects(&self, keeps: bool) {
        self.keeps_old_objects.store(keeps, Ordering::Relaxed);
    }

    pub(super) fn set_keeps_replaced_base(&self, keeps: bool) {
        self.keeps_replaced_base.store(keeps, Ordering::Relaxed);
    }

    pub(super) fn set_check_failure(&self, cause: Option<Cause>) {
        *self.check_failure.lock() = cause;
    }

    /// Notes whether uploads from now on build on objects that a check has found.
    pub(super) fn set_checked(&self, is_checked: bool) {
        if is_checked {
            self.checked_micros.store(u64::MAX, Ordering::Relaxed);
        } else {
            self.checked_micros.fetch_min(self.restorable_micros(), Ordering::Relaxed);
        }
    }

    pub(super) fn set_round_failure(&self, cause: Option<Cause>) {
        *self.round_failure.lock() = cause;
    }

    pub(super) fn set_base_failure(&self, cause: Option<Cause>) {
        *self.base_failure.lock() = cause;
    }

    pub(super) fn set_timeline_failure(&self, cause: Option<Cause>) {
        *self.timeline_failure.lock() = cause;
    }

    /// Forgets the troubles of a writer that has ended.
    pub(super) fn end_writer(&self) {
        self.set_round_failure(None);
        self.set_base_failure(None);
        self.set_check_failure(None);
        self.set_checked(false);
        self.set_fork(None);
        self.set_obstacle(None);
    }

    pub(super) fn set_fork(&self, fork: Option<String>) {
        *self.fork.lock() = fork;
    }

    pub(super) fn set_obstacle(&self, obstacle: Option<String>) {
        *self.obstacle.lock() = obstacle;
    }

    /// Notes whether the archive has a base of every shard.
    pub(super) fn set_complete(&self, is_complete: bool) {
        self.is_incomplete.store(!is_complete, Ordering::Relaxed);
    }

    /// Notes whether another owner writes to another folder, or not at all.
    pub(super) fn set_apart(&self, is_apart: bool) {
        self.is_apart.store(is_apart, Ordering::Relaxed);
    }

    /// Notes that objects are missing, so that a shard can be restored only to this time, if at all.
    pub(super) fn fall_back(&self, shard: ShardId, whole_micros: Option<u64>) {
        let (at, read_micros) = (self.seams.clock.now(), self.seams.clock.wall_micros());
        let sample =
            |whole| LagSample { at, lag: Duration::from_micros(read_micros.saturating_sub(whole)), read_micros };
        self.known.lock().insert(shard, whole_micros.map(sample));
    }

    /// Notes that the archive has lost what it had of a shard.
    pub(super) fn forget(&self, shard: ShardId) {
        self.known.lock().insert(shard, None);
    }

    /// Notes that this node has archived everything applied by `at`.
    pub(super) fn archived(&self, shard: ShardId, at: BootInstant) {
        let mut known = self.known.lock();
        let read_micros = known.get(&shard).copied().flatten().map_or(0, |known| known.read_micros);
        known.insert(shard, Some(LagSample { at, lag: Duration::ZERO, read_micros }));
    }

    /// Notes that the archive has everything applied by this time, by the word of an owner.
    pub fn read(&self, shard: ShardId, read_micros: u64) {
        let at = self.seams.clock.now();
        let lag = Duration::from_micros(self.seams.clock.wall_micros().saturating_sub(read_micros));
        let mut known = self.known.lock();
        let known = known.entry(shard).or_default().get_or_insert(LagSample { at, lag, read_micros });
        if read_micros > known.read_micros {
            *known = LagSample { at, lag: lag.min(known.lag + at.since(known.at)), read_micros };
        }
    }
}

/// A new half begins with the lag of its parent, and from then on has its own.
fn own_or_inherited(known: &mut BTreeMap<ShardId, Option<LagSample>>, part: Part) -> Option<LagSample> {
    let nearest = coverage::shards_on_path(part).into_iter().find_map(|shard| known.get(&shard).copied())?;
    *known.entry(part.shard()).or_insert(nearest)
}
