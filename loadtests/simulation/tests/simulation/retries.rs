//! Concurrent requests with one idempotency key, through two gateways, have one effect although the owner is killed meanwhile.
//! Nodes and gateways are real. Disks and network are simulated, and time advances only when all tasks wait.

use std::time::Duration;

use berth_testkit::TestCluster;
use berth_testkit::http::{Answer, ask};

use crate::killing::Power;
use serde_json::{Value, json};

const SHARDS: u16 = 4;
const GATEWAYS: [&str; 2] = ["gateway:80", "gateway:81"];
const REQUESTS: u64 = 16;
/// Longer than a request's deadline, so that no gateway retries any more.
const AFTERWARDS: Duration = Duration::from_secs(6);

/// A request with a key, and its expected outcome.
struct Case {
    path: &'static str,
    body: &'static str,
    /// Arguments that make it a different request.
    other: &'static str,
    status: u16,
    /// Members of the response that identify this outcome.
    outcome: Value,
}

impl Case {
    /// Adds to a counter that is at version 1 already.
    fn accepted() -> Self {
        let outcome = json!({ "version": 2, "reply": 6, "state": { "value": 6 } });
        Self { path: "/v1/entities/counter/a", body: r#"{"by":5}"#, other: r#"{"by":6}"#, status: 200, outcome }
    }

    /// Withdraws more than the balance.
    fn rejected() -> Self {
        let outcome = json!({ "code": "rejected", "reason": "insufficient-funds" });
        let (body, other) = (r#"{"amountCents":5}"#, r#"{"amountCents":6}"#);
        Self { path: "/v1/entities/account/a", body, other, status: 422, outcome }
    }

    fn command(&self) -> String {
        format!("{}/{}", self.path, if self.status == 200 { "add" } else { "withdraw" })
    }

    fn is_outcome(&self, answer: &Answer) -> bool {
        let json = answer.json();
        let has = |(name, value): (&String, &Value)| &json[name] == value;
        answer.status == self.status && self.outcome.as_object().unwrap().iter().all(has)
    }

    async fn prepare(&self, cluster: &TestCluster) {
        let first = if self.status == 200 { "add" } else { "open" };
        let answer = cluster.ask("POST", &format!("{}/{first}", self.path), &[], "{}").await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }

    /// The entity's version if the request took effect once.
    fn version(&self) -> u64 {
        if self.status == 200 { 2 } else { 1 }
    }
}

/// Returns how many requests got the outcome, and how many of these after the owner was killed.
async fn play(case: &Case, seed: u64) -> (usize, usize) {
    let mut cluster = TestCluster::nodes(3).seed(seed).shards(SHARDS).with_gateway().with_gateway().build();
    let mut switches = Vec::new();
    for machine in &mut cluster.machines {
        let (seams, power) = Power::over(&machine.seams);
        machine.seams = seams;
        switches.push(power);
    }
    cluster.start().await;
    case.prepare(&cluster).await;
    let (seams, key, path) = (&cluster.seams, ("idempotency-key", "order-17"), case.command());
    let start = seams.clock.now();
    let requests: Vec<_> = (0..REQUESTS)
        .map(|number| {
            let (seams, path, body) = (seams.clone(), path.clone(), case.body);
            cluster.seams.spawner.spawn(async move {
                seams.spawner.sleep(Duration::from_micros(number * 400)).await;
                let gateway = GATEWAYS[usize::from(number % 2 == 0)];
                let answer = ask(&seams, "POST", gateway, &path, &[key], body).await;
                (answer, seams.clock.now())
            })
        })
        .collect();
    seams.spawner.sleep(Duration::from_micros(seed * 700)).await;
    let killed = seams.clock.now();
    let (kind, id) = case.path.strip_prefix("/v1/entities/").unwrap().split_once('/').unwrap();
    switches[cluster.owner_of(kind, id)].cut();

    let (mut outcomes, mut late) = (0, 0);
    for request in requests {
        let (answer, at) = request.await.unwrap();
        match answer.status {
            // Another request with the key is in progress, or the outcome is unknown.
            409 => assert_eq!(answer.code(), "in-progress", "seed {seed}"),
            504 => assert_eq!(answer.code(), "unknown-outcome", "seed {seed}"),
            _ => {
                assert!(case.is_outcome(&answer), "seed {seed}: {answer:?}");
                outcomes += 1;
                late += usize::from(at > killed);
            }
        }
        assert!(at.since(start) < AFTERWARDS, "seed {seed}: a deadline of 5 s");
    }
    seams.spawner.sleep(AFTERWARDS).await;
    for number in 0..REQUESTS {
        let gateway = GATEWAYS[usize::from(number % 2 == 0)];
        let again = ask(seams, "POST", gateway, &path, &[key], case.body).await;
        assert!(case.is_outcome(&again), "seed {seed}: {again:?}");
        assert!(again.header("idempotency-replayed") == "true" || number == 0, "seed {seed}: {again:?}");
    }
    let other = cluster.ask("POST", &path, &[key], case.other).await;
    assert_eq!((other.status, other.code().as_str()), (422, "key-reused"), "seed {seed}");
    let events = cluster.ask("GET", &format!("{}/events", case.path), &[], "").await.json();
    assert_eq!(events["events"].as_array().unwrap().len() as u64, case.version(), "seed {seed}: {events}");
    for gateway in cluster.gateways {
        gateway.shutdown().await;
    }
    (outcomes, late)
}

#[tokio::test(start_paused = true)]
async fn sixteen_requests_with_one_key_whose_owner_is_killed_have_one_effect() {
    let (seeds, mut outcomes, mut late) = (berth_testkit::repetitions(2, 6), 0, 0);
    for case in [Case::accepted(), Case::rejected()] {
        for seed in 0..seeds {
            let (told, told_late) = play(&case, seed).await;
            outcomes += told;
            late += told_late;
        }
    }
    assert!(outcomes as u64 >= 2 * seeds, "somebody is told the outcome each time: {outcomes}");
    assert!(3 * late as u64 > 4 * seeds, "some were under way when the owner was killed: {late}");
}
