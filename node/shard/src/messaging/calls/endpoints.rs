//! The endpoints of a node, which all its shards share: their limits, their metrics and their last failure.
//!
//! Limits are for the whole cluster. A node takes the share of the hashes that it owns, so nodes need not talk about them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use berth_node_entity::CallResult;
use berth_shared::part::Part;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::telemetry::{Counter, Gauge, Histogram, Metrics};

use super::CallTransport;

/// The share of a node that owns all shards.
const WHOLE: u64 = 1 << 32;
/// Time for which an unused rate may be saved up. Timers are too coarse to space fast attempts one by one.
const BURST: Duration = Duration::from_millis(100);
/// Interval at which a waiting attempt checks whether the node's share has grown.
const SHARE_INTERVAL: Duration = Duration::from_secs(1);
/// Least time between two log lines about an endpoint.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const ATTEMPT_SECONDS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0];

/// The configuration of an endpoint, as far as the relay needs it.
#[derive(Clone, Debug)]
pub struct Settings {
    pub transport: Arc<dyn CallTransport>,
    /// The scheme, host and port, for operators.
    pub origin: String,
    /// Time limit for one attempt.
    pub timeout: Duration,
    pub concurrency: u32,
    /// Attempts per second.
    pub rate: Option<f64>,
    /// The statuses that are retried, in place of the usual ones.
    pub retry_on: Option<Vec<u16>>,
}

#[derive(Debug)]
pub struct Endpoints {
    /// Bounded by the names in the configuration and in the kinds of this and earlier releases.
    known: Mutex<BTreeMap<String, Arc<Endpoint>>>,
    /// The hashes of the shards that this node owns, as a part of [`WHOLE`].
    share: Arc<AtomicU64>,
    has_told_hold: AtomicBool,
    page: Metrics,
    seams: Seams,
}

#[derive(Debug)]
pub struct Endpoint {
    pub name: String,
    /// `None` if this node's configuration lacks the endpoint.
    pub settings: Option<Settings>,
    share: Arc<AtomicU64>,
    /// Attempts of all shards wait here in the order of their arrival.
    turn: tokio::sync::Mutex<()>,
    freed: Notify,
    state: Mutex<State>,
    running: Gauge,
    seconds: Histogram,
    answered: Counter,
    failed: Counter,
    /// Responses, unsent calls and unknown outcomes.
    results: [Counter; 3],
    seams: Seams,
}

#[derive(Debug, Default)]
struct State {
    /// No attempt starts before this, because of the rate or a `Retry-After`.
    not_before: Option<BootInstant>,
    /// The wall time and the cause.
    last_failure: Option<(u64, String)>,
    logged: Option<BootInstant>,
    /// True once a response had a status below 300, which proves the endpoint's URL and credential.
    has_succeeded: bool,
    /// True if `last_failure` only doubts these, so that a success refutes it.
    doubts_settings: bool,
}

/// The right to run one attempt.
#[derive(Debug)]
pub(super) struct Slot<'a>(&'a Endpoint);

/// Counts a shard towards the node's share until it is dropped.
#[derive(Debug)]
pub(super) struct Share<'a>(&'a AtomicU64, u64);

impl Endpoints {
    pub fn new(configured: impl IntoIterator<Item = (String, Settings)>, page: &Metrics, seams: &Seams) -> Self {
        let endpoints = Self {
            known: Mutex::default(),
            share: Arc::default(),
            has_told_hold: AtomicBool::new(false),
            page: page.clone(),
            seams: seams.clone(),
        };
        for (name, settings) in configured {
            let endpoint = endpoints.create(&name, Some(settings));
            endpoints.known.lock().insert(name, endpoint);
        }
        endpoints
    }

    /// Returns the endpoint, which is added without settings if it is new.
    pub fn named(&self, name: &str) -> Arc<Endpoint> {
        self.known.lock().entry(name.to_owned()).or_insert_with(|| self.create(name, None)).clone()
    }

    /// All endpoints, by name.
    pub fn all(&self) -> Vec<Arc<Endpoint>> {
        self.known.lock().values().cloned().collect()
    }

    /// Says once that a restore holds the calls, if this node could send any.
    pub(super) fn tell_hold(&self) {
        let can_send = self.known.lock().values().any(|endpoint| endpoint.settings.is_some());
        if can_send && !self.has_told_hold.swap(true, Ordering::Relaxed) {
            tracing::warn!("this cluster was restored, and sends no call until `berth calls release --confirm`");
        }
    }

    pub(super) fn own(&self, part: Part) -> Share<'_> {
        let share = WHOLE / u64::from(part.count());
        self.share.fetch_add(share, Ordering::Relaxed);
        Share(&self.share, share)
    }

    fn create(&self, name: &str, settings: Option<Settings>) -> Arc<Endpoint> {
        let (page, label) = (&self.page, ("endpoint", name));
        let attempts = |outcome| {
            let help = "Attempts of calls. A failed one had no response, or a status that is retried.";
            page.counter("berth_node_call_attempts_total", help, &[label, ("outcome", outcome)])
        };
        let results = |result| {
            page.counter("berth_node_call_results_total", "Calls that have ended.", &[label, ("result", result)])
        };
        Arc::new(Endpoint {
            name: name.to_owned(),
            settings,
            share: self.share.clone(),
            turn: tokio::sync::Mutex::default(),
            freed: Notify::new(),
            state: Mutex::default(),
            running: page.gauge(
                "berth_node_calls_running",
                "Attempts of calls that wait for their response.",
                &[label],
            ),
            seconds: page.histogram(
                "berth_node_call_attempt_seconds",
                "Duration of the attempts of calls.",
                &ATTEMPT_SECONDS,
                &[label],
            ),
            answered: attempts("answered"),
            failed: attempts("failed"),
            results: ["response", "unsent", "unknown"].map(results),
            seams: self.seams.clone(),
        })
    }
}

impl Settings {
    pub(super) fn retries(&self, status: u16) -> bool {
        match &self.retry_on {
            Some(statuses) => statuses.contains(&status),
            None => matches!(status, 300..=399 | 401 | 408 | 409 | 429 | 500..),
        }
    }
}

impl Endpoint {
    pub fn running(&self) -> usize {
        self.running.value().try_into().unwrap_or(0)
    }

    /// The wall time and the cause of this node's last failed attempt.
    pub fn last_failure(&self) -> Option<(u64, String)> {
        self.state.lock().last_failure.clone()
    }

    /// Waits until the limits allow another attempt.
    pub(super) async fn slot(&self, settings: &Settings) -> Slot<'_> {
        let _turn = self.turn.lock().await;
        loop {
            let share = self.share.load(Ordering::Relaxed).max(1) as f64 / WHOLE as f64;
            if self.running() as f64 >= f64::from(settings.concurrency) * share {
                self.seams.spawner.timeout(SHARE_INTERVAL, self.freed.notified()).await;
                continue;
            }
            let wait = self.take_rate(settings.rate.map(|rate| rate * share));
            if wait.is_zero() {
                self.running.add(1);
                return Slot(self);
            }
            self.seams.spawner.sleep(wait).await;
        }
    }

    /// Starts no attempt for this long.
    pub(super) fn pause(&self, time: Duration) {
        let mut state = self.state.lock();
        state.not_before = state.not_before.max(Some(self.seams.clock.now() + time));
    }

    pub(super) fn note_attempt(&self, took: Duration, failure: Option<&str>) {
        self.seconds.record_duration(took);
        let Some(cause) = failure else { return self.answered.increment() };
        self.failed.increment();
        if self.note_failure(cause, false) {
            tracing::warn!(
                endpoint = self.name,
                cause,
                "an attempt of a call has failed, and is repeated until its deadline"
            );
        }
    }

    /// Notes a status that goes to the entity. Until a call has succeeded, some of these rather mean that a setting is wrong.
    pub(super) fn note_status(&self, status: u16) {
        let has_succeeded = {
            let mut state = self.state.lock();
            state.has_succeeded |= status < 300;
            if state.has_succeeded && std::mem::take(&mut state.doubts_settings) {
                state.last_failure = None;
            }
            state.has_succeeded
        };
        let setting = match status {
            403 if !has_succeeded => "headers",
            404 | 405 if !has_succeeded => "url",
            _ => return,
        };
        let cause = format!(
            "status {status}, and no call from this node has succeeded yet; check endpoints.{}.{setting}",
            self.name
        );
        if self.note_failure(&cause, true) {
            tracing::warn!(endpoint = self.name, cause, "an endpoint may be configured wrongly");
        }
    }

    /// Returns true if it is time for a log line.
    fn note_failure(&self, cause: &str, doubts_settings: bool) -> bool {
        let (mut state, now) = (self.state.lock(), self.seams.clock.now());
        state.last_failure = Some((self.seams.clock.wall_micros(), cause.to_owned()));
        state.doubts_settings = doubts_settings;
        let is_due = state.logged.is_none_or(|logged| now.since(logged) >= LOG_INTERVAL);
        if is_due {
            state.logged = Some(now);
        }
        is_due
    }

    pub(super) fn note_result(&self, result: &CallResult) {
        let [responses, unsent, unknown] = &self.results;
        match result {
            CallResult::Response { .. } => responses.increment(),
            CallResult::Unsent => unsent.increment(),
            _ => unknown.increment(),
        }
    }

    /// Counts an attempt towards the rate, or returns how long it must wait.
    fn take_rate(&self, rate: Option<f64>) -> Duration {
        let (mut state, now) = (self.state.lock(), self.seams.clock.now());
        let not_before = state.not_before.unwrap_or(now);
        if let Some(rate) = rate.filter(|_| not_before <= now) {
            let interval = Duration::from_secs_f64(rate.recip());
            state.not_before = Some(not_before + (now.since(not_before).saturating_sub(BURST) + interval));
        }
        not_before.since(now)
    }
}

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.running.add(-1);
        self.0.freed.notify_one();
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}
