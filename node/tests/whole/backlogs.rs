//! Slow receivers and storms of timers in a cluster: what their producers are told, and what operators see.

use std::convert::Infallible;
use std::time::Duration;

use berth_node::entity::{Context, Decision, Due, Entity, Message, Registry, Timestamp};
use berth_node::shard::executor::agenda::costs;
use berth_testkit::TestCluster;
use berth_testkit::http::Answer;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::delayed::delayed;

/// A `mill` needs a whole turn for its work, and a `clerk` no time.
struct Worker<const IS_SLOW: bool>;

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct State {
    worked: u32,
    is_due: bool,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Order {
    Send { kind: String, ids: Vec<String>, command: String, body: Value },
    Schedule,
    Work,
}

impl<const IS_SLOW: bool> Entity for Worker<IS_SLOW> {
    const KIND: &'static str = if IS_SLOW { "mill" } else { "clerk" };
    type State = State;
    type Command = Order;
    type Event = Order;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &State, order: &Order, _: &Context<'_>) -> Result<Decision<Order>, Infallible> {
        if IS_SLOW && matches!(order, Order::Work) {
            costs::pretend(Duration::from_millis(100));
        }
        let decision = Decision::event(order.clone());
        let Order::Send { kind, ids, command, body } = order else { return Ok(decision) };
        Ok(ids.iter().map(|id| Message::new(kind, id, command, body.clone())).fold(decision, Decision::send))
    }

    fn evolve(state: &mut State, order: &Order) {
        state.is_due = matches!(order, Order::Schedule);
        state.worked += u32::from(matches!(order, Order::Work));
    }

    fn due(state: &State) -> Option<Due<Order>> {
        state.is_due.then(|| Due::at(Timestamp::default(), Order::Work))
    }
}

/// A commit takes 100 ms, so a mill does its work about ten times a second.
async fn start(shards: u16) -> TestCluster {
    let kinds = Registry::new().add(Worker::<true>).unwrap().add(Worker::<false>).unwrap();
    let mut cluster = TestCluster::nodes(3).shards(shards).kinds(kinds).with_gateway().build();
    for machine in &mut cluster.machines {
        machine.seams = delayed(machine.seams.clone(), Duration::from_millis(100));
    }
    cluster.start().await;
    cluster.pass(15).await;
    cluster
}

async fn send(cluster: &TestCluster, clerk: &str, body: Value) -> Answer {
    let path = format!("/v1/entities/clerk/{clerk}/send");
    cluster.ask("POST", &path, &[("content-type", "application/json")], &body.to_string()).await
}

async fn worked(cluster: &TestCluster, entity: &str) -> Value {
    cluster.get(&format!("/v1/entities/{entity}")).await.json()["state"]["worked"].take()
}

/// The text of a finding; empty if there is none.
async fn finding(cluster: &TestCluster, code: &str) -> String {
    let view = cluster.ask_node(0, "GET", "/v1/cluster", "").await.json();
    let found = view["findings"].as_array().unwrap().iter().find(|finding| finding["code"] == code);
    found.map_or_default(|finding| finding["text"].to_string())
}

fn oldest_seconds_of_mills(cluster: &TestCluster, work: &str) -> Option<u64> {
    let pages: String = cluster.running().map(|node| node.metrics.page.render().unwrap()).collect();
    let words = ["berth_node_oldest_due_seconds{", "mill", work];
    pages.lines().find(|line| words.iter().all(|word| line.contains(word)))?.rsplit(' ').next()?.parse().ok()
}

#[tokio::test(start_paused = true)]
async fn producers_on_other_nodes_learn_the_slow_kind() {
    let cluster = start(3).await;
    let mut ids = (0..100).map(|number: u32| number.to_string());
    let clerk = ids.find(|id| cluster.owner_of("clerk", id) != cluster.owner_of("mill", "hot")).unwrap();
    let via = |hop: &str, mill: &str, count: usize| {
        let last = json!({ "kind": "mill", "ids": vec![mill; count], "command": "work", "body": {} });
        json!({ "kind": "clerk", "ids": [hop], "command": "send", "body": last })
    };

    assert_eq!(send(&cluster, &clerk, via("hop", "hot", 900)).await.status, 200);
    cluster.pass(12).await;
    let refused = send(&cluster, &clerk, via("hop", "hot", 1)).await;
    assert!(refused.status == 429 && refused.text().contains("the kind mill"), "{refused:?}");
    assert_eq!(send(&cluster, &clerk, via("other", "cold", 1)).await.status, 200);

    assert!(finding(&cluster, "receiver-behind").await.contains("mill"));
    assert!(finding(&cluster, "messages-waiting").await.contains("(mill/hot), whose main sender is clerk/hop"));
    assert!(oldest_seconds_of_mills(&cluster, "message") >= Some(10));

    cluster.pass(35).await;
    assert_eq!(send(&cluster, &clerk, via("hop", "hot", 1)).await.status, 200, "the rest needs less than a minute");
    assert_eq!(finding(&cluster, "receiver-behind").await, "");
}

#[tokio::test(start_paused = true)]
async fn a_storm_of_timers_is_passed_and_named() {
    let cluster = start(1).await;
    for (kind, count) in [("mill", 250), ("clerk", 1)] {
        let ids: Vec<String> = (0..count).map(|number: u32| number.to_string()).collect();
        let body = json!({ "kind": kind, "ids": ids, "command": "schedule", "body": {} });
        assert_eq!(send(&cluster, "boss", body).await.status, 200);
        cluster.pass(2).await;
    }
    assert_eq!(worked(&cluster, "clerk/0").await, 1);

    cluster.pass(4).await;
    assert!(finding(&cluster, "timers-waiting").await.contains("mill/"));
    assert!(matches!(oldest_seconds_of_mills(&cluster, "timer"), Some(5..20)), "they were not set before");

    cluster.pass(15).await;
    assert_eq!((worked(&cluster, "mill/249").await, oldest_seconds_of_mills(&cluster, "timer")), (json!(1), None));
}
