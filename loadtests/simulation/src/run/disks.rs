//! Gives nodes their disks, limits their size, and collects what the watchers of the disks have seen.

use std::sync::atomic::Ordering;

use berth_node::disk::{Disk, Faults, SimulatedDisk};
use berth_shared::seam::simulation::Phase;

use super::Run;
use crate::cluster;
use crate::history::Violation;
use crate::plan::{Action, Flaw, Scheduled, Stop};
use crate::watch::{DURABLE, LOGS_ARE_PURGED, NO_NEEDLESS_COPY};

impl Run<'_> {
    /// Sets the disk of a node's next process. `how` is the way in which the last one ended.
    pub(super) fn put_disk(&mut self, number: usize, disk: SimulatedDisk, how: Stop) {
        self.failing.borrow_mut().remove(&number);
        if how == Stop::Wipe {
            self.splitting.disks.retain(|_, disk| *disk != number);
        }
        disk.set_faults(Faults { sync_lies: self.plan.flaw == Some(Flaw::DisksForget), ..Faults::default() });
        disk.make_sparse();
        disk.set_capacity(self.capacities.get(&number).copied());
        self.watches[number].attach(&disk, how);
        self.disks.borrow_mut()[number] = disk;
    }

    pub(super) fn copy_disk(&mut self, name: &str) {
        let Some(number) = self.node_number(name) else { return };
        self.copies.insert(number, self.disks.borrow()[number].process_killed());
    }

    pub(super) fn restore_disk(&mut self, name: &str) -> Result<(), Violation> {
        let Some((number, copy)) = self.node_number(name).and_then(|number| self.copies.remove_entry(&number)) else {
            return Ok(());
        };
        self.stop(name, Stop::Kill)?;
        // The checks excuse what the disk had, as if it were wiped.
        self.put_disk(number, copy, Stop::Wipe);
        self.splitting.restored = Some(number).filter(|_| self.plan.is_gray);
        Ok(())
    }

    pub(super) fn limit_disk(&mut self, name: &str, room_bytes: u64) {
        let Some(number) = self.node_number(name) else { return };
        let disk = &self.disks.borrow()[number];
        let capacity = disk.used_bytes() + room_bytes;
        disk.set_capacity(Some(capacity));
        self.capacities.insert(number, capacity);
    }

    /// Waits while a node installs a snapshot. It has checked the room for that, and no reserve helps if the disk then shrinks.
    pub(super) fn limit_disks(&mut self, room_bytes: u64) {
        if self.world.hosts().iter().any(|host| host.is_in(Phase::Installation)) {
            return self.soon.push(Scheduled { at: self.sim.elapsed(), action: Action::LimitDisks { room_bytes } });
        }
        self.count("small disks with a busy entity");
        let disks = self.disks.borrow();
        let capacity = disks.iter().map(SimulatedDisk::used_bytes).max().unwrap_or(0) + room_bytes;
        for (number, disk) in disks.iter().enumerate() {
            disk.set_capacity(Some(capacity));
            self.capacities.insert(number, capacity);
        }
    }

    pub(super) fn expect_copies(&mut self, host: &str, expected: u64) {
        let begun = self.world.host(host).copies_begun.load(Ordering::Relaxed);
        if begun != expected {
            let what = format!("{host} has begun {begun} snapshots at {:.3?}, and not {expected}", self.sim.elapsed());
            self.note_broken(Violation::new(if begun > expected { NO_NEEDLESS_COPY } else { LOGS_ARE_PURGED }, what));
        }
    }

    /// True if the node's disk has run full, and it has no reserve that should have prevented that.
    pub(super) fn may_end_full(&self, number: usize) -> bool {
        self.plan.reserve_bytes == 0 && self.disks.borrow()[number].has_run_full()
    }

    /// Lifts all limits, and stops the nodes that may be about to end for lack of room.
    pub(super) fn enlarge_disks(&mut self) -> Result<(), Violation> {
        for number in std::mem::take(&mut self.capacities).into_keys() {
            let disk = self.disks.borrow()[number].clone();
            if disk.space().is_ok_and(|space| space.free < self.plan.reserve_bytes) {
                self.count("small disks filled to their reserve");
            }
            disk.set_capacity(None);
            if self.may_end_full(number) {
                self.stop(&cluster::node_name(number), Stop::Kill)?;
            }
        }
        Ok(())
    }

    /// Checks that what an owner has applied was durable on as many disks as a majority of its voters has.
    pub(super) fn check_majorities(&mut self) {
        let replicas = self.reports.iter().flat_map(|report| &report.replicas);
        let early = replicas.filter(|replica| replica.owns && !replica.is_joint).find_map(|replica| {
            let (shard, index, voters) = (replica.shard, replica.applied, replica.voters.len());
            let disks = self.watches.iter().filter(|watch| watch.may_have_held(shard, index)).count();
            let now = self.sim.elapsed();
            (disks <= voters / 2).then(|| {
                format!("at {now:.3?}, entry {index} of shard {shard} is applied, and on {disks} of {voters} disks")
            })
        });
        if let Some(what) = early {
            self.note_broken(Violation::new(DURABLE, what));
        }
    }

    /// Counts the strikes, and returns the violations that were seen on the disks.
    pub(super) fn finish_watches(&mut self) -> Vec<Violation> {
        let mut violations = Vec::new();
        for watch in self.watches.clone() {
            let (faults, violation) = watch.finish();
            faults.iter().for_each(|fault| self.count(fault));
            violations.extend(violation);
        }
        violations.append(&mut self.broken);
        violations
    }
}
