//! Pacing: on a node that lacks processor time, a shard fills its next batch before it proposes it.
//!
//! Each log entry costs about as much as four commands. Several small batches in flight shorten the latency of an idle
//! node, but a saturated one would spend most of its time on them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::seam::Seams;

use super::Executor;
use super::queued::Queued;

/// This many commands are worth a batch beside those in flight.
const BATCH_COMMANDS_ENOUGH: usize = 64;
/// Commands wait at most this long for a batch in flight, which may be waiting for a slow disk.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The length of a probe's sleep.
const PROBE_TIME: Duration = Duration::from_millis(10);
/// A probe that wakes this much too late has waited for the processor. Timers themselves are up to 2 ms late.
const LATE_MIN: Duration = Duration::from_millis(3);
/// The verdict rests on about this much probed time.
const MEMORY: Duration = Duration::from_millis(500);

/// Finds out whether a node lacks processor time. All its executors share one.
///
/// A probe sleeps, and finds the node busy if it wakes late or if other tasks wait for a thread. The first shows a quota or
/// a crowded machine, and the second the node's own load. Probes run only while executors ask, so they cost an idle node nothing.
#[derive(Debug, Default)]
pub struct Saturation(Mutex<Probes>);

#[derive(Debug, Default)]
struct Probes {
    is_running: bool,
    busy: Duration,
    all: Duration,
}

impl Saturation {
    /// Notes the result of a probe that has taken this long.
    pub fn record(&self, took: Duration, is_busy: bool) {
        let mut probes = self.0.lock();
        if probes.all > MEMORY {
            probes.all /= 2;
            probes.busy /= 2;
        }

        // One long stall must not outweigh all that follows.
        let took = took.min(MEMORY / 4);
        probes.all += took;
        probes.busy += if is_busy { took } else { Duration::ZERO };
    }

    /// True if the node was busy for most of the probed time. Starts the next probe, unless one is running.
    fn check(self: &Arc<Self>, seams: &Seams) -> bool {
        let mut probes = self.0.lock();
        if !std::mem::replace(&mut probes.is_running, true) {
            seams.spawner.spawn(self.clone().probe(seams.clone()));
        }
        probes.all >= MEMORY / 4 && probes.busy * 2 > probes.all
    }

    async fn probe(self: Arc<Self>, seams: Seams) {
        let began = seams.clock.now();
        seams.spawner.sleep(PROBE_TIME).await;

        let took = seams.clock.now().since(began);
        self.record(took, took >= PROBE_TIME + LATE_MIN || seams.spawner.runnable_tasks() > 0);
        self.0.lock().is_running = false;
    }
}

impl Executor {
    /// True if the queued commands should wait for more, or for the end of the batches in flight.
    pub(super) fn paces(&self) -> bool {
        let in_flight = self.speculation.in_flight_len();
        let is_loaded = in_flight > 1 || (in_flight == 1 && !self.queue.is_empty());
        let Some(saturation) = self.config.pacing.as_ref().filter(|_| is_loaded && self.term.is_some()) else {
            return false;
        };

        saturation.check(&self.seams)
            && (1..BATCH_COMMANDS_ENOUGH).contains(&self.queue.len())
            && !self.has_scripts_to_run()
            && self.seams.clock.now().since(self.proposed_at) < WAIT_MAX
    }

    /// Their workers would idle while the executor waits.
    fn has_scripts_to_run(&self) -> bool {
        let mut queued = self.queue.upcoming(BATCH_COMMANDS_ENOUGH).filter_map(Queued::command);
        self.scheduler.turns().len() > 0 || queued.any(|command| command.kind.script().is_some())
    }
}
