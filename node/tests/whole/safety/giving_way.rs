//! A firewall keeps the other nodes from connecting to one node, whose own connections work.

use std::time::Duration;

use tokio::sync::watch;

use super::cluster::{Cluster, IDS};
use super::firewall::install;

/// Three nodes that own a shard each, and the switch of a firewall in front of the `callers`.
async fn start(callers: &[usize]) -> (Cluster, watch::Sender<bool>) {
    let (mut cluster, firewall) = (Cluster::stopped(3, Duration::ZERO, |_| {}), watch::Sender::new(false));
    for place in callers {
        install(&mut cluster, *place, 0, &firewall);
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
