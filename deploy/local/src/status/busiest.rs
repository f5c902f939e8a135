//! The lines of `status` about the families with the most decisions. Pure.

use berth_shared::views::activity_view::BusyRoot;

/// A family with fewer decisions is not worth a line.
const DECISIONS_MIN: u64 = 30;

pub(super) fn lines(busiest: &[BusyRoot]) -> Vec<String> {
    let line = |BusyRoot { root, decisions, deciding_micros }: &BusyRoot| {
        // An id is a user's text, and must not steer the terminal.
        format!("  {}: {decisions} decisions, which took {} ms", root.escape_debug(), deciding_micros / 1000)
    };
    let mut lines: Vec<String> = busiest.iter().filter(|busy| busy.decisions >= DECISIONS_MIN).map(line).collect();
    if !lines.is_empty() {
        lines.insert(0, "Busiest roots of the last minute".to_owned());
    }
    lines
}
