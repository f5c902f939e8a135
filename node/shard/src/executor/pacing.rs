//! Pacing: on a node that lacks processor time, a shard fills its next batch before it proposes it.
//!
//! Each log entry costs about as much as four commands. Several small batches in flight shorten the latency of an idle
//! node, but a saturated one would spend most of its time on them.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use berth_shared::seam::{BootInstant, Seams};

use super::basis::Basis;
use super::queue::CommandQueue;
use super::queued::Queued;
use super::scripts::turns::Turns;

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
    /// True if the queued commands should wait for more, or for the end of the batches in flight. `proposed_at` is the time of
    /// the newest proposal.
    pub(super) fn paces(
        self: &Arc<Self>,
        basis: &Basis,
        queue: &CommandQueue,
        turns: &Turns,
        proposed_at: BootInstant,
    ) -> bool {
        let in_flight = basis.speculation.in_flight_len();
        let is_loaded = in_flight > 1 || (in_flight == 1 && !queue.is_empty());

        // The workers of scripts would idle while the executor waits.
        let mut queued = queue.upcoming(BATCH_COMMANDS_ENOUGH).filter_map(Queued::command);
        let mut has_scripts = || turns.len() > 0 || queued.any(|command| command.kind.script().is_some());

        is_loaded
            && self.check(&basis.seams)
            && (1..BATCH_COMMANDS_ENOUGH).contains(&queue.len())
            && !has_scripts()
            && basis.seams.clock.now().since(proposed_at) < WAIT_MAX
    }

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
