//! Reports the totals and the output of this node's scripts, for the console.

use berth_shared::views::activity_view::{Ask, Level, Line};
use berth_shared::views::script_view::{CommandView, LineView, ScriptsView};

use super::Deployments;
use crate::entity::script::CommandTotals;

/// Limit on the lines of one answer.
const LINES_MAX: usize = 200;

impl Deployments {
    pub(super) fn scripts(&self, lines_after_micros: Option<u64>) -> ScriptsView {
        let command = |CommandTotals { kind, action, runs, processor_time, failures }| CommandView {
            kind,
            command: action,
            runs,
            failures: failures.values().sum(),
            processor_micros: processor_time.as_micros() as u64,
        };
        let host = self.program.host();
        ScriptsView {
            time_micros: self.seams.clock.wall_micros(),
            commands: host.map(|host| host.totals()).unwrap_or_default().into_iter().map(command).collect(),
            lines: lines_after_micros.map(|after| self.lines(after)).unwrap_or_default(),
        }
    }

    /// The lines of the recent reports, for gateways of release 0.5.0 and earlier.
    fn lines(&self, after: u64) -> Vec<LineView> {
        let ask = Ask { after, limit: u32::MAX, ..Ask::default() };
        let mut lines = Vec::new();
        for report in self.program.reports().activity(&ask, self.seams.clock.now()).reports {
            lines.extend(report.lines.into_iter().map(|Line { level, text }| LineView {
                time_micros: report.time_micros,
                warning: level >= Level::Warn,
                kind: report.kind.clone(),
                entity: Some(report.id.clone()),
                command: report.command.clone(),
                text,
            }));
        }
        lines.split_off(lines.len().saturating_sub(LINES_MAX))
    }
}
