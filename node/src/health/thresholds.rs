//! The findings that follow from one of the node's gauges. They read the gauge itself, so they agree with the alert on it.

use berth_shared::views::finding::Code;

use super::notices::Notices;
use crate::metrics::Metrics;

const HOUR: f64 = 3600.0;
const WEEK: f64 = 7.0 * 24.0 * HOUR;

/// A gauge, the value that it may have at most, and the finding beyond that.
const THRESHOLDS: [(&str, f64, Code, &str); 4] = [
    ("berth_node_recent_repairs", 0.0, Code::DiskRepaired, "it has replaced damaged files within the last day"),
    ("berth_node_scrub_age_seconds", WEEK, Code::CheckOverdue, "it has not verified its files for a week"),
    (
        "berth_node_comparison_age_seconds",
        WEEK,
        Code::CheckOverdue,
        "it has not compared the replicas of a shard for a week",
    ),
    (
        "berth_node_erasure_age_seconds",
        18.0 * HOUR,
        Code::ErasureLate,
        "its files may have data that was erased over 18 hours ago",
    ),
];

pub(crate) fn watch(notices: &Notices, metrics: &Metrics) {
    for (gauge, most, code, text) in THRESHOLDS {
        let read = metrics.page.gauge_reader(gauge);
        notices.add(code, move || (read()? > most).then(|| text.to_owned()));
    }
}
