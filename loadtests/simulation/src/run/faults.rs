//! Injects the faults of a plan, and heals them.

use std::io;

use berth_node::disk::Faults;
use berth_shared::ids::ShardId;

use super::Run;
use crate::cluster;
use crate::history::Violation;
use crate::plan::{Action, Cut, DiskFault, How, Mishaps, Stop};

/// A wall clock that is wrong by this much has been stepped.
const STEP_MICROS_MIN: u64 = 3_000_000_000;

impl Run<'_> {
    pub(super) fn act(&mut self, action: &Action) -> Result<(), Violation> {
        let action = &self.with_hosts(action);
        self.note(&format!("{action:?}"));
        if let Some(fault) = action.fault() {
            self.count(fault);
        }
        match action {
            Action::Stop { host, how } => self.stop(host, *how)?,
            Action::PowerGoesAfter { host, writes } => {
                if let Some(number) = self.node_number(host) {
                    self.disks.borrow()[number].cut_power_after(*writes);
                }
            }
            Action::DiskFails { host, how } => {
                if let Some(number) = self.node_number(host) {
                    self.disks.borrow()[number].set_faults(faults(*how));
                    self.failing.borrow_mut().insert(number);
                }
            }
            Action::Start { host } => self.start(host),
            Action::Cut(cut) => self.cut(cut),
            Action::Mend(cut) => self.mend(cut),
            Action::Block { from, to } => self.block(from, to),
            Action::Delay { from, to, by } => self.world.host(to).delays.lock().push((from.clone(), *by)),
            Action::StopAccepting { host } => self.stop_accepting(host),
            Action::ExpectOwner { host, owns } => self.expect_owner(host, *owns),
            Action::ExpectCopies { host, count } => self.expect_copies(host, *count),
            Action::SlowCopies { host, chunk_time } => *self.world.host(host).chunk_time.lock() = *chunk_time,
            Action::SlowDisk { host, pause_max } => self.world.host(host).set_disk_pause_max(*pause_max),
            Action::Join { host } => self.join(host),
            Action::Leave { host } => self.leave(host)?,
            Action::Return { host, ambush } => self.returning.push((host.clone(), ambush.clone())),
            Action::Replace { host, down } => self.replacing.push((host.clone(), *down)),
            Action::CutGossip { host } => self.cut_gossip(host, true),
            Action::MendGossip { host } => self.cut_gossip(host, false),
            Action::Lose { per_million } => self.sim.set_fail_rate(f64::from(*per_million) / 1e6),
            Action::Repeat { host, percent } => self.world.host(host).set_repeats_percent(*percent),
            Action::Mishaps(mishaps) => *self.world.mishaps.lock() = *mishaps,
            Action::SetWallClock { host, offset_micros } => self.set_wall_clock(host, *offset_micros),
            Action::Ambush(ambush) => self.ambushes.push(ambush.clone()),
            Action::Damage(incident) => self.damaging.waiting.push((self.sim.elapsed(), incident.clone())),
            Action::Strike { host, strikes } => {
                if let Some(number) = self.node_number(host) {
                    self.watches[number].arm(strikes);
                }
            }
            Action::LimitDisk { host, room_bytes } => self.limit_disk(host, *room_bytes),
            Action::LimitDisks { room_bytes } => self.limit_disks(*room_bytes),
            Action::Declare { host, is_on } => self.declare(host, *is_on)?,
            Action::SetRoundTrip { host, round_trip } => self.set_round_trip(host, *round_trip),
            Action::SetReplicas { host, replicas } => self.set_replicas(host, *replicas),
            Action::AssignRoles => self.assign_roles(ShardId(0)),
            Action::AssignRolesOf(shard) => self.assign_roles(*shard),
            Action::PauseClients { lasts } => {
                self.world.host(cluster::CLIENTS).pause_until(self.sim.elapsed() + *lasts);
            }
            Action::When { situation, then } => self.awaited.push((*situation, then.clone())),
            Action::Split { to } => self.split(*to),
            Action::On { trigger, then } => self.splitting.armed.push((trigger.clone(), then.clone())),
            Action::Isolate { host, how, lasts } => self.isolate(host, *how, *lasts),
            Action::Withhold(filter) => {
                let until = self.heal_at.min(self.sim.elapsed() + filter.lasts);
                self.world.host(&filter.to).filter_until(filter.clone(), until);
            }
            Action::CopyDisk { host } => self.copy_disk(host),
            Action::RestoreDisk { host } => self.restore_disk(host)?,
            Action::Script(script) => self.start_script(Box::new(script.call)),
        }
        Ok(())
    }

    pub(super) fn heal(&mut self) -> Result<(), Violation> {
        self.note("everything is mended");
        for cut in self.cuts.clone() {
            self.mend(&cut);
        }
        for host in self.world.hosts() {
            host.blocked.lock().clear();
            host.delays.lock().clear();
            host.refusing.lock().clear();
            *host.chunk_time.lock() = std::time::Duration::ZERO;
        }
        self.sim.set_fail_rate(0.0);
        *self.world.mishaps.lock() = Mishaps::default();
        let happened = std::mem::take(&mut *self.world.happened.lock());
        happened.into_iter().for_each(|mishap| self.count(mishap));
        self.world.hosts().iter().for_each(|host| host.set_repeats_percent(0));
        (self.ambushes, self.replacing, self.soon) = (Vec::new(), Vec::new(), Vec::new());
        self.returning.clear();
        self.awaited.clear();
        self.damaging.waiting.clear();
        (self.splitting.armed, self.splitting.aimed) = (Vec::new(), Vec::new());
        self.watches.iter().for_each(|watch| watch.disarm());
        self.enlarge_disks()?;
        for number in 0..self.plan.machines.len() {
            let name = cluster::node_name(number);
            if !self.is_there(&name) {
                continue;
            }
            self.declare(&name, self.plan.derived.is_some())?;
            self.cut_gossip(&name, false);
            self.gossip.borrow().set_deaf(&cluster::peer_address(number), false);
            self.world.host(&name).set_disk_pause_max(self.plan.machines[number].disk_pause_max);
            if self.failing.borrow().contains(&number) || self.disks.borrow()[number].power_is_off() {
                self.stop(&name, Stop::PowerCut)?;
            }
            self.start(&name);
        }
        (0..self.plan.gateways).for_each(|number| self.start(&cluster::gateway_name(number)));
        Ok(())
    }

    /// Counts a start that overlaps with another fault.
    pub(super) fn count_start(&mut self, name: &str) {
        let Some(number) = self.node_number(name) else { return };
        if self.is_stepped(name) {
            self.count_step("starts with a stepped clock", name);
        }
        if self.capacities.contains_key(&number) {
            self.count("starts on a small disk");
        }
    }

    fn set_wall_clock(&mut self, name: &str, offset_micros: i64) {
        let was_stepped = self.is_stepped(name);
        self.world.host(name).set_wall_offset(offset_micros);
        self.history.lock().calls.has_clock_step = true;
        if self.node_number(name).is_none() || !self.is_there(name) || !self.sim.is_host_running(name) {
            return;
        }
        if self.is_stepped(name) {
            self.count_step("clock steps of a running node", name);
        } else if was_stepped {
            self.count("corrections of a stepped clock");
        }
    }

    fn is_stepped(&self, name: &str) -> bool {
        self.world.host(name).wall_offset_micros().unsigned_abs() >= STEP_MICROS_MIN
    }

    /// Counts a fault with the clock of `name`, by the state of the other nodes at that moment.
    fn count_step(&mut self, fault: &str, name: &str) {
        let others: Vec<String> = (0..cluster::NODES).map(cluster::node_name).filter(|other| other != name).collect();
        let circumstances = if others.iter().all(|other| self.is_stepped(other)) {
            ", like all others"
        } else if others.iter().any(|other| !self.sim.is_host_running(other.as_str())) {
            ", while another node is away"
        } else {
            ""
        };
        self.count(&format!("{fault}{circumstances}"));
    }

    pub(super) fn cut(&mut self, cut: &Cut) {
        if !self.is_there(&cut.from) || !self.is_there(&cut.to) {
            return;
        }
        self.make_way_for(cut);
        let (from, to) = (cut.from.as_str(), cut.to.as_str());
        match cut.how {
            How::Both => self.sim.partition(from, to),
            How::OneWay => self.sim.partition_oneway(from, to),
            How::Held => self.sim.hold(from, to),
        }
        [from, to].iter().for_each(|host| self.goes_away(host));
        self.cuts.push(cut.clone());
    }

    /// Real gossip is answered on the connections of the answering node. So a node that no other one can call hears none.
    fn block(&self, from: &str, to: &str) {
        self.world.host(from).blocked.lock().insert(to.to_owned());

        let mut others = (0..self.plan.machines.len()).map(cluster::node_name).filter(|other| other != to);
        if let Some(number) = self.node_number(to)
            && others.all(|other| self.world.host(&other).is_blocked_from(to))
        {
            self.gossip.borrow().set_deaf(&cluster::peer_address(number), true);
        }
    }

    fn stop_accepting(&self, name: &str) {
        for caller in self.world.hosts() {
            caller.refusing.lock().insert(name.to_owned());
        }
    }

    pub(super) fn mend(&mut self, cut: &Cut) {
        if !self.cuts.contains(cut) {
            return;
        }
        let (from, to) = (cut.from.as_str(), cut.to.as_str());
        match cut.how {
            How::Both => self.sim.repair(from, to),
            How::OneWay => self.sim.repair_oneway(from, to),
            How::Held => self.sim.release(from, to),
        }
        [from, to].iter().for_each(|host| self.comes_back(host));
        self.cuts.retain(|other| other != cut);
    }
}

fn faults(how: DiskFault) -> Faults {
    match how {
        DiskFault::Full => Faults { write: Some(io::ErrorKind::StorageFull), ..Faults::default() },
        DiskFault::SyncFails => Faults { sync: Some(io::ErrorKind::Other), ..Faults::default() },
    }
}
