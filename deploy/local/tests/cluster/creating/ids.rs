//! `POST /v1/entities/{kind}`: one entity for each idempotency key, whatever happens to the gateways.

use berth_node::disk::{Disk, SimulatedDisk};
use berth_shared::process::config::HumanDuration;
use berth_shared::seam::Seams;
use berth_shared::telemetry::{Metrics, Tracing};
use berth_testkit::http::Connection;
use berth_testkit::process::eventually;
use tokio::runtime::Runtime;

use super::*;

const ONCE: (&str, &str) = ("idempotency-key", "once");

#[tokio::test(start_paused = true)]
async fn a_key_creates_one_entity() {
    let cluster = start(gateway_config()).await;
    let create =
        async |caller, headers| ask(&cluster, caller, "POST note?command=open&prefix=eu%2F", headers, "").await;
    let first = create("alice", &[ONCE][..]).await;
    let id = expect(&first, 201)["id"].as_str().unwrap().to_owned();
    assert!(id.starts_with("eu/") && id.len() == 35, "{id}");
    let read = cluster.ask("GET", first.header("location"), &[("authorization", "Bearer alice")], "").await;
    assert_eq!(expect(&read, 200)["state"], json!({ "owner": "key:alice", "text": "" }));

    let again = create("alice", &[("idempotency-key", "\"once\"")]).await;
    assert_eq!((expect(&again, 201), again.header("idempotency-replayed")), (first.json(), "true"));
    assert_ne!(expect(&create("bob", &[ONCE]).await, 201)["id"], id);

    let keyless = create("alice", &[]).await;
    let made = [("idempotency-key", keyless.header("idempotency-key"))];
    assert_eq!(expect(&create("alice", &made).await, 201)["id"], expect(&keyless, 201)["id"]);

    let nothing = ask(&cluster, "alice", "POST note?command=look", &[], "").await;
    assert_eq!((&expect(&nothing, 200)["version"], nothing.header("location")), (&json!(0), ""));
    expect(&ask(&cluster, "alice", "POST counter?command=add", &[], "").await, 403);
    expect(&ask(&cluster, "alice", &format!("POST note?command=open&prefix={}", "x".repeat(481)), &[], "").await, 400);
}

#[tokio::test(start_paused = true)]
async fn expired_keys_revive_no_entity() {
    let builder =
        TestCluster::nodes(1).shards(1).configure(|node| node.shard.key_lifetime = HumanDuration::from_secs(180));
    let cluster = builder.with_gateway_config(gateway_config()).start().await;
    let create = async || ask(&cluster, "server", "POST counter?command=add", &[ONCE], "").await;
    let entity = format!("counter/{}", expect(&create().await, 201)["id"].as_str().unwrap());
    assert_eq!(ask(&cluster, "server", &format!("DELETE {entity}"), &[], "").await.status, 204);
    cluster.pass(400).await;
    // Keys expire by the shard's time, which advances with its writes.
    expect(&ask(&cluster, "server", "POST counter/other/add", &[], "").await, 200);
    assert_eq!(expect(&create().await, 412)["currentVersion"], 2);
    expect(&ask(&cluster, "server", &format!("GET {entity}"), &[], "").await, 410);
}

/// A gateway with a runtime of its own. Dropping it ends all its tasks and connections at once, without a shutdown.
struct Gateway {
    runtime: Option<Runtime>,
    address: String,
}

impl Gateway {
    async fn start(node: &str) -> Self {
        let (listen, admin_listen) = ("127.0.0.1:0".to_owned(), "127.0.0.1:0".to_owned());
        let config = berth_gateway::Config { listen, admin_listen, nodes: vec![node.to_owned()], ..Default::default() };
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let (sender, address) = tokio::sync::oneshot::channel();
        runtime.spawn(async move {
            let metrics = Metrics::new(&[]).unwrap();
            let gateway = Box::pin(berth_gateway::start(config, Seams::system(), Tracing::OFF, metrics)).await.unwrap();
            gateway.ready().await;
            sender.send(gateway.public_address().to_owned()).unwrap();
            std::future::pending::<()>().await;
        });
        Self { runtime: Some(runtime), address: address.await.unwrap() }
    }

    async fn connect(&self, seams: &Seams) -> Connection {
        Connection::open(seams, &self.address).await.patient()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        self.runtime.take().unwrap().shutdown_background();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retries_through_killed_gateways_create_once() {
    let seams = Seams::system();
    // The node must advertise the port that it listens on.
    let listen = berth_testkit::ports::reserve_address();
    let admin_listen = "127.0.0.1:0".to_owned();
    let mut config = berth_node::config::Config { listen: listen.clone(), admin_listen, ..Default::default() };
    (config.cluster.seeds, config.cluster.expect) = (vec![listen.clone()], Some(1));
    let node = berth_testkit::start_node(config, kinds(), SimulatedDisk::new().share(), &seams).await.unwrap();
    let survivor = Gateway::start(&listen).await;
    let list =
        async || expect(&survivor.connect(&seams).await.get("/v1/entities/counter").await, 200)["entities"].clone();
    for round in 0..4 {
        let (doomed, key) = (Gateway::start(&listen).await, round.to_string());
        let (mut client, headers) = (doomed.connect(&seams).await, [("idempotency-key", &*key)]);
        // No state meets this condition, so the gateway is killed before it answers: at once, or after the commit.
        let lost = client.try_send("POST", "/v1/entities/counter?command=add&until=value:lt:0", &headers, "");
        let is_committed = async || (list().await.as_array().unwrap().len() > round).then_some(()).ok_or(key.clone());
        let kill = async {
            if round % 2 == 1 {
                eventually(is_committed).await;
            }
            drop(doomed);
        };
        assert!(tokio::join!(lost, kill).0.is_err());
        eventually(async || {
            let retry = survivor.connect(&seams).await.post("/v1/entities/counter?command=add", &headers, "").await;
            assert!(retry.status != 201 || round % 2 == 0 || retry.header("idempotency-replayed") == "true");
            if retry.status == 201 { Ok(()) } else { Err(retry.text().to_owned()) }
        })
        .await;
    }
    let versions: Vec<_> = list().await.as_array().unwrap().iter().map(|entity| entity["version"].clone()).collect();
    assert_eq!(versions, [1; 4]);
    node.shutdown().await.unwrap();
}
