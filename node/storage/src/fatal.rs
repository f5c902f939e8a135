//! Ends a process that cannot continue safely, with one line on standard error. The next start recovers from disk.

use berth_shared::seam::simulation;

/// Aborts after a failed disk or group.
pub fn abort(message: &str) {
    end(&format!("{message}; the process ends, because what is on disk is known only after a restart"));
}

/// Prints one line and aborts. In a simulation, only the simulated process ends.
pub fn end(message: &str) {
    if let Some(world) = simulation::current() {
        return world.abort(message);
    }
    eprintln!("berth: {message}");
    std::process::abort();
}
