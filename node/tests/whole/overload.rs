//! A node tells operators and autoscalers what gateways refuse.

use std::time::Duration;

use berth_shared::protocol::message::Request;
use berth_shared::protocol::shedding::Overload;

use crate::safety::cluster::Cluster;
use crate::support::Caller;

const ROUND_TRIP: Duration = Duration::from_millis(2);
const SOURCE: &str = "large queries of the kind counter";

fn pressure(cluster: &Cluster, place: usize) -> f64 {
    let page = cluster.node(place).metrics.page.render().unwrap();
    let line = page.lines().find(|line| line.starts_with("berth_node_pressure")).unwrap();
    line.rsplit(' ').next().unwrap().parse().unwrap()
}

async fn is_reported(cluster: &Cluster) -> bool {
    cluster.view(0).await["findings"]
        .as_array()
        .unwrap()
        .iter()
        .any(|finding| finding["code"] == "node-overloaded" && finding.to_string().contains(SOURCE))
}

#[tokio::test(start_paused = true)]
async fn refusals_of_gateways_are_named_and_raise_the_pressure() {
    let cluster = Cluster::launch(3, ROUND_TRIP, |config| {
        config.cluster.shards = Some(1);
    })
    .await;
    cluster.ready().await;
    cluster.pass(10).await;
    let owns = |place: &usize| cluster.node(*place).metrics.page.render().unwrap().lines().any(is_one_owned_shard);
    let owner = (0..3).find(owns).unwrap();
    assert!(!is_reported(&cluster).await && pressure(&cluster, owner) < 0.01);

    let gateway = Caller::at(&cluster.seams, cluster.node(owner).address(), 1);
    gateway.request(&Request::Overload(Overload { shard: None, source: SOURCE, commands: 0 })).await.unwrap();
    cluster.pass(3).await;
    assert!(is_reported(&cluster).await);
    assert_eq!([owner, (owner + 1) % 3].map(|place| pressure(&cluster, place).to_string()), ["1.5", "1"]);
    cluster.pass(35).await;
    assert!(!is_reported(&cluster).await && (0..3).all(|place| pressure(&cluster, place) < 0.01));
}

fn is_one_owned_shard(line: &str) -> bool {
    line.starts_with("berth_node_owned_shards") && line.ends_with(" 1")
}
