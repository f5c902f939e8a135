//! Turns a replicator's notices into metrics and log lines. Nothing is decided here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use berth_client::replication::{Error, Notice, Replicator};
use berth_shared::telemetry::{Counter, Gauge, Metrics};
use parking_lot::Mutex;

use crate::run::presentable;

/// Each sort of warning is logged at most this often. The counters miss none.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The lag until both clusters have been reached. A count from the start of the process would look healthy after each restart in a
/// partition, and an infinite value does not appear on the page of metrics.
const UNKNOWN_LAG_SECONDS: f64 = 1e9;

#[derive(Debug)]
pub(super) struct Observer {
    entities: Counter,
    changed: Counter,
    passes: Counter,
    discards: Counter,
    pass_running: Gauge,
    unmatched_kinds: Gauge,
    refusals: Warning,
    divergences: Warning,
    retries: Warning,
    /// False until both clusters have been reached.
    knows_lag: Arc<AtomicBool>,
    /// True from a logged failure until the next complete round.
    is_interrupted: Mutex<bool>,
}

#[derive(Debug)]
struct Warning {
    counter: Counter,
    logged: Mutex<Option<Instant>>,
}

impl Observer {
    pub(super) fn new(metrics: &Metrics, from: &str, to: &str, replicator: Replicator) -> Self {
        let labels = [("from", from), ("to", to)];
        let counter = |name, help| metrics.counter(name, help, &labels);
        let gauge = |name, help| metrics.gauge(name, help, &labels);
        let warning = |name, help| Warning { counter: counter(name, help), logged: Mutex::new(None) };
        let knows_lag = Arc::new(AtomicBool::new(false));
        let is_known = knows_lag.clone();
        metrics.observed_gauge(
            "berth_connect_replication_lag_seconds",
            "Age of the start of the last complete round. It also grows during a pass that is not just a precaution, and is \
             1e9 until both clusters have been reached.",
            &labels,
            move || if is_known.load(Ordering::Relaxed) { replicator.lag().as_secs_f64() } else { UNKNOWN_LAG_SECONDS },
        );
        Self {
            entities: counter("berth_connect_replication_entities_total", "States that the target has merged."),
            changed: counter("berth_connect_replication_changed_total", "Merges that had news for the target."),
            passes: counter("berth_connect_replication_passes_total", "Full passes that have ended."),
            discards: counter(
                "berth_connect_replication_discards_total",
                "Entities whose writes after a deletion may have been discarded by another region's deletions.",
            ),
            pass_running: gauge("berth_connect_replication_pass_running", "1 during a full pass."),
            unmatched_kinds: gauge("berth_connect_replication_unmatched_kinds", "Kinds that only one cluster has."),
            refusals: warning("berth_connect_replication_refusals_total", "Merges that were refused for their size."),
            divergences: warning(
                "berth_connect_replication_divergences_total",
                "Merges that found equal version vectors with different fields.",
            ),
            retries: warning("berth_connect_replication_retries_total", "Failed steps, which are repeated."),
            knows_lag,
            is_interrupted: Mutex::new(false),
        }
    }

    pub(super) fn observe(&self, notice: &Notice) {
        match notice {
            Notice::Started { kinds, unmatched, is_in_pass } => {
                self.knows_lag.store(true, Ordering::Relaxed);
                self.pass_running.set(i64::from(*is_in_pass));
                self.unmatched_kinds.set(unmatched.len().try_into().unwrap_or(i64::MAX));
                tracing::info!(kinds = presentable(&kinds.join(", ")), is_in_pass, "replicating");
                for (kind, side) in unmatched {
                    let kind = presentable(kind);
                    tracing::warn!(
                        "the kind {kind} is left out until both clusters have it, and both credentials may replicate it; now \
                         only the {side} offers it"
                    );
                }
            }
            Notice::PassBegan(reason) => {
                self.pass_running.set(1);
                tracing::info!("a full pass begins, because {reason}");
            }
            Notice::PassEnded => {
                self.pass_running.set(0);
                self.passes.increment();
                tracing::info!("the full pass has ended");
            }
            Notice::Merged { entities, changed } => {
                self.entities.add(*entities);
                self.changed.add(*changed);
            }
            Notice::RoundEnded { unmatched } => {
                self.unmatched_kinds.set((*unmatched).try_into().unwrap_or(i64::MAX));
                if std::mem::take(&mut *self.is_interrupted.lock()) {
                    tracing::info!("the recent changes have arrived");
                }
            }
            // Each is logged, because nothing else tells which writes to repeat.
            Notice::Discarded { kind, id, side } => {
                self.discards.increment();
                tracing::warn!(
                    entity = presentable(&format!("{kind}/{id}")),
                    "the {side} has written to an entity after deleting it, but another region has deleted it more often, \
                     possibly without having seen those writes; they are discarded, and the {side}'s history has them"
                );
            }
            warning => self.warn(warning),
        }
    }

    fn warn(&self, notice: &Notice) {
        match notice {
            Notice::Refused { kind, id, detail } if self.refusals.count() => {
                let (entity, cause) = (presentable(&format!("{kind}/{id}")), presentable(detail));
                tracing::warn!(
                    entity,
                    cause,
                    "an entity is too large to merge; remove some of its fields, or delete it"
                );
            }
            Notice::Diverged { kind, id } if self.divergences.count() => {
                tracing::error!(
                    entity = presentable(&format!("{kind}/{id}")),
                    "the clusters had different fields after the same writes; check the entity, and whether a cluster was started \
                     from old copies of its disks"
                );
            }
            Notice::Failed(error) if self.retries.count() => {
                *self.is_interrupted.lock() = true;
                let cause = presentable(&error.to_string());
                if matches!(error, Error::Copied { .. }) {
                    tracing::error!(cause, "replication has stopped");
                } else {
                    tracing::warn!(cause, "replication is delayed, and tries again");
                }
            }
            _ => {}
        }
    }
}

impl Warning {
    /// Counts an occurrence, and returns true if it should be logged.
    fn count(&self) -> bool {
        self.counter.increment();
        let mut logged = self.logged.lock();
        let is_due = logged.is_none_or(|time| time.elapsed() >= LOG_INTERVAL);
        if is_due {
            *logged = Some(Instant::now());
        }
        is_due
    }
}
