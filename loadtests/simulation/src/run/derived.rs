//! Switches the feed and the indexes of nodes on and off, and has all replicas inspected at the end.

use std::time::Duration;

use super::Run;
use crate::cluster;
use crate::history::Violation;
use crate::plan::Stop;

/// Host of the client that asks each replica.
pub(super) const INSPECTOR: &str = "inspector";

impl Run<'_> {
    /// Changes the settings of a node, and restarts it if it runs.
    pub(super) fn declare(&mut self, name: &str, is_on: bool) -> Result<(), Violation> {
        let Some(number) = self.node_number(name).filter(|number| self.declares.borrow()[*number] != is_on) else {
            return Ok(());
        };
        self.declares.borrow_mut()[number] = is_on;
        self.history.lock().derived.was_off = true;
        if self.is_there(name) && self.sim.is_host_running(name) {
            self.count(if is_on { "restarts that add the feed and indexes" } else { "restarts that remove them" });
            self.stop(name, Stop::Kill)?;
            self.start(name);
        }
        Ok(())
    }

    /// Records the indexes of all replicas of a cluster that is at rest, and waits until it is at rest again.
    pub(super) fn inspect_replicas(&mut self, timeout: Duration) -> Result<(), Violation> {
        if self.plan.derived.is_none() {
            return Ok(());
        }
        let (reports, parts) = (self.reports.clone(), self.parts.clone());
        self.run_client(INSPECTOR, cluster::gateway_address(0), async move |client| {
            for report in &reports {
                client.inspect(report, &parts[&report.node], timeout / 4).await;
            }
        })?;
        self.come_to_rest(timeout)
    }
}
