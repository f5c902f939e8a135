//! Lets a directed plan follow what happens in its run: names hosts by their roles, waits for situations, and ends the run once
//! it has shown what it was to show.

use std::collections::BTreeMap;

use berth_shared::ids::ShardId;

use super::Run;
use crate::check;
use crate::history::{History, Violation};
use crate::plan::{Action, FOLLOWERS, OWNER, Scheduled};
use crate::situation::Situation;

/// Steps between two checks whether the run may stop early.
const STEPS_PER_CHECK: u64 = 250;

/// Gives the roles to `hosts`, of which the owner is the first.
pub(super) fn roles(hosts: impl Iterator<Item = String>) -> BTreeMap<&'static str, String> {
    std::iter::once(OWNER).chain(FOLLOWERS).zip(hosts).collect()
}

impl Run<'_> {
    pub(super) fn assign_roles(&mut self, shard: ShardId) {
        let owned = self.reports.iter().find_map(|report| {
            let replica = report.replicas.iter().find(|replica| replica.shard == shard && replica.owns)?;
            Some((report.node, &replica.voters))
        });
        let Some((owner, voters)) = owned else { return };
        let nodes = std::iter::once(owner).chain(voters.iter().copied().filter(|voter| *voter != owner));
        let assigned = roles(nodes.filter_map(|node| self.host_of(node)));
        if assigned.len() == self.roles.len() {
            self.roles = assigned;
            (0..self.plan.machines.len()).for_each(|number| self.set_clock_rate(number));
        }
    }

    pub(super) fn expect_owner(&mut self, host: &str, owns: bool) {
        let reports = self.reports.iter().filter(|report| self.host_of(report.node).as_deref() == Some(host));
        let owned = reports.flat_map(|report| &report.replicas).filter(|replica| replica.owns).count();
        if (owned > 0) != owns {
            let what = format!("{host} owns {owned} shards at {:.3?}", self.sim.elapsed());
            self.note_broken(Violation::new("giving way", what));
        }
    }

    /// The action with hosts in place of roles.
    pub(super) fn with_hosts(&self, action: &Action) -> Action {
        let mut action = action.clone();
        for name in action.hosts_mut() {
            if let Some(host) = self.roles.get(name.as_str()) {
                name.clone_from(host);
            }
        }
        action
    }

    pub(super) fn note_situations(&mut self) {
        self.situations.borrow_mut().extend(Situation::in_reports(&self.reports));
    }

    /// Schedules the actions that wait for a situation which the latest reports show.
    pub(super) fn react_to_situations(&mut self) {
        let (now, seen) = (self.sim.elapsed(), Situation::in_reports(&self.reports));
        for (_, then) in self.awaited.extract_if(.., |(situation, _)| seen.contains(situation)) {
            self.soon.extend(then.into_iter().map(|Scheduled { at, action }| Scheduled { at: now + at, action }));
        }
    }

    /// True if the promise at which the plan stops is known to be broken.
    pub(super) fn may_stop_early(&self) -> bool {
        let Some(promise) = self.plan.stops_at.filter(|_| self.steps.is_multiple_of(STEPS_PER_CHECK)) else {
            return false;
        };
        let mut observed = self.observer.observed().clone();
        observed.departures = self.departures.borrow().iter().map(|(_, departure)| departure.clone()).collect();
        let violations = check::beginning(&History { observed, ..History::default() });
        violations.iter().any(|violation| violation.promise == promise)
            || self.watches.iter().any(|watch| watch.has_seen_broken(promise))
            || self.broken.iter().chain(&self.scripts.violations()).any(|violation| violation.promise == promise)
    }
}
