//! Ends a process that cannot continue safely, with one line on standard error. The next start recovers from disk.
//! A node inside a user's program has threads of its own, on which such a failure is [diverted](divert), and ends only that node.

use std::cell::OnceCell;
use std::sync::Arc;

use berth_shared::seam::simulation;
use berth_shared::telemetry;

/// Ends all tasks of one node. It takes the cause, and must not wait for the calling thread.
pub type Diversion = Arc<dyn Fn(&str) + Send + Sync>;

thread_local! {
    static DIVERSION: OnceCell<Diversion> = const { OnceCell::new() };
}

/// From now on, a fatal error on this thread calls `diversion`, and leaves the process alone.
pub fn divert(diversion: Diversion) {
    DIVERSION.with(|cell| drop(cell.set(diversion)));
}

/// Aborts after a failed disk or group.
pub fn abort(message: &str) {
    let what = if diversion().is_some() { "the node stops" } else { "the process ends" };
    end(&format!("{message}; {what}, because what is on disk is known only after a restart"));
}

/// Prints one line and aborts. In a simulation, only the simulated process ends.
pub fn end(message: &str) {
    if let Some(world) = simulation::current() {
        return world.abort(message);
    }
    if let Some(diversion) = diversion() {
        return diversion(message);
    }
    telemetry::print_last_line(&format!("berth: {message}"));
    std::process::abort();
}

fn diversion() -> Option<Diversion> {
    DIVERSION.with(|cell| cell.get().cloned())
}
