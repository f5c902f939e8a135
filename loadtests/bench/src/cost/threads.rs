//! Watches the threads of processes in /proc.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::machine::status_field;

const LOOK_INTERVAL: Duration = Duration::from_micros(500);
/// Callgrind needs a minute to start a node on a busy machine.
const BUSY_MAX: Duration = Duration::from_mins(10);

/// Waits until all threads sleep at the same time, and returns how often they have fallen asleep. While the clock stands still,
/// only the caller can wake them again.
pub(super) fn until_asleep(processes: &[u32]) -> Result<u64> {
    let begun = crate::now();
    loop {
        // A thread may wake one that was looked at before it, and fall asleep. A second look shows that.
        if let Some(sleeps) = look(processes)?
            && look(processes)? == Some(sleeps)
        {
            return Ok(sleeps);
        }
        ensure!(
            begun.elapsed() < BUSY_MAX,
            "a program has been busy for {BUSY_MAX:?}, although its clock stands still"
        );
        crate::pause(LOOK_INTERVAL);
    }
}

/// Returns how often the threads have fallen asleep, if all sleep.
fn look(processes: &[u32]) -> Result<Option<u64>> {
    let mut sleeps = 0;
    for process in processes {
        for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
            // A thread may end between being listed and being read.
            let Ok(status) = std::fs::read_to_string(thread?.path().join("status")) else { return Ok(None) };
            let found = status_field(&status, "State");
            ensure!(found != Some("Z"), "a program has ended, and its log says why");
            if found != Some("S") {
                return Ok(None);
            }
            let switches = status_field(&status, "voluntary_ctxt_switches");
            sleeps += switches.context("this kernel does not count context switches")?.parse::<u64>()?;
        }
    }
    Ok(Some(sleeps))
}
