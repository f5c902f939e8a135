//! Watches the threads of processes in /proc.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::machine::status_field;

const LOOK_INTERVAL: Duration = Duration::from_micros(500);
/// Callgrind needs a minute to start a node on a busy machine.
const BUSY_MAX: Duration = Duration::from_mins(10);

/// Waits until all threads of the programs and of their workers sleep at the same time. While the clock stands still, only the
/// caller can wake them again.
pub(super) fn until_asleep(programs: &[u32]) -> Result<()> {
    let begun = crate::now();
    loop {
        // A thread may wake one that was looked at before it, and fall asleep. A second look shows that.
        if let Some(sleeps) = look_with_workers(programs)?
            && look_with_workers(programs)? == Some(sleeps)
        {
            return Ok(());
        }
        ensure!(
            begun.elapsed() < BUSY_MAX,
            "a program has been busy for {BUSY_MAX:?}, although its clock stands still"
        );
        crate::pause(LOOK_INTERVAL);
    }
}

/// How often the threads of sleeping processes have fallen asleep.
pub(super) fn sleeps(processes: &[u32]) -> Result<u64> {
    let mut sleeps = 0;
    for process in processes {
        for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
            sleeps += switches(&std::fs::read_to_string(thread?.path().join("status"))?)?;
        }
    }
    Ok(sleeps)
}

/// The child processes. A worker that is starting has no name yet by which to find it.
pub(super) fn workers(programs: &[u32]) -> Vec<u32> {
    let threads = programs.iter().filter_map(|program| std::fs::read_dir(format!("/proc/{program}/task")).ok());
    // A thread may end between being listed and being read, and another then has its children.
    let lists =
        threads.flatten().filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("children")).ok());
    let lists: Vec<String> = lists.collect();
    let mut workers: Vec<u32> =
        lists.iter().flat_map(|list| list.split(' ')).filter_map(|id| id.parse().ok()).collect();
    workers.sort_unstable();
    workers
}

fn look_with_workers(programs: &[u32]) -> Result<Option<u64>> {
    let Some(own) = look(programs)? else { return Ok(None) };
    // A node ends some of its workers, and is about to remove one that cannot be looked at.
    Ok(look(&workers(programs)).unwrap_or_default().map(|of_workers| own + of_workers))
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
            sleeps += switches(&status)?;
        }
    }
    Ok(Some(sleeps))
}

fn switches(status: &str) -> Result<u64> {
    let switches = status_field(status, "voluntary_ctxt_switches");
    Ok(switches.context("this kernel does not count context switches")?.parse()?)
}
