//! The commands of a batch for one entity take effect once and in their order, although they are sent together. Meanwhile the owner is
//! killed, disks stall, commands are shed, records are dropped and answers are lost. Nodes and the gateway are real.

use std::cell::Cell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use berth_shared::planted::Bug;
use berth_shared::seam::simulation::{self, Mishap, Pauses, Phase, World};
use berth_shared::seam::{BootInstant, Seams};
use berth_testkit::{TestCluster, repetitions};
use serde_json::{Value, json};

use crate::killing::Power;

const ACCOUNT: &str = "/v1/entities/account/a";
const COMMANDS: u64 = 150;
const STALL: Duration = Duration::from_millis(1200);

/// Gives a cluster mishaps, and nothing else of a simulation.
#[derive(Debug)]
struct Mishaps {
    seams: Seams,
    /// False while a cluster starts or is read.
    is_on: Cell<bool>,
    /// True while disks take longer than the deadline of a batch.
    is_stalled: Cell<bool>,
    count: Cell<usize>,
}

/// The way in which the client makes its repetitions harmless.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Style {
    Keys,
    Numbers,
    /// It has only the keys that come with an unknown outcome. So a wrong "not applied" doubles a command.
    Trusting,
}

#[derive(Debug)]
struct Command {
    number: u64,
    name: &'static str,
    cents: u64,
    headers: Value,
    /// The status of its outcome.
    status: u64,
}

/// The failures that the client has met.
#[derive(Debug, Default)]
struct Met {
    /// Commands with an unknown outcome behind another one.
    unknown_followers: usize,
    held: usize,
}

impl Mishaps {
    fn is_drawn(&self, one_in: u64) -> bool {
        let is_drawn = self.is_on.get() && self.next_u64().is_multiple_of(one_in);
        self.count.update(|count| count + usize::from(is_drawn));
        is_drawn
    }
}

impl World for Mishaps {
    fn now(&self) -> BootInstant {
        self.seams.clock.now()
    }

    fn next_u64(&self) -> u64 {
        self.seams.random.next_u64()
    }

    fn blocking_pauses(&self) -> Pauses {
        let micros = if self.is_on.get() { self.next_u64() % 2000 } else { 0 };
        Pauses {
            before: if self.is_stalled.get() { STALL } else { Duration::from_micros(micros) },
            after: Duration::ZERO,
        }
    }

    fn abort(&self, message: &str) {
        panic!("{message}");
    }

    fn is_planted(&self, _bug: Bug) -> bool {
        false
    }

    fn begin(&self, _phase: Phase) -> Option<Box<dyn Send>> {
        None
    }

    fn mishap(&self) -> Option<Mishap> {
        let place = self.next_u64() as usize;
        self.is_drawn(5).then(|| if self.is_drawn(2) { Mishap::DropsRecord(place) } else { Mishap::LosesOutcome })
    }

    fn sheds(&self) -> bool {
        self.is_drawn(40)
    }
}

/// Deposits of their numbers, and between them commands that fail only in their places: a withdrawal of one cent too many, and a deposit
/// with a wrong condition.
fn commands(seams: &Seams, style: Style) -> VecDeque<Command> {
    let mut balance = 0;
    let command = |number| {
        let mut headers = match style {
            Style::Keys => json!({ "idempotency-key": format!("k{number}") }),
            Style::Numbers => json!({ "berth-sequence": format!("s;n={number}") }),
            Style::Trusting => json!({}),
        };
        let (name, cents, status) = match seams.random.next_u64() % 30 {
            0..3 => ("withdraw", balance + 1, 422),
            3 => {
                headers["if-match"] = json!("\"1000000\"");
                ("deposit", number, 412)
            }
            _ => {
                balance += number;
                ("deposit", number, 200)
            }
        };
        Command { number, name, cents, headers, status }
    };
    (1..=COMMANDS).map(command).collect()
}

/// Sends one batch, and removes the commands that it has given outcomes.
async fn send(cluster: &TestCluster, open: &mut VecDeque<Command>, style: Style, met: &mut Met, context: &str) {
    let item = |Command { name, cents, headers, .. }: &Command| {
        let body = json!({ "amountCents": cents });
        json!({ "method": "POST", "path": format!("{ACCOUNT}/{name}"), "headers": headers, "body": body })
    };
    let random = cluster.seams.random.next_u64();
    let is_ordered = random.is_multiple_of(2);
    let items: Vec<_> = open.iter().take(2 + random as usize % 40).map(item).collect();
    let batch = json!({ "requests": items, "ordered": is_ordered }).to_string();
    let answer = cluster.ask("POST", "/v1/batch/commands", &[("prefer", "wait=1")], &batch).await;
    assert_eq!(answer.status, 200, "{context}: {answer:?}");

    let answer = answer.json();
    let mut done = 0;
    let mut stopped_by = None;
    for (command, response) in open.iter_mut().zip(answer["responses"].as_array().unwrap()) {
        let status = response["status"].as_u64().unwrap();
        let is_passed = style == Style::Numbers && response["body"]["code"] == "repeated";
        let is_right = match stopped_by {
            // A higher number hides only a success.
            None if status == command.status || (is_passed && command.status == 200) => {
                done += 1;
                stopped_by = Some(status).filter(|_| status == 412 || (status == 422 && is_ordered));
                true
            }
            None => matches!(*stopped_by.insert(status), 409 | 429 | 503 | 504),
            Some(504) => matches!(status, 424 | 429 | 504),
            Some(cause) => status == 424 || (status, cause) == (429, 429),
        };
        assert!(is_right, "{context}: {command:?} after {stopped_by:?}: {response}");

        met.held += usize::from(status == 424);
        if status == 504 && style == Style::Trusting {
            command.headers["idempotency-key"] = response["headers"]["idempotency-key"].clone();
        }
    }

    let unknown = answer["responses"].as_array().unwrap().iter().filter(|response| response["status"] == 504);
    met.unknown_followers += unknown.count().saturating_sub(1);
    open.drain(..done);
}

async fn play(seed: u64, style: Style, mishaps: &Mishaps, met: &mut Met) {
    let context = format!("seed {seed}, {style:?}");
    let mut cluster = TestCluster::nodes(3).seed(seed).shards(1).with_gateway().build();
    let mut switches = Vec::new();
    for machine in &mut cluster.machines {
        let (seams, power) = Power::over(&machine.seams);
        machine.seams = seams;
        switches.push(power);
    }
    cluster.start().await;
    assert_eq!(cluster.ask("POST", &format!("{ACCOUNT}/open"), &[], "{}").await.status, 200);

    cluster.pass(1).await;
    let seams = cluster.seams.clone();
    let owner = &switches[cluster.owner_of("account", "a")];
    mishaps.is_on.set(true);
    let mut open = commands(&seams, style);
    let expected: Vec<u64> = open.iter().filter(|it| it.status == 200).map(|it| it.number).collect();

    let fatal_batch = 3 + seams.random.next_u64() % 4;
    for number in 0..200 {
        if number == fatal_batch {
            let power = owner.clone();
            let pause = seams.spawner.sleep(Duration::from_micros(seams.random.next_u64() % 4000));
            seams.spawner.spawn(async move {
                pause.await;
                power.cut();
            });
        }
        mishaps.is_stalled.set(number == 1);
        if !open.is_empty() {
            let before = open.len();
            send(&cluster, &mut open, style, met, &context).await;
            // A refusal takes no time, and the attempt that causes it may be waiting for a disk.
            if open.len() == before {
                seams.spawner.sleep(STALL / 4).await;
            }
        }
    }
    mishaps.is_on.set(false);
    assert!(open.is_empty(), "{context}: {:?} has no outcome", open.front());

    cluster.pass(3).await;
    let history = cluster.get(&format!("{ACCOUNT}/events?limit=1000")).await.json();
    let events = history["events"].as_array().unwrap().iter();
    assert_eq!(
        events.filter_map(|event| event["data"]["amountCents"].as_u64()).collect::<Vec<_>>(),
        expected,
        "{context}"
    );
    for gateway in cluster.gateways {
        gateway.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn batched_commands_keep_their_order_through_faults() {
    let mishaps = Rc::new(Mishaps {
        seams: Seams::simulated(0),
        is_on: Cell::new(false),
        is_stalled: Cell::new(false),
        count: Cell::new(0),
    });
    let _entered = simulation::enter(mishaps.clone());

    let mut met = Met::default();
    for (seed, style) in (0..repetitions(3, 12)).zip([Style::Keys, Style::Numbers, Style::Trusting].into_iter().cycle())
    {
        Box::pin(play(seed, style, &mishaps, &mut met)).await;
    }
    assert!(mishaps.count.get() > 0 && met.unknown_followers > 0 && met.held > 0, "{met:?}");
}
