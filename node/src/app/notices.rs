//! Notices for operators about this node's disk, clock, keys, messages and archive, as `berth status` shows them.

use std::fmt;
use std::sync::{Arc, Weak};

use berth_shared::auth::Guard;
use berth_shared::seam::Seams;
use parking_lot::Mutex;

use super::context::NodeContext;
use super::disk_trend::Trend;
use super::{agendas, clocks, disk_space, drain};
use crate::archive::Lag;
use crate::cluster::clock::NodeClock;
use crate::cluster::incarnations::Incarnations;
use crate::cluster::reconcile::OlderCopies;
use crate::config::ShardConfig;
use crate::disk::Disk;
use crate::recovery::survey::Named;
use crate::shard::group::Status;
use crate::shard::table::ShardTable;

type Source = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// Sentences about this node. Each is made when it is asked for.
#[derive(Default)]
pub(crate) struct Notices(Mutex<Vec<Source>>);

impl Notices {
    pub(crate) fn all(&self) -> Vec<String> {
        self.0.lock().iter().filter_map(|source| source()).collect()
    }

    pub(super) fn of_disk(&self, disk: Weak<dyn Disk>, reserve: u64, trend: Arc<Mutex<Trend>>) {
        self.0.lock().push(Box::new(move || {
            let now = disk.upgrade()?.space().ok()?;
            if disk_space::is_low_on(now, reserve, false) {
                return Some(format!("its disk is nearly full: {} MB are free", now.free / 1_000_000));
            }
            let left = trend.lock().full_in()?;
            Some(format!("its disk will be full in about {} hours, if it goes on like this", left.as_secs() / 3600))
        }));
    }

    pub(super) fn of_keys(&self, guard: &Arc<Guard>) {
        let guard = guard.clone();
        self.0.lock().push(Box::new(move || guard.faults().first().map(ToString::to_string)));
    }

    pub(super) fn of_clock(&self, clock: &Arc<NodeClock>, shard_table: &Arc<ShardTable>) {
        let of = clock.clone();
        self.0.lock().push(Box::new(move || {
            let seconds = of.correction_micros() / 1_000_000;
            let way = if seconds > 0 { "behind" } else { "ahead" };
            (seconds != 0).then(|| format!("its clock is {} s {way}; it goes by those of the others", seconds.abs()))
        }));
        let (clock, table) = (clock.clone(), shard_table.clone());
        self.0.lock().push(Box::new(move || clocks::ahead_notice(&table, &clock)));
    }

    pub(super) fn of_stuck_replicas(&self, shard_table: &Arc<ShardTable>) {
        type IsStuck = fn(&Status) -> bool;
        let causes: [(IsStuck, &str); 2] = [
            (
                |status| status.is_contradicted,
                "has acknowledged writes that the owner lacks, because a node has started from an older copy of its disk. Copy \
                 this node's data directory, which may have the only copy of them, before you empty it",
            ),
            (
                |status| status.is_below_floor && status.leader.is_none() && !status.voters.is_empty(),
                "has lost entries, and waits for a node that has them. If there is none, run `berth recover`",
            ),
        ];
        for (is_stuck, consequence) in causes {
            let table = shard_table.clone();
            self.0.lock().push(Box::new(move || {
                let mut stuck =
                    table.all().into_iter().chain(table.system()).filter(|hosted| is_stuck(&hosted.group.status()));
                let first = Named(stuck.next()?.shard.id());
                let others =
                    Some(stuck.count()).filter(|count| *count > 0).map(|count| format!(" (like {count} more)"));
                Some(format!("its replica of {first}{} {consequence}", others.unwrap_or_default()))
            }));
        }
    }

    pub(super) fn of_incarnations(&self, incarnations: &Arc<Incarnations>) {
        let incarnations = incarnations.clone();
        self.0.lock().push(Box::new(move || incarnations.notice()));
    }

    pub(super) fn of_idempotency_keys(&self, shard_table: &Arc<ShardTable>, config: &ShardConfig) {
        let (table, keys_max) = (shard_table.clone(), config.window_keys_max);
        self.0.lock().push(Box::new(move || {
            let setting = table.all().iter().find_map(|hosted| match hosted.shard.is_full_of_keys() {
                true => Some("shard.keys_size"),
                false => (hosted.shard.machine().window.len() >= keys_max).then_some("shard.window_keys_max"),
            })?;
            Some(format!(
                "it remembers as many idempotency keys as it may, so commands get 429 until some expire: raise {setting}, or \
                 shorten shard.key_lifetime for later keys"
            ))
        }));
    }

    pub(super) fn of_messages(&self, shard_table: &Arc<ShardTable>, config: &ShardConfig, seams: &Seams) {
        let config = config.clone();
        let (table, clock) = (shard_table.clone(), seams.clock.clone());
        self.0.lock().push(Box::new(move || agendas::notice(&table, &config, clock.wall_micros())));
    }

    /// Returns the record from which the notice is made.
    pub(super) fn of_older_copies(&self, seams: &Seams) -> Arc<OlderCopies> {
        let older_copies = Arc::new(OlderCopies::default());
        let (found, clock) = (older_copies.clone(), seams.clock.clone());
        self.0.lock().push(Box::new(move || found.notice(clock.now())));
        older_copies
    }

    pub(super) fn of_drain(&self, context: Weak<NodeContext>) {
        self.0.lock().push(Box::new(move || drain::obstacle(&*context.upgrade()?)));
    }

    pub(super) fn of_archive(&self, lag: &Arc<Lag>) {
        let lag = lag.clone();
        self.0.lock().push(Box::new(move || {
            Some(match lag.known() {
                Some(lag) => format!("the archive lacks its writes of the last {} s", lag.as_secs()),
                None => "the archive may lack all writes of some of its shards".to_owned(),
            })
        }));
    }
}

impl fmt::Debug for Notices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Notices").field(&self.all()).finish()
    }
}
