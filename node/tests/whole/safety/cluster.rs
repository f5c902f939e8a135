//! A cluster without a gateway, whose nodes the tests call as a gateway would.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::Duration;

use berth_node::config::Config;
use berth_node::entity::Registry;
use berth_shared::problem::Code;
use berth_shared::protocol::message::{KeyOrigin, Response};
use berth_shared::protocol::peer::Versions;
use berth_shared::seam::Clock;
use berth_testkit::{SteppedClock, TestCluster};
use bytes::Bytes;
use serde_json::Value;

use crate::support::delayed::delayed;
use crate::support::{Call, Caller, decode};

pub(crate) const SHARDS: u16 = 3;
/// Enough ids to have entities in every shard.
pub(crate) const IDS: [&str; 8] = ["p", "q", "r", "s", "t", "u", "v", "w"];

pub(crate) struct Cluster {
    nodes: TestCluster,
    /// The clock of the gateway that the calls stand for.
    pub(crate) gateway_clock: Arc<SteppedClock>,
}

impl Deref for Cluster {
    type Target = TestCluster;

    fn deref(&self) -> &TestCluster {
        &self.nodes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut TestCluster {
        &mut self.nodes
    }
}

impl Cluster {
    pub(crate) async fn start(size: usize, configure: impl Fn(&mut Config)) -> Self {
        let cluster = Self::launch(size, Duration::ZERO, configure).await;
        cluster.ready().await;
        cluster.pass(1).await;
        cluster
    }

    /// The same with a gateway, for tests of what its clients see.
    pub(crate) async fn start_with_gateway(size: usize, configure: impl Fn(&mut Config)) -> Self {
        let builder = TestCluster::nodes(size).shards(SHARDS).kinds(Registry::all_examples()).configure(configure);
        let nodes = builder.with_gateway().start().await;
        Self { gateway_clock: SteppedClock::new(&nodes.seams), nodes }
    }

    /// Starts nodes that have a round trip of `delay` between them, and does not wait for them.
    pub(crate) async fn launch(size: usize, delay: Duration, configure: impl Fn(&mut Config)) -> Self {
        let mut cluster = Self::stopped(size, delay, configure);
        cluster.nodes.launch().await;
        cluster
    }

    /// The same, before any node has run.
    pub(crate) fn stopped(size: usize, delay: Duration, configure: impl Fn(&mut Config)) -> Self {
        let mut nodes =
            TestCluster::nodes(size).shards(SHARDS).kinds(Registry::all_examples()).configure(configure).build();
        nodes.machines.iter_mut().for_each(|machine| machine.seams = delayed(machine.seams.clone(), delay));
        Self { gateway_clock: SteppedClock::new(&nodes.seams), nodes }
    }

    /// Restarts a node as a program that supports `versions`.
    pub(crate) async fn restart_as(&mut self, place: usize, versions: Versions) {
        self.stop(place).await;
        self.machines[place].config.peer.versions = versions;
        self.run(place).await.unwrap();
        self.until("it is ready", async || self.node(place).is_ready()).await;
    }

    pub(crate) fn set_all_clocks(&self, offset_seconds: i64) {
        self.machines.iter().for_each(|machine| machine.clock.set(offset_seconds));
        self.gateway_clock.set(offset_seconds);
    }

    /// Asks each node until one is the owner and available, as a gateway does.
    async fn ask(&self, ask: impl AsyncFn(&Caller) -> Option<Bytes>) -> Bytes {
        for _ in 0..100 {
            for node in self.running() {
                let Some(answer) =
                    ask(&Caller::at(&self.seams, node.address(), self.machines[0].config.cluster.shards.unwrap()))
                        .await
                else {
                    continue;
                };
                match decode(&answer) {
                    Response::WrongOwner { .. } => {}
                    Response::Refused(refusal) if refusal.code == Code::Unavailable => {}
                    _ => return answer,
                }
            }
            self.seams.spawner.sleep(Duration::from_millis(50)).await;
        }
        panic!("no node answers")
    }

    /// Returns the entity's version after the command.
    pub(crate) async fn execute(&self, call: &Call<'_>) -> Result<u64, Code> {
        match decode(&self.ask(async |caller| caller.execute(call).await.ok()).await) {
            Response::Executed(executed) => Ok(executed.version),
            Response::Refused(refusal) => Err(refusal.code),
            other => panic!("{other:?}"),
        }
    }

    /// Increments a counter under a client's key.
    pub(crate) async fn add(&self, id: &str, key: &str) -> Result<u64, Code> {
        self.execute(&Call::new("counter", id, "add", "{}", key)).await
    }

    /// Writes a document of about `bytes` for each number.
    pub(crate) async fn put_documents(&self, numbers: std::ops::Range<usize>, bytes: usize) {
        let body = format!(r#"{{"value":"{}"}}"#, "x".repeat(bytes));
        for id in numbers.map(|number| number.to_string()) {
            self.until("a document is written", async || {
                self.execute(&Call::new("document", &id, "put", &body, &id)).await.is_ok()
            })
            .await;
            self.seams.spawner.sleep(Duration::from_millis(50)).await;
        }
    }

    /// Runs a command under a key that the gateway has just made.
    pub(crate) async fn execute_unkeyed(&self, kind: &str, id: &str, command: &str, body: &str) -> Result<u64, Code> {
        let (key, created_micros) = (self.seams.random.next_u128().to_string(), self.gateway_clock.wall_micros());
        self.execute(&Call {
            origin: KeyOrigin::Gateway { created_micros },
            ..Call::new(kind, id, command, body, &key)
        })
        .await
    }

    /// The times of an entity's events.
    pub(crate) async fn event_times(&self, kind: &str, id: &str) -> Vec<u64> {
        match decode(&self.ask(async |caller| caller.events(kind, id, 0).await.ok()).await) {
            Response::Events { events, .. } => events.iter().map(|event| event.time_micros).collect(),
            _ => Vec::new(),
        }
    }

    /// Sends a request to an admin port, and returns the body of the answer.
    pub(crate) async fn admin(&self, place: usize, method: &str, path: &str, body: &str) -> Value {
        let answer = self.ask_node(place, method, path, body).await;
        if answer.body.is_empty() { Value::Null } else { answer.json() }
    }

    /// The texts of the findings with this code, as the admin port of one node shows them.
    pub(crate) async fn findings(&self, place: usize, code: &str) -> Vec<String> {
        let view = self.view(place).await;
        let findings = view["findings"].as_array().into_iter().flatten().filter(|finding| finding["code"] == code);
        findings.map(|finding| finding["text"].to_string()).collect()
    }

    pub(crate) async fn view(&self, place: usize) -> Value {
        self.admin(place, "GET", "/v1/cluster", "").await
    }
}
