//! A firewall between two nodes, which a test can close and open.

use std::io;
use std::sync::Arc;

use berth_shared::seam::network::{Listener, Stream};
use berth_shared::seam::{Network, Seams};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::cluster::Cluster;

/// Puts a firewall in front of the connections that one stopped node will make to another.
pub(super) fn install(cluster: &mut Cluster, caller: usize, callee: usize, is_closed: &watch::Sender<bool>) {
    let blocked = cluster.machines[callee].config.listen.clone();
    let seams = &mut cluster.machines[caller].seams;
    seams.network = Arc::new(Firewall { blocked, seams: seams.clone(), is_closed: is_closed.subscribe() });
}

/// Refuses and ends the connections to one address while it is closed.
#[derive(Debug)]
struct Firewall {
    blocked: String,
    seams: Seams,
    is_closed: watch::Receiver<bool>,
}

impl Network for Firewall {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            if address != self.blocked {
                return self.seams.network.connect(address).await;
            }
            if *self.is_closed.borrow() {
                return Err(io::ErrorKind::TimedOut.into());
            }

            let (mut server, mut is_closed) = (self.seams.network.connect(address).await?, self.is_closed.clone());
            is_closed.mark_unchanged();
            let (client, mut relay) = tokio::io::duplex(64 << 10);
            self.seams.spawner.spawn(async move {
                tokio::select! {
                    biased;
                    _ = is_closed.changed() => {}
                    _ = tokio::io::copy_bidirectional(&mut relay, &mut server) => {}
                }
            });
            Ok(Box::new(client) as Stream)
        })
    }

    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.seams.network.listen(address)
    }
}
