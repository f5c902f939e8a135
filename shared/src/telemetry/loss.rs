//! Counts the telemetry that this process has dropped. The counts are global, because the log and the exporters are.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::seam::Spawner;

/// The log reports new losses at this interval.
const PERIOD: Duration = Duration::from_secs(60);
/// The number of periods for which a lost audit line remains a finding.
const FINDING_PERIODS: u64 = 60;

static COUNTS: [AtomicU64; Loss::ALL.len()] = [const { AtomicU64::new(0) }; Loss::ALL.len()];
static FINDING_PERIODS_LEFT: AtomicU64 = AtomicU64::new(0);

/// A sort of telemetry that a queue, a limit or the collector can refuse. A line that is missing both in the log and
/// at the collector counts twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    Spans,
    /// Log lines, except those of the audit log.
    Lines,
    Audit,
}

impl Loss {
    pub(super) const ALL: [Self; 3] = [Self::Spans, Self::Lines, Self::Audit];

    pub fn count(self, dropped: u64) {
        COUNTS[self as usize].fetch_add(dropped, Ordering::Relaxed);
        if self == Self::Audit && dropped > 0 {
            FINDING_PERIODS_LEFT.store(FINDING_PERIODS, Ordering::Relaxed);
        }
    }

    /// The count since the start of the process.
    pub fn total(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }

    /// True if an audit line was lost within the last hour.
    pub(crate) fn is_audit_incomplete() -> bool {
        FINDING_PERIODS_LEFT.load(Ordering::Relaxed) > 0
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Spans => "spans",
            Self::Lines => "lines",
            Self::Audit => "audit",
        }
    }
}

/// Logs the counts after each period in which they have grown. They are totals, because this line may be lost too.
pub(super) async fn report(spawner: Spawner) {
    let mut reported = [0; Loss::ALL.len()];
    loop {
        spawner.sleep(PERIOD).await;
        if Loss::is_audit_incomplete() {
            FINDING_PERIODS_LEFT.fetch_sub(1, Ordering::Relaxed);
        }

        let totals = Loss::ALL.map(Loss::total);
        if std::mem::replace(&mut reported, totals) != totals {
            let [spans, lines, audit] = totals;
            tracing::warn!(spans, lines, audit, "telemetry was dropped; these are the totals since the start");
        }
    }
}
