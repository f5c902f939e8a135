//! Lets workers yield to their node where a limit leaves them less than two cores together. With equal priorities, busy scripts
//! leave the node's only thread a third of that time, and an overload then costs it its heartbeats.
//!
//! Without a limit, workers keep their priority, because they would also yield to all other programs on the machine.

use std::path::Path;

use rustix::process::{getpriority_process, setpriority_process};

/// A worker then gets about a tenth of the time of a thread of its node, while both have work.
const NICENESS: i32 = 10;
/// Exists on a machine with Linux and several cores.
const SECOND_CORE: &str = "/sys/devices/system/cpu/cpu1";

/// Lowers the priority of the calling thread. If that fails, the thread keeps its priority.
pub(super) fn lower() {
    // This number follows the control group's quota, rounded down, and the cores that the process may use.
    let has_one_core = std::thread::available_parallelism().is_ok_and(|cores| cores.get() == 1);
    if has_one_core
        && Path::new(SECOND_CORE).exists()
        && let Ok(own) = getpriority_process(None)
    {
        let _ = setpriority_process(None, own + NICENESS);
    }
}
