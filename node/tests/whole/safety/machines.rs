//! Replicas are spread over the machines that nodes name, and the findings say when they cannot be.

use std::collections::BTreeSet;

use berth_shared::ids::NodeId;
use berth_shared::protocol::peer::Versions;
use berth_testkit::{TestCluster, http};
use serde_json::Value;

use super::cluster::Cluster;

/// Starts a node on each of these machines, and a gateway.
async fn start(machines: &[Option<&str>]) -> TestCluster {
    let builder = TestCluster::nodes(machines.len()).shards(6).with_gateway();
    let mut cluster = builder.configure(|config| config.zone = Some("a".to_owned())).build();
    for (node, machine) in cluster.machines.iter_mut().zip(machines) {
        node.config.machine = machine.map(str::to_owned);
    }
    cluster.start().await;
    cluster
}

async fn restart_on(cluster: &mut TestCluster, place: usize, machine: &str) {
    cluster.stop(place).await;
    cluster.machines[place].config.machine = Some(machine.to_owned());
    cluster.run(place).await.unwrap();
    cluster.until("it is ready", async || cluster.node(place).is_ready()).await;
}

/// True if every shard, including the system shard, has three voters on three machines.
fn is_spread(cluster: &TestCluster) -> bool {
    let machine = |voter: NodeId| {
        let place = (0..cluster.machines.len()).find(|place| cluster.node(*place).node == voter).unwrap();
        &cluster.machines[place].config.machine
    };
    let replicas = cluster.running().filter_map(berth_node::app::Handle::report).flat_map(|report| report.replicas);
    let owned: Vec<_> = replicas.filter(|replica| replica.owns).collect();
    let machines = |voters: &[NodeId]| voters.iter().copied().map(machine).collect::<BTreeSet<_>>().len();
    owned.len() == 7 && owned.iter().all(|replica| replica.voters.len() == 3 && machines(&replica.voters) == 3)
}

fn codes(view: &Value) -> Vec<&str> {
    view["findings"].as_array().unwrap().iter().map(|finding| finding["code"].as_str().unwrap()).collect()
}

/// Waits until a node and the gateway both have exactly these findings.
async fn until_found(cluster: &TestCluster, expected: &[&str]) {
    let agree = async || {
        let gateway = http::get(&cluster.seams, "gateway:90", "/v1/cluster");
        let views = [cluster.ask_node(0, "GET", "/v1/cluster", "").await, gateway.await];
        views.iter().all(|view| codes(&view.json()) == expected)
    };
    cluster.until(&format!("the findings are {expected:?}"), agree).await;
}

#[tokio::test(start_paused = true)]
async fn the_first_plan_spreads_over_machines() {
    let cluster = start(&["x", "x", "x", "y", "z"].map(Some)).await;
    cluster.until("the system shard has shrunk", async || is_spread(&cluster)).await;
    until_found(&cluster, &[]).await;

    let replicas = cluster.running().filter_map(berth_node::app::Handle::report).flat_map(|report| report.replicas);
    let copies = replicas.filter(|replica| replica.shard.0 < 6).filter_map(|replica| replica.last_movement);
    assert_eq!(copies.filter(|step| step.step != "hand-off").count(), 0, "no replica was copied");
}

#[tokio::test(start_paused = true)]
async fn placement_follows_nodes_to_other_machines() {
    let mut cluster = start(&[None; 4]).await;
    for (place, machine) in ["x", "x", "y", "z"].into_iter().enumerate() {
        restart_on(&mut cluster, place, machine).await;
    }
    cluster.until("the replicas are spread", async || is_spread(&cluster)).await;

    restart_on(&mut cluster, 3, "y").await;
    until_found(&cluster, &["majority-on-one-machine"]).await;

    restart_on(&mut cluster, 0, "z").await;
    cluster.until("the replicas are spread again", async || is_spread(&cluster)).await;
    until_found(&cluster, &[]).await;
}

#[tokio::test(start_paused = true)]
async fn a_silent_node_keeps_the_name_of_its_pod() {
    let mut cluster = start(&[None; 3]).await;
    cluster.machines[2].config.pod = Some("berth-node-2".to_owned());
    restart_on(&mut cluster, 2, "z").await;
    let is_shown = async |cluster: &TestCluster, answered: bool| {
        let view = http::get(&cluster.seams, "gateway:90", "/v1/cluster").await.json();
        let mut members = view["members"].as_array().unwrap().iter();
        members.any(|member| member["pod"] == "berth-node-2" && member["answered"] == answered)
    };
    cluster.until("its pod is named", async || is_shown(&cluster, true).await).await;

    cluster.stop(2).await;
    cluster.until("its pod is still named", async || is_shown(&cluster, false).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_single_machine_is_only_noted() {
    until_found(&start(&[Some("x"); 3]).await, &["single-machine"]).await;
}

#[tokio::test(start_paused = true)]
async fn a_lone_node_warns_until_it_wants_one_replica() {
    let mut cluster = Cluster::start(1, |_| {}).await;
    let texts = cluster.findings(0, "replicas-missing").await;
    assert!(texts.concat().contains("only 1 of the 3 nodes that it needs is running. Start more nodes"), "{texts:?}");

    cluster.machines[0].config.cluster.replicas = 1;
    cluster.restart_as(0, Versions::default()).await;
    assert_eq!(codes(&cluster.view(0).await), ["setting-ignored"]);
}
