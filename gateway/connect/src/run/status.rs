//! The progress of a flow and of its partitions, as the consumer group and the metrics see it. Nothing is decided here.

use std::sync::{Arc, Weak};
use std::time::Duration;

use berth_shared::telemetry::{Counter, Histogram, LATENCY_SECONDS, Metrics};
use jiff::Timestamp;
use parking_lot::Mutex;

/// The numbers of records so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) read: u64,
    pub(crate) written: u64,
    pub(crate) dead_letters: u64,
}

/// The status of a worker or a supervisor. It counts in the metrics until its last copy is dropped.
pub(super) type Status = Arc<Mutex<State>>;

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) is_partition: bool,
    /// The position after the last page that is done.
    pub(super) position: Option<String>,
    /// Since when there may be records that are not done. `None` while the partition waits for records.
    pub(super) behind_since: Option<Timestamp>,
    /// The records that wait for a retry, and since when the oldest does.
    pub(super) held: u64,
    pub(super) held_since: Option<Timestamp>,
    /// Until then, records may have waited for longer than `behind_since` says.
    pub(super) has_caught_up: bool,
    pub(super) is_stopped: bool,
    /// True while the sink may hold a part of a command.
    pub(super) is_incomplete: bool,
    /// The records that wait in the source, if it knows.
    pub(super) backlog: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Meters {
    pub(super) read: Counter,
    pub(super) written: Counter,
    pub(super) dead_letters: Counter,
    pub(super) retries: Counter,
    pub(super) write_time: Option<Histogram>,
    statuses: Arc<Mutex<Vec<Weak<Mutex<State>>>>>,
}

impl State {
    pub(super) fn fall_behind(&mut self) {
        self.behind_since.get_or_insert_with(Timestamp::now);
    }

    /// Since when there may be records that are not done, including held ones.
    pub(super) fn waiting_since(&self) -> Option<Timestamp> {
        self.behind_since.into_iter().chain(self.held_since).min()
    }

    fn lag(&self) -> Duration {
        let lag = self.waiting_since().map(|since| Timestamp::now().duration_since(since));
        lag.and_then(|lag| lag.try_into().ok()).unwrap_or_default()
    }
}

impl Meters {
    pub(super) fn new(metrics: &Metrics, flow: &str) -> Self {
        let labels = [("flow", flow)];
        let counter = |name, help| metrics.counter(name, help, &labels);
        let help = "Time that the sink takes for a page.";
        let meters = Self {
            read: counter("berth_connect_records_read_total", "Records of the sources that are done."),
            written: counter("berth_connect_records_written_total", "Records that the sink has accepted."),
            dead_letters: counter("berth_connect_dead_letters_total", "Records that were written to the dead letters."),
            retries: counter("berth_connect_retries_total", "Attempts that failed because of an outage."),
            write_time: Some(metrics.histogram("berth_connect_write_seconds", help, &LATENCY_SECONDS, &labels)),
            statuses: Arc::default(),
        };
        let gauge = |name, help, fold: fn(f64, &State) -> f64| {
            let meters = meters.clone();
            metrics.observed_gauge(name, help, &labels, move || meters.fold(fold));
        };
        gauge("berth_connect_partitions", "Partitions that this process holds.", |count, state| {
            count + f64::from(state.is_partition)
        });
        gauge("berth_connect_partitions_stopped", "Partitions that wait for an operator.", |count, state| {
            count + f64::from(state.is_stopped)
        });
        gauge(
            "berth_connect_partitions_incomplete",
            "Partitions whose database may hold a part of a command.",
            |count, state| count + f64::from(state.is_incomplete),
        );
        gauge("berth_connect_lag_seconds", "Longest time since a partition was last up to date.", |lag, state| {
            lag.max(state.lag().as_secs_f64())
        });
        gauge("berth_connect_backlog_records", "Records that wait in Kafka or NATS.", |sum, state| {
            sum + state.backlog as f64
        });
        gauge("berth_connect_held_records", "Webhooks that wait for a retry of their key.", |sum, state| {
            sum + state.held as f64
        });
        meters
    }

    pub(super) fn status(&self) -> Status {
        let status = Status::default();
        let mut statuses = self.statuses.lock();
        statuses.retain(|status| status.strong_count() > 0);
        statuses.push(Arc::downgrade(&status));
        status
    }

    fn fold(&self, fold: fn(f64, &State) -> f64) -> f64 {
        self.statuses.lock().iter().filter_map(Weak::upgrade).fold(0.0, |value, status| fold(value, &status.lock()))
    }
}
