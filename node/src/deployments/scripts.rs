//! Reports the totals of this node's scripts, for the console.

use berth_shared::views::script_view::{CommandView, ScriptsView};

use super::Deployments;
use crate::entity::script::CommandTotals;

impl Deployments {
    pub(super) fn scripts(&self) -> ScriptsView {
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
            commands: host.map_or_default(|host| host.totals()).into_iter().map(command).collect(),
            lines: Vec::new(),
        }
    }
}
