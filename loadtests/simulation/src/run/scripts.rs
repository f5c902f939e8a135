//! Runs the clients that an action starts: the operator who splits the shards, and the scripts of directed plans.

use std::sync::Arc;

use berth_node::cluster::version::SETTLE_TIME;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::Run;
use crate::client::Client;
use crate::cluster;
use crate::history::Violation;

/// The host of these clients. It is added with the first one, so that it does not change other runs.
pub(super) const HOST: &str = "scripts";
/// Limit on the scripts that begin in one tick.
const QUEUED_MAX: usize = 64;

type Work = Box<dyn FnOnce(Client) -> BoxFuture<'static, Result<(), Violation>> + Send>;

#[derive(Debug, Default)]
pub(super) struct Scripts {
    queue: Option<mpsc::Sender<Work>>,
    begun: usize,
    results: Arc<Mutex<Vec<Result<(), Violation>>>>,
}

impl Scripts {
    pub(super) fn running(&self) -> usize {
        self.begun - self.results.lock().len()
    }

    pub(super) fn violations(&self) -> Vec<Violation> {
        self.results.lock().iter().filter_map(|result| result.clone().err()).collect()
    }
}

impl Run<'_> {
    pub(super) fn split(&mut self, to: u16) {
        let ending = self.plan.ending;
        let mut nodes: Vec<usize> = (0..self.plan.machines.len()).collect();
        // Running nodes first, because a request to another one takes a second to fail.
        nodes.sort_by_key(|number| self.nodes.borrow()[*number].is_none());
        let admins: Vec<String> = nodes.into_iter().map(cluster::admin_address).collect();
        // If a founder is lost before the cluster has a version, the wait for that begins only when it has been replaced.
        let until = self.heal_at + ending.settling + ending.timeout + SETTLE_TIME;
        let patience = until.saturating_sub(self.sim.elapsed());
        let loss = self.plan.loss.as_ref().filter(|_| self.has_lost_history);
        let survivor = loss.map(|loss| cluster::admin_address(loss.survivor));
        self.start_script(Box::new(move |mut client| {
            Box::pin(async move { client.split(to, &admins, survivor.as_deref(), patience).await })
        }));
    }

    pub(super) fn start_script(&mut self, work: Work) {
        let queue = self.scripts.queue.take().unwrap_or_else(|| self.add_script_host());
        assert!(queue.try_send(work).is_ok(), "more than {QUEUED_MAX} scripts begin at once");
        (self.scripts.queue, self.scripts.begun) = (Some(queue), self.scripts.begun + 1);
    }

    fn add_script_host(&mut self) -> mpsc::Sender<Work> {
        let (sender, receiver) = mpsc::channel::<Work>(QUEUED_MAX);
        let receiver = Mutex::new(Some(receiver));
        let (world, history, style) = (self.world.clone(), self.history.clone(), self.plan.style);
        let results = self.scripts.results.clone();
        self.sim.host(HOST, move || {
            let (world, history, results) = (world.clone(), history.clone(), results.clone());
            let mut receiver = receiver.lock().take().expect("this host is never restarted");
            async move {
                world.run_here(HOST);
                let host = world.host(HOST);
                while let Some(work) = receiver.recv().await {
                    let (seams, gateways) = (host.seams(), vec![cluster::gateway_address(0)]);
                    let work = work(Client::new(0, host.clone(), seams.clone(), gateways, style, history.clone()));
                    let results = results.clone();
                    seams.spawner.spawn(async move {
                        let result = work.await;
                        results.lock().push(result);
                    });
                }
                Ok(())
            }
        });
        sender
    }
}
