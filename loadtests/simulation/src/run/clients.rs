//! Starts the clients of a run, on a host of their own, and records in the history when they must succeed.

use std::time::Duration;

use super::Run;
use crate::client::Client;
use crate::cluster::{self, CLIENTS};
use crate::history::Resumed;
use crate::plan::{Ending, Plan};

impl Run<'_> {
    /// Starts the clients. They work until the quiet phase after the healing is over, and then read the event logs.
    #[expect(clippy::too_many_lines, reason = "it is a list with a few lines per workload")]
    pub(super) fn add_clients(&mut self, begun: Duration) {
        let Plan { transfer_pause, agenda_pause, lifecycle_pause, call_pause, deployment_pause, ending, .. } =
            *self.plan;
        let (timeout, [last, healed, end]) = (ending.timeout, self.record_times(begun));
        let probes_timers = !self.plan.resumed.is_empty();
        let host = self.world.host(CLIENTS).clone();
        let (world, history) = (self.world.clone(), self.history.clone());
        let (count, gateways, style) = (self.plan.clients, self.plan.gateways, self.plan.style);
        let Plan { family_pause, socket_pause, wards, slow_notes_percent, .. } = *self.plan;
        let derived = self.plan.derived.clone();
        self.sim.client(CLIENTS, async move {
            world.run_here(CLIENTS);
            let seams = host.seams();
            let client = |number: usize| {
                let own_first = (0..gateways).map(|place| cluster::gateway_address((number + place) % gateways));
                let seams = berth_shared::seam::Seams { random: host.seams().random, ..seams.clone() };
                Client::new(number, host.clone(), seams, own_first.collect(), style, history.clone())
            };
            client(count).open_accounts().await;
            let working = (0..count).map(|number| {
                let mut client = client(number);
                seams.spawner.spawn(async move { client.work_until(end).await })
            });
            let mut moving = client(count + 2);
            let transfers = transfer_pause
                .map(|pause| seams.spawner.spawn(async move { moving.transfer_until(end, pause, timeout).await }));
            let mut scheduling = client(count + 3);
            // It stops with the faults, so that a run seldom has to wait for a timer.
            let agenda = agenda_pause.map(|pause| {
                seams.spawner.spawn(async move {
                    scheduling.schedule_until(last, end, pause, timeout, slow_notes_percent).await
                })
            });
            // Its client exists only if it is needed, because making one draws random numbers.
            let competing = lifecycle_pause.map(|pause| {
                let mut client = client(count + 7);
                seams.spawner.spawn(async move { client.compete_until(last, end, pause, timeout).await })
            });
            let paying = call_pause.map(|pause| seams.spawner.spawn(client(count + 8).pay_until(end, pause, timeout)));
            let deploying = deployment_pause.map(|pause| client(count + 9).deploy_until(last, end, pause, timeout));
            let deploying = deploying.map(|deploying| seams.spawner.spawn(deploying));
            let working: Vec<_> = working.collect();
            let using = derived.clone().map(|derived| {
                let client = client(count + 5);
                seams.spawner.spawn(async move { client.use_derived_until(&derived, end).await })
            });
            let sharing = family_pause.map(|pause| {
                seams.spawner.spawn(client(count + 10).use_families_until(healed, pause, derived.is_some(), timeout))
            });
            let billing = family_pause.map(|_| {
                seams.spawner.spawn(client(count + 12).use_firms_until(last, Duration::from_nanos(end) + timeout))
            });
            let dragging = socket_pause.map(|pause| client(count + 11).drag_until([last, end], pause, timeout));
            let dragging = dragging.map(|dragging| seams.spawner.spawn(Box::pin(dragging)));
            let booking = wards.map(|wards| seams.spawner.spawn(client(count + 13).use_ward_until(last, wards)));
            if probes_timers {
                let probes = client(count + 4).probe_until(end).await;
                history.lock().probes = probes;
            }
            for worker in working.into_iter().chain(using).chain(deploying).chain(sharing).chain(billing).chain(booking)
            {
                worker.await?;
            }
            if let Some(transfers) = transfers {
                history.lock().wrong_transfers = transfers.await?;
            }
            if let Some(agenda) = agenda {
                history.lock().agenda = agenda.await??;
            }
            if let Some(competing) = competing {
                history.lock().lifecycle = competing.await?;
            }
            if let Some(paying) = paying {
                history.lock().calls.lives = paying.await?;
            }
            if let Some(dragging) = dragging {
                history.lock().sockets = dragging.await??;
            }
            client(count + 1).read_logs().await?;
            if let Some(derived) = &derived {
                client(count + 5).finish_derived(derived, timeout / 2).await;
            }
            Ok(())
        });
    }

    /// Returns when the faults end, when the cluster has settled, and when the clients end, in nanoseconds since the start.
    fn record_times(&self, begun: Duration) -> [u64; 3] {
        let (last, Ending { settling, quiet, .. }) = (begun + self.plan.heal_at, self.plan.ending);
        let times = [last, last + settling, last + settling + quiet].map(|time| time.as_nanos() as u64);
        let mut history = self.history.lock();
        let since_start = |span: &Resumed| Resumed { from: begun + span.from, until: begun + span.until, ..*span };
        (history.begun, history.healed) = (begun, times[1]);
        history.resumed = self.plan.resumed.iter().map(since_start).collect();
        times
    }
}
