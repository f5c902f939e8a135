//! Changes the nodes' `cluster.replicas` during a run, and checks that all shards end with that many voters.

use super::Run;
use crate::history::Violation;

impl Run<'_> {
    pub(super) fn set_replicas(&mut self, name: &str, replicas: u16) {
        let Some(number) = self.node_number(name) else { return };
        self.changes.raised += u64::from(self.wanted_replicas().is_some_and(|before| replicas > before));
        self.replicas.borrow_mut()[number] = Some(replicas);
    }

    /// Finds a shard that does not have the highest number of replicas that the plan has set.
    pub(super) fn unraised(&self) -> Option<Violation> {
        let wanted = usize::from(self.wanted_replicas()?);
        let mut replicas = self.reports.iter().flat_map(|report| &report.replicas);
        let other = replicas.find(|replica| replica.voters.len() != wanted)?;
        let what = format!("shard {} has {} voters instead of {wanted}", other.shard, other.voters.len());
        Some(Violation::new("replicas rise", what))
    }

    fn wanted_replicas(&self) -> Option<u16> {
        self.replicas.borrow().iter().flatten().copied().max()
    }
}
