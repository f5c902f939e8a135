//! The clocks by which scripts are timed. Reading a thread's processor time is a system call, and a command with relatives needs two
//! readings for each of its steps. So a reading is continued with the ordinary clock for up to [`ESTIMATE_MAX`], which bounds the error.

use std::cell::Cell;
use std::time::{Duration, Instant};

use rustix::time::ClockId;

const ESTIMATE_MAX: Duration = Duration::from_micros(500);

thread_local! {
    /// The last reading of this thread's processor time, and its moment.
    static READING: Cell<Option<(Duration, Instant)>> = const { Cell::new(None) };
}

#[expect(
    clippy::disallowed_methods,
    reason = "a simulated clock stands still while a script runs, and would end no loop"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// The processor time of this thread at `now`.
pub(crate) fn thread_time(now: Instant) -> Duration {
    if let Some((time, moment)) = READING.get()
        && now.duration_since(moment) < ESTIMATE_MAX
    {
        return time + now.duration_since(moment);
    }

    let time = read(ClockId::ThreadCPUTime);
    READING.set(Some((time, now)));
    time
}

/// Ends the estimate, because this thread has slept.
pub(crate) fn note_sleep() {
    READING.set(None);
}

pub(crate) fn process_time() -> Duration {
    read(ClockId::ProcessCPUTime)
}

#[expect(clippy::disallowed_methods, reason = "as for `now`")]
fn read(clock: ClockId) -> Duration {
    rustix::time::clock_gettime(clock).try_into().unwrap_or_default()
}
