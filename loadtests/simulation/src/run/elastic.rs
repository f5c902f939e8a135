//! Changes the membership during a run, stops nodes in the middle of a move, and records both for the checks.

use std::collections::BTreeSet;
use std::time::Duration;

use berth_shared::ids::NodeId;
use berth_shared::views::report::{NodeReport, ReplicaReport};

use super::Run;
use crate::cluster;
use crate::history::{Absence, Departure, Violation};
use crate::plan::{Action, Ambush, Flaw, Part, Scheduled, Stop};

/// Replicas of a shard, one of which may be lost.
const REPLICAS: usize = 3;

impl Run<'_> {
    pub(super) fn join(&mut self, name: &str) {
        let Some(number) = self.node_number(name).filter(|_| !self.there.contains(name)) else { return };
        self.changes.joined += 1;
        self.add_node(number);
    }

    /// Drains a node, again after every start, until it has left.
    pub(super) fn leave(&mut self, name: &str) -> Result<(), Violation> {
        let Some(number) = self.node_number(name).filter(|_| self.is_there(name)) else { return Ok(()) };
        if self.leaving.borrow_mut().insert(number) {
            self.changes.left += 1;
        }
        if self.plan.flaw == Some(Flaw::LeavesAtOnce) {
            return self.end_at_once(name, number);
        }
        if let Some(node) = &self.nodes.borrow()[number] {
            node.drain();
        }
        Ok(())
    }

    fn end_at_once(&mut self, name: &str, number: usize) -> Result<(), Violation> {
        let last = self.nodes.borrow()[number].as_ref().and_then(|node| node.report());
        self.stop(name, Stop::Wipe)?;
        let Some(last) = last else { return Ok(()) };
        self.departures.borrow_mut().push((number, Departure { node: last.node, hosted: vec![], counted_on: vec![] }));
        self.note_departures();
        Ok(())
    }

    pub(super) fn cut_gossip(&mut self, name: &str, is_cut: bool) {
        let Some(number) = self.node_number(name) else { return };
        self.gossip.borrow().set_cut(&cluster::peer_address(number), is_cut);
        if is_cut {
            self.goes_away(name);
        } else {
            self.comes_back(name);
        }
    }

    /// True if the host was added and has not left.
    pub(super) fn is_there(&self, name: &str) -> bool {
        let has_left = |number| self.departures.borrow().iter().any(|(other, _)| *other == number);
        self.there.contains(name) && !self.node_number(name).is_some_and(has_left)
    }

    /// Number of the node on host `name`, or `None` for other hosts.
    pub(super) fn node_number(&self, name: &str) -> Option<usize> {
        (0..self.plan.machines.len()).find(|number| cluster::node_name(*number) == name)
    }

    /// Begins an absence: some hosts may not hear this one.
    pub(super) fn goes_away(&mut self, name: &str) {
        let from = self.now();
        self.away.push(Absence { host: name.to_owned(), from, until: from });
    }

    /// Ends any one absence of the host. Which one does not matter, because the check joins overlapping ones.
    pub(super) fn comes_back(&mut self, name: &str) {
        let Some(place) = self.away.iter().position(|absence| absence.host == name) else { return };
        let absence = self.away.remove(place);
        self.changes.absences.push(Absence { until: self.now(), ..absence });
    }

    /// Reacts to the latest reports: triggers ambushes, lets nodes return or lose their disk, and performs actions that are due.
    pub(super) fn follow_up(&mut self) -> Result<(), Violation> {
        let now = self.sim.elapsed();
        self.react_to_situations();
        self.perform_incidents()?;
        let ambushes = std::mem::take(&mut self.ambushes);
        for ambush in ambushes {
            let victims = self.victims(&ambush);
            if victims.is_empty() {
                self.ambushes.push(ambush);
                continue;
            }
            let Ambush { step, part, how, after, down } = ambush;
            let (stop_at, mut start_at) = (now + after, now + after);
            for host in victims {
                self.note(&format!("at {step} the {part:?} is {host}"));
                start_at += down;
                self.soon.push(Scheduled { at: stop_at, action: Action::Stop { host: host.clone(), how } });
                self.soon.push(Scheduled { at: start_at, action: Action::Start { host } });
            }
        }
        let returning = std::mem::take(&mut self.returning);
        for (host, ambush) in returning {
            if self.come_back(&host, Stop::Kill)? {
                self.ambushes.push(ambush);
            } else {
                self.returning.push((host, ambush));
            }
        }
        let replacing = std::mem::take(&mut self.replacing);
        for (host, down) in replacing {
            if self.may_lose(&host) {
                self.act(&Action::Stop { host: host.clone(), how: Stop::Wipe })?;
                self.soon.push(Scheduled { at: now + down, action: Action::Start { host } });
            } else {
                self.replacing.push((host, down));
            }
        }
        let (due, soon) = std::mem::take(&mut self.soon).into_iter().partition(|scheduled| scheduled.at <= now);
        self.soon = soon;
        let due: Vec<Scheduled> = due;
        due.iter().try_for_each(|scheduled| self.act(&scheduled.action))
    }

    /// Restarts a node on what `how` leaves of its disk if it has left, and returns whether it has.
    pub(super) fn come_back(&mut self, name: &str, how: Stop) -> Result<bool, Violation> {
        let number = self.node_number(name);
        let mut departures = self.departures.borrow_mut();
        let seen = &departures[..self.departed];
        let Some(place) = seen.iter().position(|(left, _)| Some(*left) == number) else { return Ok(false) };
        let (number, departure) = departures.remove(place);
        drop(departures);
        self.returned.push(departure);
        self.departed -= 1;
        self.leaving.borrow_mut().remove(&number);
        self.changes.joined += 1;
        self.stop(name, how)?;
        self.start(name);
        Ok(true)
    }

    /// The hosts that the ambush stops, if a shard is at its step.
    fn victims(&self, ambush: &Ambush) -> Vec<String> {
        let Some((host, others)) = self.victim(ambush) else { return Vec::new() };
        std::iter::once(host).chain(others).collect()
    }

    /// The first host to stop, and the others that stop with it.
    fn victim(&self, ambush: &Ambush) -> Option<(String, Vec<String>)> {
        let node = if ambush.step == Ambush::REPLAY { self.replaying()? } else { self.taking_part(ambush)? };
        let host = self.host_of(node)?;
        let others = self.reports.iter().filter_map(|report| self.host_of(report.node));
        let others = others.filter(|other| ambush.part == Part::Everybody && *other != host).collect();
        Some((host, others))
    }

    /// The node in the ambush's part, if a move is at its step.
    fn taking_part(&self, ambush: &Ambush) -> Option<NodeId> {
        self.reports.iter().find_map(|report| {
            report.replicas.iter().find_map(|replica| {
                let movement = replica.movement.as_ref().filter(|movement| movement.step == ambush.step)?;
                Some(match ambush.part {
                    Part::Source => report.node,
                    Part::Target | Part::Everybody => movement.target,
                    Part::Third => {
                        *replica.voters.iter().find(|node| **node != report.node && **node != movement.target)?
                    }
                })
            })
        })
    }

    /// A node that knows itself as the only voter of a shard that another node owns.
    fn replaying(&self) -> Option<NodeId> {
        let owns =
            |report: &NodeReport, shard| report.replicas.iter().any(|replica| replica.shard == shard && replica.owns);
        let is_replaying = |report: &&NodeReport| {
            let mut alone = report.replicas.iter().filter(|replica| replica.voters == [report.node]);
            alone
                .any(|replica| self.reports.iter().any(|other| other.node != report.node && owns(other, replica.shard)))
        };
        self.reports.iter().find(is_replaying).map(|report| report.node)
    }

    pub(super) fn host_of(&self, node: NodeId) -> Option<String> {
        let report = self.reports.iter().find(|report| report.node == node)?;
        report.address.split_once(':').map(|(host, _)| host.to_owned())
    }

    /// True if the node's disk can be lost without loss of data: in each of its groups, all voters run and agree on the voters.
    fn may_lose(&self, name: &str) -> bool {
        let is_it = |report: &&NodeReport| report.address.split_once(':').is_some_and(|(host, _)| host == name);
        let Some(victim) = self.reports.iter().find(is_it) else { return false };
        let replicas = self.reports.iter().flat_map(|report| &report.replicas);
        let mut of_groups = replicas.filter(|replica| replica.voters.contains(&victim.node));
        self.is_there(name) && of_groups.all(|replica| self.is_whole(replica))
    }

    pub(super) fn is_whole(&self, of: &ReplicaReport) -> bool {
        let voters: BTreeSet<NodeId> = of.voters.iter().copied().collect();
        let agrees = |node: &NodeId| {
            let report = self.reports.iter().find(|report| report.node == *node);
            report.and_then(|report| replica(report, of.shard)).is_some_and(|replica| {
                !replica.is_joint && replica.voters.iter().copied().collect::<BTreeSet<_>>() == voters
            })
        };
        voters.len() >= REPLICAS && voters.iter().all(agrees)
    }

    /// Checks that no shard has lost a vote since the last sample.
    pub(super) fn check_voters(&mut self, reports: &[NodeReport]) {
        let wanted = self.nodes.borrow().iter().flatten().filter_map(|node| Some(node.plan()?.replicas)).min();
        let Some(wanted) = wanted else { return };
        let may_resign = |node: NodeId| {
            let number = self.splitting.disks.get(&node);
            self.plan.may_shrink() && number.is_some_and(|number| self.leaving.borrow().contains(number))
        };
        if let Some(Violation { promise, what }) = self.voters.look(reports, wanted.into(), may_resign) {
            self.note_broken(Violation::new(promise, format!("at {:.3?}, {what}", self.sim.elapsed())));
        }
    }

    /// Records for new departures which owners still have the node as a member.
    pub(super) fn note_departures(&mut self) {
        for (_, departure) in self.departures.borrow_mut().iter_mut().skip(self.departed) {
            self.departed += 1;
            let owned = self.reports.iter().flat_map(|report| &report.replicas).filter(|replica| replica.owns);
            let counts = |replica: &&ReplicaReport| {
                replica.voters.contains(&departure.node) || replica.learners.contains(&departure.node)
            };
            departure.counted_on = owned.filter(counts).map(|replica| replica.shard).collect();
        }
    }

    fn unrested(&self) -> Vec<Violation> {
        let splits = self.history.lock().splits;
        let mut wrong = Vec::from_iter(crate::check::splits::unfinished(&self.parts, splits));
        let shards = crate::check::splits::count(&self.parts, splits);
        if self.is_shifted() && !self.has_event_logs {
            wrong.extend(crate::check::unfollowed(&self.reports, shards));
        } else {
            wrong.extend(crate::check::unplaced(&self.reports, shards, &self.stretching.sites, &self.seats()));
            wrong.extend(self.lasting_shifts());
        }
        wrong.extend(crate::check::incomplete(&self.reports));
        wrong.extend(self.unraised());
        wrong.extend(self.unrepaired());
        wrong
    }

    /// Steps until every shard is placed as planned and all draining nodes have left, or fails after `patience`.
    pub(super) fn come_to_rest(&mut self, patience: Duration) -> Result<(), Violation> {
        let until = self.sim.elapsed() + patience;
        loop {
            let have_left = self.leaving.borrow().len() == self.departures.borrow().len();
            if have_left && self.scripts.running() == 0 && self.unrested().is_empty() {
                self.note("everything is where it should be");
                return Ok(());
            }
            if self.sim.elapsed() > until {
                let staying: Vec<usize> = self.leaving.borrow().iter().copied().collect();
                let wrong = self.unrested();
                for report in &self.reports {
                    for ReplicaReport { shard, owns, voters, learners, .. } in &report.replicas {
                        tracing::info!(node = ?report.node, %shard, owns, ?voters, ?learners, "not at rest");
                    }
                }
                let splits = self.history.lock().splits;
                if let Some(violation) = crate::check::splits::unfinished(&self.parts, splits) {
                    self.note_broken(violation);
                }
                let what = match self.scripts.running() {
                    0 => format!("of the nodes {staying:?} not all leave, or shards are elsewhere: {wrong:?}"),
                    running => format!("{running} scripts or requests to split do not end; besides, {wrong:?}"),
                };
                return Err(Violation::new("comes to rest", what));
            }
            for _ in 0..STEPS_PER_CHECK {
                self.step()?;
                self.take_ends(true)?;
            }
        }
    }
}

/// Steps between two checks whether the cluster is at rest.
const STEPS_PER_CHECK: u64 = 48;

fn replica(report: &NodeReport, shard: berth_shared::ids::ShardId) -> Option<&ReplicaReport> {
    report.replicas.iter().find(|replica| replica.shard == shard)
}
