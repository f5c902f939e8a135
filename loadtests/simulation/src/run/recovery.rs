//! Plays the loss of all quorums and their recovery, before the clients begin. The run's history starts afterwards, so all of its
//! promises hold while the former members return, and any effect of the lost history breaks one.

use std::time::Duration;

use berth_node::shard::state::incarnation::{first_term_after, is_of_earlier_incarnation};
use berth_shared::views::report::{NodeReport, NodeState, ReplicaReport};

use super::Run;
use crate::check;
use crate::client::Client;
use crate::cluster::{self, node_name};
use crate::history::{Changes, History, Violation};
use crate::majority::Majority;
use crate::payer::Fate;
use crate::plan::{Action, EarlySplit, Loss};

/// Hosts of the clients that open accounts, make the lost history, and recover. Turmoil runs one client per host.
pub(super) const HOSTS: [&str; 3] = ["opener", "sender", "operator"];
/// Time limit for each of these clients.
const CLIENT_MAX: Duration = Duration::from_secs(60);
/// Time limit for the new cluster to come to rest, and then for its nodes to get ready.
const RESTING_MAX: Duration = Duration::from_secs(60);
/// Time for all nodes to sync what a majority has acknowledged.
const SYNCING: Duration = Duration::from_millis(200);
/// Time for which families work before the survivor ends, and again afterwards.
const FAMILIES: Duration = Duration::from_millis(400);
/// Time of load before the loss, so that the recovered plan may have shifts.
const SHIFTING: Duration = Duration::from_secs(4);

impl Run<'_> {
    pub(super) fn lose_and_recover(&mut self, loss: &Loss) -> Result<(), Violation> {
        let ([opener, sender, operator], survivor, how) = (HOSTS, node_name(loss.survivor), loss.how);
        self.write_what_survives(opener)?;
        self.come_to_rest(RESTING_MAX)?;
        // A node that has never been ready would wait for the lost ones after the recovery.
        let (begun, is_ready) = (self.sim.elapsed(), |report: &NodeReport| report.state == NodeState::Ready);
        while self.sim.elapsed() < begun + SYNCING || !self.reports.iter().all(is_ready) {
            if self.sim.elapsed() > begun + RESTING_MAX {
                return Err(Violation::new("liveness", "the nodes of a new cluster do not get ready"));
            }
            self.step()?;
        }
        self.split_early(loss.survivor)?;
        self.act(&Action::Stop { host: survivor.clone(), how })?;
        if self.plan.early_split == Some(EarlySplit::Missed) {
            self.act(&Action::Join { host: node_name(self.plan.machines.len() - 1) })?;
            self.split(2 * self.plan.shards);
            self.come_to_rest(RESTING_MAX)?;
            self.count("recoveries from before a doubling");
        }
        self.write_what_is_lost(sender, loss.transfers)?;
        self.step_until(|run| run.scripts.running() == 0)?;
        if self.plan.early_split != Some(EarlySplit::Complete) {
            // The recovery may lose the plan that has the doubling.
            self.history.lock().splits.accepted = self.plan.shards;
        }
        for host in (0..self.plan.machines.len()).map(node_name).filter(|host| *host != survivor) {
            self.act(&Action::Stop { host, how })?;
        }
        if self.plan.early_split == Some(EarlySplit::Missed) {
            // Real gossip ends with the last node. The simulated one would tell the survivor of the doubling.
            drop(self.gossip.take());
        }
        self.end_lost_history()?;
        self.history.lock().families.lost_at = self.now();
        self.act(&Action::Strike { host: survivor.clone(), strikes: loss.strikes.clone() })?;
        self.act(&Action::Start { host: survivor })?;
        let admin = cluster::admin_address(loss.survivor);
        self.run_client(operator, admin, async |mut client| client.recover_all().await)?;
        self.watches[loss.survivor].disarm();
        self.history.lock().is_recovered = true;
        self.count("recoveries of all shards");
        if self.is_shifted() {
            self.count("recoveries with a shifted shard");
        }
        Ok(())
    }

    fn write_what_survives(&mut self, opener: &'static str) -> Result<(), Violation> {
        let derived = self.plan.derived.clone();
        let (has_feed, has_calls) = (derived.is_some(), self.plan.call_pause.is_some());
        let (deploys, balances) = (self.plan.deployment_pause.is_some(), self.plan.balances);
        let family_pause = self.plan.family_pause.map(|pause| pause / 4);
        self.run_client(opener, cluster::gateway_address(0), async move |mut client| {
            client.open_transfer_accounts().await;
            if let Some(derived) = &derived {
                client.write_what_survives(derived).await;
            }
            if has_calls {
                client.pay_before_recovery(Fate::Answered).await;
            }
            if deploys {
                client.deploy_what_survives().await;
            }
            if let Some(pause) = family_pause {
                client.use_families_for(FAMILIES, pause, has_feed).await;
            }
            if balances {
                client.read_all_shards(SHIFTING).await;
            }
        })
    }

    fn write_what_is_lost(&mut self, sender: &'static str, transfers: u64) -> Result<(), Violation> {
        let (has_feed, has_calls) = (self.plan.derived.is_some(), self.plan.call_pause.is_some());
        let (deploys, family_pause) =
            (self.plan.deployment_pause.is_some(), self.plan.family_pause.map(|pause| pause / 4));
        self.run_client(sender, cluster::gateway_address(0), async move |mut client| {
            if has_feed {
                client.read_what_is_lost().await;
            }
            if has_calls {
                client.pay_before_recovery(Fate::Lost).await;
            }
            if deploys {
                client.deploy_what_is_lost().await;
            }
            if let Some(pause) = family_pause {
                client.use_families_for(FAMILIES, pause, has_feed).await;
            }
            client.send_what_is_lost(transfers).await;
        })
    }

    /// The reports without the replicas of the lost history, which contradict the recovered ones until they are deleted.
    pub(super) fn without_outlived(&mut self, reports: &[NodeReport]) -> Vec<NodeReport> {
        let is_outlived = |replica: &ReplicaReport| is_of_earlier_incarnation(replica.term, first_term_after(0));
        let mut reports = reports.to_vec();
        for report in &mut reports {
            for replica in report.replicas.extract_if(.., |replica| is_outlived(replica)) {
                if replica.owns && self.outlived_owners.insert(replica.shard) {
                    self.count("recovered shards that a former member owned again");
                }
            }
        }
        reports
    }

    /// Doubles the shards, if the plan says so, and returns when the survivor is to end.
    fn split_early(&mut self, survivor: usize) -> Result<(), Violation> {
        let (Some(early), to) = (self.plan.early_split, 2 * self.plan.shards) else { return Ok(()) };
        if early == EarlySplit::Missed {
            return Ok(());
        }
        self.split(to);
        let is_accepted = |run: &Self| run.history.lock().splits.accepted == to;
        match early {
            EarlySplit::Complete | EarlySplit::Missed => {
                self.come_to_rest(RESTING_MAX)?;
                return self.step_for(SYNCING);
            }
            EarlySplit::Interrupted(lasts) => {
                self.step_until(is_accepted)?;
                self.step_for(lasts)?;
                self.count("recoveries in the middle of a doubling");
            }
            EarlySplit::Logged => {
                self.step_until(|run| run.splitting.proposed().is_some())?;
                let shard = self.splitting.proposed().expect("it was just awaited");
                // The owner has applied all before the entry.
                let replicas = self.reports.iter().flat_map(|report| &report.replicas);
                let before = replicas.filter(|replica| replica.shard == shard).map(|replica| replica.applied).max();
                self.step_until(|run| run.watches[survivor].may_have_held(shard, before.unwrap_or(0) + 1))?;
                self.count("recoveries with a split in the unapplied log");
            }
        }
        Ok(())
    }

    fn step_for(&mut self, length: Duration) -> Result<(), Violation> {
        let until = self.sim.elapsed() + length;
        self.step_until(|run| run.sim.elapsed() >= until)
    }

    fn step_until(&mut self, is_reached: impl Fn(&Self) -> bool) -> Result<(), Violation> {
        let until = self.sim.elapsed() + RESTING_MAX;
        while !is_reached(self) {
            if self.sim.elapsed() > until {
                return Err(Violation::new(check::splits::COMPLETES, "a healthy cluster does not split"));
            }
            self.step()?;
        }
        Ok(())
    }

    /// Checks and forgets the observations so far, because the recovered shards use the same indexes again.
    fn end_lost_history(&mut self) -> Result<(), Violation> {
        let observed = std::mem::take(&mut self.observer).finish(Vec::new(), Changes::default(), Vec::new());
        (self.has_lost_history, self.splitting.majority) = (true, Majority::default());
        check::beginning(&History { observed, ..History::default() }).into_iter().next().map_or(Ok(()), Err)
    }

    /// Runs a client of `address` on the host `name` until it has finished.
    pub(super) fn run_client(
        &mut self,
        name: &'static str,
        address: String,
        work: impl AsyncFnOnce(Client) + 'static,
    ) -> Result<(), Violation> {
        let (world, history, style) = (self.world.clone(), self.history.clone(), self.plan.style);
        self.sim.client(name, async move {
            world.run_here(name);
            let host = world.host(name);
            work(Client::new(0, host.clone(), host.seams(), vec![address], style, history)).await;
            Ok(())
        });
        let until = self.sim.elapsed() + CLIENT_MAX;
        loop {
            let has_finished = self.step()?;
            self.take_ends(false)?;
            self.follow_up()?;
            if has_finished && self.soon.is_empty() {
                return Ok(());
            }
            if self.sim.elapsed() > until {
                return Err(Violation::new("liveness", format!("the {name} does not come to an end")));
            }
        }
    }
}
