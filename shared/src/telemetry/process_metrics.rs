//! The metrics of the whole process: its dropped telemetry, and those that Prometheus' clients usually export. Without
//! `/proc`, as on macOS, the series for memory, threads and open files are absent.
#![expect(clippy::disallowed_methods, reason = "these describe the real process, and the simulation leaves them out")]

use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use super::{Loss, Metrics};
use crate::process::open_files;
use crate::seam::simulation;

/// The time of the first registration, which a program makes while it starts.
static STARTED: LazyLock<f64> =
    LazyLock::new(|| SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());

pub(super) fn register(metrics: &Metrics) {
    if simulation::current().is_some() {
        return;
    }
    metrics.observed_counters(
        "berth_telemetry_dropped_total",
        "Spans, log lines and audit lines that a full queue, a limit or the collector has refused.",
        Box::new(|report| Loss::ALL.iter().for_each(|loss| report(&[("signal", loss.label())], loss.total() as f64))),
    );

    // A user's program may export the others already, through the feature `process` of the crate `prometheus`.
    if prometheus::gather().iter().any(|family| family.name() == "process_cpu_seconds_total") {
        return;
    }
    let help = "Processor time of the process, without its workers for scripts.";
    metrics.observed_counters("process_cpu_seconds_total", help, Box::new(|report| report(&[], processor_seconds())));

    let gauge = |name: &'static str, help: &'static str, read: fn() -> Option<f64>| {
        metrics.observed_gauges(
            name,
            help,
            Box::new(move |report| read().into_iter().for_each(|value| report(&[], value))),
        );
    };
    LazyLock::force(&STARTED);
    gauge("process_start_time_seconds", "Start of the process, in seconds since 1970.", || Some(*STARTED));
    gauge("process_resident_memory_bytes", "Resident memory of the process.", || Some(status("VmRSS:")? * 1024.0));
    gauge("process_virtual_memory_bytes", "Virtual memory of the process.", || Some(status("VmSize:")? * 1024.0));
    gauge("process_threads", "Threads of the process.", || status("Threads:"));
    gauge("process_open_fds", "Open files and connections.", open_descriptors);
    gauge("process_max_fds", "Limit on open files and connections.", || Some(open_files::limit() as f64));
}

fn processor_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

fn status(name: &str) -> Option<f64> {
    let page = std::fs::read_to_string("/proc/self/status").ok()?;
    page.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

fn open_descriptors() -> Option<f64> {
    // Since Linux 6.2, the folder's size is that number, which spares listing a gateway's many connections.
    match std::fs::metadata("/proc/self/fd").ok()?.len() {
        0 => Some(std::fs::read_dir("/proc/self/fd").ok()?.count() as f64),
        count => Some(count as f64),
    }
}
