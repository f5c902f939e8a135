//! An operator's view of parked messages while their shard splits.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use crate::safety::cluster::{Cluster, IDS};
use crate::splitting::one_shard;
use crate::support::Call;

fn parked_ids(agenda: &Value) -> BTreeSet<String> {
    agenda["parked"].as_array().unwrap().iter().map(|parked| parked["id"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test(start_paused = true)]
async fn parked_messages_count_once_and_their_ids_outlast_splits() {
    let cluster = Cluster::start(1, |config| {
        one_shard(config);
        config.shard.agenda = false;
    })
    .await;
    for id in IDS {
        let body = json!({ "from": id, "to": "other", "amountCents": 1 }).to_string();
        cluster.execute_anywhere(&Call::new("transfer", id, "start", &body, id)).await.unwrap();
    }
    cluster.pass(2).await;
    let before = cluster.admin(0, "GET", "/v1/agenda", "").await;
    assert_eq!(before["parkedCount"], IDS.len(), "{before}");
    cluster.split(4).await;
    let after = cluster.admin(0, "GET", "/v1/agenda", "").await;
    for field in ["parkedCount", "parkedCauses", "bytes"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    assert_eq!(parked_ids(&after).len(), IDS.len(), "{after}");
    assert_ne!(parked_ids(&after), parked_ids(&before), "some are in new shards");
    for id in parked_ids(&before) {
        let path = format!("/v1/agenda/{id}");
        assert_eq!(cluster.admin(0, "POST", &path, "").await["status"], 409, "it is found, and fails again");
        assert_eq!(cluster.admin(0, "DELETE", &path, "").await, Value::Null);
        assert_eq!(cluster.admin(0, "DELETE", &path, "").await["status"], 404);
    }
    cluster.pass(2).await;
    let causes = cluster.admin(0, "GET", "/v1/agenda", "").await["parkedCauses"].take();
    assert_eq!(causes, json!([{ "cause": "transfer:withdrawn", "messages": IDS.len() }]), "each sender is told once");
}
