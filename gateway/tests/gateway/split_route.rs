//! Requests for more shards on an admin port without credentials.

use berth_gateway::Config;
use berth_shared::seam::Seams;

use crate::ADMIN;
use crate::scripted_node::{ask, node_and_gateway};

#[tokio::test(start_paused = true)]
async fn another_machine_cannot_confirm_a_split_without_credentials() {
    let seams = Seams::simulated(1);
    let (_node, _gateway) = node_and_gateway(&seams, Config::default()).await;
    let split = async |body| ask(&seams, "POST", ADMIN, "/v1/cluster/split", &[], body).await;
    let confirmed = split(r#"{"to": 128, "confirm": true}"#).await;
    assert!(confirmed.status == 403 && confirmed.text().contains("admin port of a node"), "{}", confirmed.text());
    // A preview reaches the node, which is scripted to stay silent.
    let preview = split(r#"{"to": 128}"#).await;
    assert!(preview.status == 503 && preview.text().contains("has not answered"), "{}", preview.text());
}
