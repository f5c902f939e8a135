//! Reports the totals and the output of this node's scripts, for the console.

use berth_shared::views::script_view::{CommandView, LineView, ScriptsView};

use super::Deployments;
use crate::entity::script::{CommandTotals, Output};

impl Deployments {
    pub(super) fn scripts(&self, lines_after_micros: Option<u64>) -> ScriptsView {
        let command = |CommandTotals { kind, action, runs, processor_time, failures }| CommandView {
            kind,
            command: action,
            runs,
            failures: failures.values().sum(),
            processor_micros: processor_time.as_micros() as u64,
        };
        let line = |Output { time_micros, is_warning, kind, id, action, text }| LineView {
            time_micros,
            warning: is_warning,
            kind,
            entity: id,
            command: action,
            text,
        };
        let host = self.program.host();
        let output = host.zip(lines_after_micros).map(|(host, after)| host.output(after)).unwrap_or_default();
        ScriptsView {
            time_micros: self.seams.clock.wall_micros(),
            commands: host.map(|host| host.totals()).unwrap_or_default().into_iter().map(command).collect(),
            lines: output.into_iter().map(line).collect(),
        }
    }
}
