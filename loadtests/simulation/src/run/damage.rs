//! Damages the disks of a run, one node at a time, and checks that nodes repair exactly those.

use std::collections::BTreeMap;
use std::time::Duration;

use berth_shared::seam::random::SeededRandom;
use berth_shared::views::report::NodeState;

use super::Run;
use crate::audit::journal;
use crate::check::repairs::{END_IS_RECORDED, HEALS, false_alarm};
use crate::history::Violation;
use crate::plan::damage::{Harm, Incident};
use crate::plan::{Action, Scheduled, Stop};
use crate::{cluster, damage};

/// Time in which a node must have recorded a synced batch: the promised second, and the pauses of its disk.
const RECORDED_WITHIN: Duration = Duration::from_millis(1050);
/// Pause before an incident that found nothing to damage tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// A node that ends more often than this over its damage is in a loop.
const ENDS_MAX: u32 = 4;
const KEPT_PREFIX: &str = "damaged.";

/// The state of a run that concerns damage.
#[derive(Debug, Default)]
pub(super) struct Damaging {
    /// Incidents, each with the time before which it is not tried.
    pub(super) waiting: Vec<(Duration, Incident)>,
    /// The node that has not recovered from an incident yet.
    victim: Option<Victim>,
    /// How often each node has ended over damage.
    ends: BTreeMap<usize, u32>,
    /// For each running node, a time and the last batch that its journal had synced then.
    synced: BTreeMap<usize, (Duration, u64)>,
}

#[derive(Clone, Copy, Debug)]
struct Victim {
    number: usize,
    /// True if its disk does not show the damage. Only the end of the run then shows whether it has recovered.
    has_changed_event: bool,
    repair_began: Option<Duration>,
}

impl Run<'_> {
    /// Performs the incidents that need not wait any longer.
    pub(super) fn perform_incidents(&mut self) -> Result<(), Violation> {
        for (mut not_before, incident) in std::mem::take(&mut self.damaging.waiting) {
            let Some(number) = self.node_number(&incident.host) else { continue };
            if self.sim.elapsed() >= not_before && self.is_due(number, &incident) {
                if self.perform(number, &incident)? {
                    continue;
                }
                not_before = self.sim.elapsed() + RETRY_PAUSE;
            }
            self.damaging.waiting.push((not_before, incident));
        }
        Ok(())
    }

    fn is_due(&self, number: usize, incident: &Incident) -> bool {
        match (self.damaging.victim, incident.into_repair) {
            (Some(victim), Some(delay)) => {
                victim.number == number && victim.repair_began.is_some_and(|began| began + delay <= self.sim.elapsed())
            }
            (Some(_), None) => false,
            (None, into_repair) => into_repair.is_none(),
        }
    }

    /// Returns false if the disk has nothing to damage yet.
    fn perform(&mut self, number: usize, incident: &Incident) -> Result<bool, Violation> {
        let Incident { host, harm, outage, into_repair } = incident;
        let seed = self.plan.seed ^ self.now();
        if let Some((how, down)) = *outage {
            let copy = self.disks.borrow()[number].process_killed();
            if harm.is_some_and(|harm| damage::inflict(&copy, harm, &SeededRandom::new(seed)).is_none()) {
                return Ok(false);
            }
            self.act(&Action::Stop { host: host.clone(), how })?;
            self.soon.push(Scheduled { at: self.sim.elapsed() + down, action: Action::Start { host: host.clone() } });
        }
        let (Some(harm), disk) = (*harm, self.disks.borrow()[number].clone()) else { return Ok(true) };
        // The writes that change an event are not the node's.
        disk.set_watcher(None);
        let damaged = damage::inflict(&disk, harm, &SeededRandom::new(seed));
        disk.set_watcher(Some(self.watches[number].clone()));
        let Some(file) = damaged else { return Ok(false) };
        self.note(&format!("{file} of {host} is damaged: {harm:?}"));
        self.watches[number].note_damage();
        self.rotten.borrow_mut().insert(number);
        let has_changed_event = harm == Harm::ChangedEvent;
        self.damaging.victim.get_or_insert(Victim { number, has_changed_event, repair_began: None });

        let words = file.split('.').map(|word| if word.parse::<u32>().is_ok() { "N" } else { word });
        self.count(&format!("damage to {}", words.collect::<Vec<_>>().join(".")));
        self.count(&format!("damage of the kind {harm:?}"));
        let is_running = self.sim.is_host_running(host.as_str());
        self.count(if is_running { "damage under a running node" } else { "damage at rest" });
        if into_repair.is_some() {
            self.count("damage during a repair");
        }
        Ok(true)
    }

    /// Starts a node again that has ended over its damage, as a supervisor does.
    pub(super) fn restart_damaged(&mut self, number: usize, message: &str) -> Result<(), Violation> {
        let (name, ends) = (cluster::node_name(number), self.damaging.ends.entry(number).or_default());
        *ends += 1;
        if *ends > ENDS_MAX {
            return Err(Violation::new(HEALS, format!("{name} ends again and again: {message}")));
        }
        self.note(&format!("{name} has ended over its damage: {message}"));
        self.count("processes ended by damage");
        self.stop(&name, Stop::Kill)?;
        self.start(&name);
        Ok(())
    }

    /// Checks a sample: only nodes with damage repair anything or report a fault.
    pub(super) fn check_repairs(&mut self) {
        let now = self.sim.elapsed();
        // The owner reports that replicas differ, whichever of them is wrong.
        let may_differ = self.damaging.victim.is_some_and(|victim| victim.has_changed_event);
        for number in 0..self.plan.machines.len() {
            let host = self.world.hosts()[number].clone();
            if !self.rotten.borrow().contains(&number) {
                let faults = if may_differ { Vec::new() } else { self.disk_faults(number) };
                // A simulated process outlives its power for a moment, in which all reads fail.
                let has_power = !self.disks.borrow()[number].power_is_off();
                if let Some(violation) = false_alarm(&host, &faults).filter(|_| has_power) {
                    self.note_broken(violation);
                }
            } else if host.take_repair() {
                self.count("steps of repairs");
                if let Some(victim) = &mut self.damaging.victim {
                    victim.repair_began.get_or_insert(now);
                }
            }
        }
        if let Some(Victim { number, .. }) = self.damaging.victim.filter(|victim| self.has_recovered(*victim)) {
            self.note(&format!("{} has recovered from its damage", cluster::node_name(number)));
            self.damaging.victim = None;
            self.rotten.borrow_mut().remove(&number);
            self.watches[number].note_sound(&self.disks.borrow()[number]);
        }
        // Other plans have disks that are slow or full.
        if self.plan.has_incidents() {
            (0..self.plan.machines.len()).for_each(|number| self.check_recorded_end(number));
        }
    }

    fn has_recovered(&self, victim: Victim) -> bool {
        let mut replicas = self.reports.iter().flat_map(|report| &report.replicas);
        let disk = &self.disks.borrow()[victim.number];
        !victim.has_changed_event
            && !damage::may_need_repair(disk)
            && self.reports.len() == self.nodes.borrow().iter().flatten().count()
            && self.reports.iter().all(|report| report.state == NodeState::Ready)
            && self.nodes.borrow()[victim.number].is_some()
            && !self.world.hosts()[victim.number].is_mute()
            && replicas.all(|replica| self.is_whole(replica))
            && self.unrepaired().is_empty()
    }

    /// Damage spares the batches after the recorded end, so this checks that they are those of the last second.
    fn check_recorded_end(&mut self, number: usize) {
        let now = self.sim.elapsed();
        let Some(last) = self.watches[number].last_batch() else {
            self.damaging.synced.remove(&number);
            return;
        };
        let (since, batch) = *self.damaging.synced.entry(number).or_insert((now, last));
        if now < since + RECORDED_WITHIN {
            return;
        }
        self.damaging.synced.remove(&number);
        let disk = self.disks.borrow()[number].clone();
        let end = journal::recorded_end(&disk);
        if end < Some(batch) && disk.damaged_files().is_empty() {
            let name = cluster::node_name(number);
            let what = format!("{name} had synced batch {batch} at {since:.3?}, and has recorded {end:?} at {now:.3?}");
            self.note_broken(Violation::new(END_IS_RECORDED, what));
        }
    }

    /// What is left of damage on the running nodes: faults, kept files, and damaged bytes that a scrub should find.
    pub(super) fn unrepaired(&self) -> Vec<Violation> {
        let mut left = Vec::new();
        for (number, disk) in self.disks.borrow().iter().enumerate() {
            let mut found = self.disk_faults(number);
            if self.rotten.borrow().contains(&number) && self.is_there(&cluster::node_name(number)) {
                found.extend(disk.file_names().into_iter().filter(|name| name.starts_with(KEPT_PREFIX)));
            }
            left.extend(found.into_iter().map(|what| (number, what)));
        }
        if let Some(Victim { number, .. }) = self.damaging.victim.filter(|_| left.is_empty()) {
            left.extend(damage::check_used_bytes(&self.disks.borrow()[number]).err().map(|what| (number, what)));
        }
        let violation = |(number, what)| Violation::new(HEALS, format!("{}: {what}", cluster::node_name(number)));
        left.into_iter().map(violation).collect()
    }

    /// Has the events of every replica read, in a cluster that is at rest. Content hashes do not show what a store has lost.
    pub(super) fn inspect_events(&mut self, timeout: Duration) -> Result<(), Violation> {
        if !self.plan.has_incidents() {
            return Ok(());
        }
        let (reports, parts) = (self.reports.clone(), self.parts.clone());
        self.start_script(Box::new(move |client| {
            Box::pin(async move { client.compare_events(&reports, &parts, timeout / 2).await })
        }));
        self.come_to_rest(timeout)
    }

    fn disk_faults(&self, number: usize) -> Vec<String> {
        self.nodes.borrow()[number].as_ref().map_or_default(|node| node.disk_faults())
    }
}
