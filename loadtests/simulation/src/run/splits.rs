//! Follows the splits of a run: fires the triggers that wait for their steps, and checks their promises on every sample.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use berth_shared::ids::{NodeId, ShardId};
use berth_shared::part::Part;
use berth_shared::seam::simulation::SplitStep;
use berth_shared::views::report::NodeReport;

use super::Run;
use crate::check::splits::{self, Openings};
use crate::cluster;
use crate::history::Violation;
use crate::majority::Majority;
use crate::plan::{ANOTHER, Action, Cut, How, IT, Moment, Scheduled, Trigger};
use crate::world::Reached;

/// The state of a run that concerns splits.
#[derive(Debug, Default)]
pub(super) struct Splitting {
    pub(super) armed: Vec<(Trigger, Vec<Scheduled>)>,
    /// Actions of fired triggers, with times since the start. Unlike other reactions, they are performed to the millisecond.
    pub(super) aimed: Vec<Scheduled>,
    /// The cuts of [`Action::Isolate`], which give way to scheduled ones.
    pub(super) isolating: Vec<Cut>,
    /// The number of the node on whose present disk each identity is.
    pub(super) disks: BTreeMap<NodeId, usize>,
    /// The node whose disk was replaced by an older copy while another one may lag. It is excused like a lost disk.
    pub(super) restored: Option<usize>,
    pub(super) majority: Majority,
    openings: Openings,
    proposers: BTreeSet<(NodeId, Part)>,
    /// Shards that a split has created, and that have had an owner.
    elected: BTreeSet<ShardId>,
}

impl Splitting {
    /// A shard whose split was proposed, if there is one.
    pub(super) fn proposed(&self) -> Option<ShardId> {
        self.proposers.first().map(|(_, part)| part.shard())
    }
}

impl Run<'_> {
    /// Fires the triggers for the steps that nodes have reached in the last tick.
    pub(super) fn note_split_steps(&mut self) {
        for Reached { host, step, part } in self.world.take_reached() {
            match step {
                SplitStep::Propose => {
                    let number = self.node_number(&host);
                    let nodes = self.splitting.disks.iter().filter(|(_, disk)| Some(**disk) == number);
                    self.splitting.proposers.extend(nodes.map(|(node, _)| (*node, part)));
                }
                SplitStep::OpenMissed => self.count("blank replicas for missed splits"),
                _ => {}
            }
            self.fire(Moment::Step(step), &host, part.shard());
        }
    }

    /// Checks a sample. `reports` has no replicas of a lost history.
    pub(super) fn check_splits(&mut self, reports: &[NodeReport]) {
        let (parts, Splitting { majority, openings, proposers, disks, restored, .. }) =
            (&self.parts, &mut self.splitting);
        majority.look(reports, parts);
        let disk_of = |node: NodeId| disks.get(&node).copied().filter(|disk| Some(*disk) != *restored);
        let found = [
            majority.check(|node, part, births| self.watches[disk_of(node)?].reach(part, births)),
            openings.look(reports, parts),
            splits::owned_twice(reports, parts, proposers),
        ];
        for Violation { promise, what } in found.into_iter().flatten() {
            self.note_broken(Violation::new(promise, format!("at {:.3?}, {what}", self.sim.elapsed())));
        }
        for report in reports {
            for replica in report.replicas.iter().filter(|replica| replica.owns) {
                let is_half = replica.shard.0 >= self.plan.shards && replica.shard != berth_node::shard::SYSTEM_SHARD;
                if is_half && self.splitting.elected.insert(replica.shard) {
                    let host = cluster::node_name(self.splitting.disks[&report.node]);
                    self.note(&format!("{host} is the first owner of shard {}", replica.shard));
                    self.count("splits");
                    self.fire(Moment::Elected, &host, replica.shard);
                }
            }
        }
    }

    /// Performs the actions of fired triggers that are due.
    pub(super) fn perform_aimed(&mut self) -> Result<(), Violation> {
        let now = self.sim.elapsed();
        let due: Vec<Scheduled> = self.splitting.aimed.extract_if(.., |scheduled| scheduled.at <= now).collect();
        due.iter().try_for_each(|scheduled| self.act(&scheduled.action))
    }

    pub(super) fn isolate(&mut self, name: &str, how: How, lasts: Duration) {
        for to in self.unbroken_neighbours(name) {
            if self.node_number(&to).is_some() {
                let cut = Cut { from: name.to_owned(), to, how };
                self.cut(&cut);
                self.splitting.isolating.push(cut.clone());
                self.splitting.aimed.push(Scheduled { at: self.sim.elapsed() + lasts, action: Action::Mend(cut) });
            }
        }
    }

    /// Mends an isolation on the link of `cut`, because a link can only be broken in one way at a time.
    pub(super) fn make_way_for(&mut self, cut: &Cut) {
        let is_on_link =
            |other: &mut Cut| [&other.from, &other.to].iter().all(|end| [&cut.from, &cut.to].contains(end));
        for other in self.splitting.isolating.extract_if(.., is_on_link).collect::<Vec<_>>() {
            self.mend(&other);
        }
    }

    fn fire(&mut self, moment: Moment, host: &str, shard: ShardId) {
        let fired: Vec<_> =
            self.splitting.armed.extract_if(.., |(trigger, _)| trigger.fires(moment, host, shard)).collect();
        for (_, then) in fired {
            let another = self.another(host);
            self.count(&match moment {
                Moment::Step(step) => format!("faults aimed at the step {step:?} of a split"),
                Moment::Elected => "faults aimed at the first election after a split".to_owned(),
            });
            for Scheduled { at, mut action } in then {
                for name in action.hosts_mut() {
                    match name.as_str() {
                        IT => host.clone_into(name),
                        ANOTHER => name.clone_from(&another),
                        _ => {}
                    }
                }
                self.splitting.aimed.push(Scheduled { at: self.sim.elapsed() + at, action });
            }
        }
    }

    /// The next running node after `host`, or itself if there is none.
    fn another(&self, host: &str) -> String {
        let (first, nodes) = (self.node_number(host).unwrap_or(0), self.nodes.borrow());
        let running =
            (1..nodes.len()).map(|offset| (first + offset) % nodes.len()).find(|other| nodes[*other].is_some());
        cluster::node_name(running.unwrap_or(first))
    }
}
