//! A firewall keeps the other nodes from connecting to one node, whose own connections work.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::network::{Listener, Stream};
use berth_shared::seam::{Network, Seams};
use futures_util::future::BoxFuture;
use tokio::sync::watch;

use super::cluster::{Cluster, IDS};

const BLOCKED: &str = "n0:7400";

/// Refuses and ends the connections to [`BLOCKED`] while it is closed.
#[derive(Debug)]
struct Firewall {
    seams: Seams,
    is_closed: watch::Receiver<bool>,
}

impl Network for Firewall {
    fn connect<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            if address != BLOCKED {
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

/// Three nodes that own a shard each, and the switch of a firewall in front of the `callers`.
async fn start(callers: &[usize]) -> (Cluster, watch::Sender<bool>) {
    let (mut cluster, firewall) = (Cluster::stopped(3, Duration::ZERO, |_| {}), watch::Sender::new(false));
    for place in callers {
        let seams = &mut cluster.machines[*place].seams;
        seams.network = Arc::new(Firewall { seams: seams.clone(), is_closed: firewall.subscribe() });
    }

    cluster.start().await;
    cluster.until("each owns a shard", async || cluster.running().all(|node| node.owned().len() == 1)).await;
    (cluster, firewall)
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_node_gives_way_until_it_is_reached() {
    let (cluster, firewall) = start(&[1, 2]).await;
    firewall.send_replace(true);
    cluster.pass(9).await;
    assert_eq!(cluster.node(0).owned().len(), 1, "the cause must last");

    cluster.pass(12).await;
    assert_eq!(cluster.node(1).owned().len() + cluster.node(2).owned().len(), 3);
    for id in IDS {
        assert_eq!(cluster.add(id, "blocked").await, Ok(1));
    }
    for place in [0, 1] {
        let texts = cluster.findings(place, "node-gives-way").await;
        assert!(texts.iter().any(|text| text.contains("is unreachable")), "{place}: {texts:?}");
    }

    firewall.send_replace(false);
    cluster.until("its shard returns", async || cluster.node(0).owned().len() == 1).await;
    cluster.until("the finding ends", async || cluster.findings(1, "node-gives-way").await.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_one_peer_reaches_keeps_its_shard() {
    let (cluster, firewall) = start(&[1]).await;
    firewall.send_replace(true);
    cluster.pass(25).await;

    assert_eq!(cluster.node(0).owned().len(), 1);
    assert!(cluster.findings(0, "node-gives-way").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_node_stays_while_the_majority_needs_it() {
    let (mut cluster, firewall) = start(&[1, 2]).await;
    firewall.send_replace(true);
    cluster.stop(2).await;
    cluster.pass(25).await;

    for id in IDS {
        assert_eq!(cluster.add(id, "blocked").await, Ok(1));
    }
    assert!(cluster.findings(0, "node-gives-way").await.is_empty());
}
