//! Gives up on a run that does not end. It counts the CPU time of this process, because wall time depends on the machine's other
//! load: a run at a low priority can take hundreds of times as long as on an idle machine.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use berth_shared::seam::{BootInstant, Seams};

/// Limit on the CPU time of a run, which needs some seconds of it.
const WORK_MAX: Duration = Duration::from_secs(240);
/// A run that uses less than [`PROGRESS`] of CPU time in this much wall time is deadlocked.
const STALL_MAX: Duration = Duration::from_mins(20);
/// Far more than the watchdog's own looks use within [`STALL_MAX`].
const PROGRESS: Duration = Duration::from_secs(1);
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

struct Watchdog {
    work_max: Duration,
    /// The time of the last progress, and the CPU time that the run had used by then.
    progress: (BootInstant, Duration),
}

/// Waits for the result of a run, which may use `factor` times the usual CPU time.
pub(crate) fn wait<T>(receiver: &Receiver<T>, factor: u32) -> Result<T, String> {
    let clock = Seams::system().clock;
    let worked_before = clock.processor_time();
    let mut watchdog = Watchdog { work_max: factor * WORK_MAX, progress: (clock.now(), Duration::ZERO) };
    loop {
        match receiver.recv_timeout(LOOK_INTERVAL) {
            Ok(received) => return Ok(received),
            Err(RecvTimeoutError::Disconnected) => return Err("the run has ended without a result".to_owned()),
            Err(RecvTimeoutError::Timeout) => {}
        }
        watchdog.look(clock.now(), clock.processor_time().saturating_sub(worked_before))?;
    }
}

impl Watchdog {
    fn look(&mut self, now: BootInstant, worked: Duration) -> Result<(), String> {
        let (progress_at, worked_then) = self.progress;
        if worked > self.work_max {
            return Err(format!("no end after {:?} of work: tasks that never wait", self.work_max));
        }

        if worked >= worked_then + PROGRESS {
            self.progress = (now, worked);
        } else if now.since(progress_at) > STALL_MAX {
            return Err(format!("no progress for {STALL_MAX:?}: threads that wait for each other"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Watches a run for an hour, in which it gets this share of a core.
    fn watch(share: f64) -> Result<(), String> {
        let began = Seams::system().clock.now();
        let mut watchdog = Watchdog { work_max: WORK_MAX, progress: (began, Duration::ZERO) };
        (1..=3600).map(Duration::from_secs).try_for_each(|time| watchdog.look(began + time, time.mul_f64(share)))
    }

    #[test]
    fn a_starved_run_goes_on() {
        assert_eq!(watch(0.005), Ok(()));
    }

    #[test]
    fn deadlocks_and_endless_runs_are_told_apart() {
        assert!(watch(0.0001).unwrap_err().contains("threads that wait for each other"));
        assert!(watch(1.0).unwrap_err().contains("tasks that never wait"));
    }
}
