//! Messages and timers whose commands exceed a limit: which are kept for repaired code, and what operators see.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use berth_node::app;
use berth_node::config::Config;
use berth_node::disk::SimulatedDisk;
use berth_node::entity::testing::Scenario;
use berth_node::entity::{Context, Decision, Due, Entity, Message, Registry, Timestamp};
use berth_shared::protocol::message::Response;
use berth_shared::seam::Seams;
use berth_testkit::http::ask;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::admin::{self, ADMIN};
use crate::support::{self, Call, Caller, config, decode};

/// Until it is repaired, a step writes too many events.
#[derive(Clone, Default)]
struct Job<const IS_CHILD: bool = false> {
    is_repaired: Arc<AtomicBool>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
struct Progress {
    steps: u32,
    is_due: bool,
    ballast: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
enum Order {
    Send { to: String, commands: Vec<String> },
    Schedule,
    Step,
    SmallStep,
    Overfill,
    OverfillChild,
}

impl<const IS_CHILD: bool> Entity for Job<IS_CHILD> {
    const KIND: &'static str = if IS_CHILD { "job.part" } else { "job" };
    type State = Progress;
    type Command = Order;
    type Event = Order;
    type Reply = ();
    type Rejection = Infallible;

    fn decide(&self, _: &Progress, order: &Order, context: &Context<'_>) -> Result<Decision<Order>, Infallible> {
        let decision = Decision::event(order.clone());
        Ok(match order {
            Order::Send { to, commands } => commands
                .iter()
                .fold(decision, |decision, command| decision.send(Message::new("job", to, command, json!({})))),
            Order::Step if !self.is_repaired.load(Ordering::Relaxed) => Decision::events(vec![Order::Step; 5000]),
            Order::Overfill if self.is_repaired.load(Ordering::Relaxed) => Decision::event(Order::SmallStep),
            Order::OverfillChild => {
                context.run(Message::new("job.part", format!("{}/1", context.root()), "overfill", json!({})));
                decision
            }
            _ => decision,
        })
    }

    fn evolve(progress: &mut Progress, order: &Order) {
        match order {
            Order::Schedule => progress.is_due = true,
            Order::Step | Order::SmallStep => (progress.steps, progress.is_due) = (progress.steps + 1, false),
            Order::Overfill => progress.ballast = "x".repeat(1 << 20),
            Order::Send { .. } | Order::OverfillChild => {}
        }
    }

    fn due(progress: &Progress) -> Option<Due<Order>> {
        progress.is_due.then(|| Due::at(Timestamp::default(), Order::Step))
    }
}

/// A node whose agenda has room for 16 parked messages.
struct Site {
    seams: Seams,
    job: Job,
    _node: app::Handle,
}

impl Site {
    async fn start() -> Self {
        let (seams, job) = (Seams::simulated(1), Job::<false>::default());
        let mut config = Config { admin_listen: ADMIN.to_owned(), ..config() };
        config.cluster.shards = Some(1);
        config.shard.agenda_max.0 = 64 << 10;

        let kinds = Registry::new().add(job.clone()).unwrap().add(Job::<true>::default()).unwrap();
        let node = support::start_with(kinds, config, Arc::new(SimulatedDisk::new()), &seams).await;
        Self { seams, job, _node: node }
    }

    /// Returns whether the command was executed.
    async fn try_run(&self, command: &str, body: Value) -> bool {
        let (body, key) = (body.to_string(), self.seams.random.next_u128().to_string());
        let answer = Caller::new(&self.seams, 1).execute(&Call::new("job", "a", command, &body, &key)).await.unwrap();
        self.wait(2).await;
        matches!(decode(&answer), Response::Executed(_))
    }

    async fn run(&self, command: &str, body: Value) {
        assert!(self.try_run(command, body).await, "{command} is refused");
    }

    async fn send(&self, to: &str, commands: &[&str]) {
        self.run("send", json!({ "to": to, "commands": commands })).await;
    }

    async fn wait(&self, seconds: u64) {
        self.seams.spawner.sleep(Duration::from_secs(seconds)).await;
    }

    async fn repair(&self) {
        self.job.is_repaired.store(true, Ordering::Relaxed);
        self.wait(160).await;
    }

    async fn steps(&self) -> u32 {
        let answer = Caller::new(&self.seams, 1).read("job", "a").await.unwrap();
        let Response::State { state, .. } = decode(&answer) else { panic!("{:?}", decode(&answer)) };
        serde_json::from_slice::<Progress>(state).unwrap().steps
    }

    async fn parked(&self) -> u64 {
        admin::json(&self.seams, "/v1/agenda").await["parkedCount"].as_u64().unwrap()
    }

    async fn finds(&self, code: &str) -> bool {
        let cluster = admin::json(&self.seams, "/v1/cluster").await;
        cluster["findings"].as_array().unwrap().iter().any(|finding| finding["code"] == code)
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_step_waits_for_repaired_code() {
    let site = Site::start().await;
    site.send("a", &["step", "small-step"]).await;
    assert_eq!((site.steps().await, site.finds("messages-parked").await), (0, true));

    site.repair().await;
    assert_eq!((site.steps().await, site.parked().await), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_timer_is_retried_until_its_repair() {
    let site = Site::start().await;
    site.run("schedule", json!({})).await;
    site.wait(200).await;
    assert_eq!((site.steps().await, site.finds("timers-fail").await), (0, true));

    site.repair().await;
    assert_eq!((site.steps().await, site.finds("timers-fail").await), (1, false));
}

#[tokio::test(start_paused = true)]
async fn a_message_to_a_full_receiver_holds_up_no_other() {
    let site = Site::start().await;
    site.send("a", &["overfill", "small-step"]).await;
    assert_eq!((site.steps().await, site.parked().await), (1, 1));

    // Later messages have overtaken it, so it does not run by itself.
    site.repair().await;
    assert_eq!((site.steps().await, site.parked().await), (1, 1));

    let agenda = admin::json(&site.seams, "/v1/agenda").await;
    let path = format!("/v1/agenda/{}", agenda["parked"][0]["id"].as_str().unwrap());
    ask(&site.seams, "POST", ADMIN, &path, &[], "").await;
    assert_eq!((site.steps().await, site.parked().await), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_message_to_a_full_relative_keeps_its_place() {
    let site = Site::start().await;
    site.send("a", &["overfill-child", "small-step"]).await;
    assert_eq!((site.steps().await, site.parked().await), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn senders_are_refused_and_no_message_is_dropped() {
    for command in ["overfill", "step"] {
        let site = Site::start().await;
        let mut sent = 0;
        while site.try_run("send", json!({ "to": "b", "commands": [command] })).await {
            sent += 1;
            site.wait(30).await;
            assert!(sent < 16, "{command} fills the whole agenda");
        }
        assert!(sent >= 8, "{command} is refused after {sent} messages");
        assert_eq!(site.parked().await, sent);

        // Other messages go on, and so do these once an operator has made room.
        site.send("a", &["small-step"]).await;
        assert_eq!(site.steps().await, 1);
        ask(&site.seams, "DELETE", ADMIN, &format!("/v1/agenda/parked/job:{command}"), &[], "").await;
        site.wait(10).await;
        site.send("b", &[command]).await;
    }
}

#[test]
#[should_panic(expected = "a node would park this command or put it off: the events")]
fn a_large_step_fails_its_scenario() {
    let scenario = Scenario::new(Job::<false>::default()).when("step", json!({})).then_rejected("too-large");
    let _ =
        scenario.when("send", json!({ "to": "test", "commands": ["step"] })).when_time_passes(Duration::from_secs(1));
}

#[test]
#[should_panic(expected = "a node would park this command or put it off: the state")]
fn a_full_receiver_fails_its_scenario() {
    let scenario =
        Scenario::new(Job::<false>::default()).when("send", json!({ "to": "test", "commands": ["overfill"] }));
    let _ = scenario.when_time_passes(Duration::from_secs(1));
}
