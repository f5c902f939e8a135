//! The link between the first two nodes is broken, so every quorum needs the third. A rollout must not stop that one.

use std::time::Duration;

use berth_node::app::Handle;
use berth_node::config::Config;
use tokio::sync::watch;

use super::cluster::{Cluster, IDS};
use super::firewall::install;

/// Three nodes that own these numbers of shards, some time after the link has broken, and the link's switch.
async fn with_broken_link(owned: [usize; 3], configure: impl Fn(&mut Config)) -> (Cluster, watch::Sender<bool>) {
    let (mut cluster, is_broken) = (Cluster::stopped(3, Duration::ZERO, configure), watch::Sender::new(false));
    install(&mut cluster, 0, 1, &is_broken);
    install(&mut cluster, 1, 0, &is_broken);
    cluster.start().await;
    cluster
        .until("the owners are as planned", async || cluster.running().map(|node| node.owned().len()).eq(owned))
        .await;
    cluster.pass(5).await;

    is_broken.send_replace(true);
    cluster.pass(10).await;
    (cluster, is_broken)
}

async fn expect_stop_after_repair(cluster: &Cluster, is_broken: &watch::Sender<bool>) {
    let stop = async {
        cluster.node(2).hand_over().await;
        assert!(!*is_broken.borrow(), "the third node stops while the quorums need it");
    };
    let repair = async {
        cluster.pass(15).await;
        for id in IDS {
            assert_eq!(cluster.add(id, "during the stop").await, Ok(1));
        }
        is_broken.send_replace(false);
    };

    let both = cluster.seams.spawner.timeout(Duration::from_secs(40), async { tokio::join!(stop, repair) });
    assert!(both.await.is_some(), "the stop goes on after the repair");
    cluster.until("both ends are ready", async || (0..2).all(|place| cluster.node(place).is_ready())).await;
}

#[tokio::test(start_paused = true)]
async fn a_broken_link_holds_a_rollout_until_its_repair() {
    let (cluster, is_broken) = with_broken_link([1, 1, 1], |_| {}).await;
    for place in 0..2 {
        let readiness = async || cluster.ask_node(place, "GET", "/readyz", "").await;
        cluster.until("it names the cause", async || readiness().await.text().contains("cannot connect")).await;
    }
    assert!(cluster.node(2).is_ready());

    expect_stop_after_repair(&cluster, &is_broken).await;
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_a_link_between_ready_followers() {
    let (cluster, is_broken) = with_broken_link([0, 0, 3], |config| {
        config.region = Some(config.listen[..2].to_owned());
        config.cluster.preferred_regions = vec!["n2".to_owned()];
    })
    .await;
    assert!(cluster.running().all(Handle::is_ready), "both ends follow the third node");

    expect_stop_after_repair(&cluster, &is_broken).await;
}
