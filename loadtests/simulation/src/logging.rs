//! Prints what the hosts log, with the simulated time, and restricted to a span of it and to some hosts.

use std::cell::Cell;
use std::io::{self, Write};
use std::ops::Range;
use std::time::Duration;

use tracing_subscriber::filter::{Targets, dynamic_filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::prelude::*;

thread_local! {
    /// The time of this thread's run. Turmoil tells it only to hosts.
    static TIME: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Passes on the lines of these hosts and of the simulation itself, or all lines if there are no hosts.
struct Lines(Vec<String>);

/// Starts to print the events of `targets` to standard error. `millis` count from the start of a run.
pub fn start(targets: Targets, millis: Range<u64>, hosts: Vec<String>) {
    let time: fn(&mut Writer<'_>) -> std::fmt::Result = |line| write!(line, "{:.3}", TIME.get().as_secs_f64());
    let lines = tracing_subscriber::fmt::layer().with_writer(move || Lines(hosts.clone())).with_ansi(false);
    // Turmoil's span names the host.
    let targets = targets.with_target("turmoil", tracing::Level::INFO);
    let targets = targets.with_target("berth_simulation", tracing::Level::INFO);
    let in_span =
        dynamic_filter_fn(move |event, _| event.is_span() || millis.contains(&(TIME.get().as_millis() as u64)));
    tracing_subscriber::registry().with(lines.with_timer(time)).with(in_span).with(targets).init();
}

pub(crate) fn set_time(elapsed: Duration) {
    TIME.set(elapsed);
}

impl Write for Lines {
    /// Receives one whole line.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes);
        let is_of =
            |host: &String| line.contains(&format!("name=\"{host}\"")) || line.contains(&format!("name={host}}}"));
        if self.0.is_empty() || line.contains("berth_simulation") || self.0.iter().any(is_of) {
            io::stderr().write_all(bytes)?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
