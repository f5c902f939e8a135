//! Runs the random tests and worlds of `berth test`. Their invariants are in JavaScript, which the host cannot call. So each
//! runs on a thread of its own, which waits while the test answers its questions.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use berth_node::entity::Registry;
use berth_node::entity::testing::parts::{Exploration, Judge};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The same as that of a program's main thread, on which scenarios run.
const STACK_BYTES: usize = 8 * 1024 * 1024;
const ENDED: &str = "the random test has ended";

pub(super) struct Explorations {
    kinds: Registry,
    /// The channels of the running test's threads. A thread ends when they are dropped.
    running: Vec<(Sender<Order>, Receiver<Reply>)>,
}

/// A request of explore.js.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Request {
    /// Begins an exploration with these settings, and returns its number.
    Open(Value),
    Order(usize, Order),
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Order {
    Run,
    Step(Value),
    Entities,
    /// Says whether the invariant of the last question holds.
    Answer(Result<bool, String>),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum Reply {
    /// The number of an invariant, and the entities.
    Question(usize, Value),
    Result(Result<Value, String>),
}

impl Explorations {
    pub(super) fn new(kinds: Registry) -> Self {
        Self { kinds, running: Vec::new() }
    }

    pub(super) fn end_all(&mut self) {
        self.running.clear();
    }

    pub(super) fn handle(&mut self, request: Request) -> Result<Value, String> {
        match request {
            Request::Open(settings) => {
                self.running.push(open(self.kinds.clone(), settings)?);
                Ok(json!(self.running.len() - 1))
            }
            Request::Order(number, order) => {
                let (orders, replies) = self.running.get(number).ok_or("the world belongs to an earlier test")?;
                orders.send(order).map_err(|_| ENDED)?;
                Ok(json!(replies.recv().map_err(|_| ENDED)?))
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "tests of kinds have no runtime and no simulation")]
fn open(registry: Registry, settings: Value) -> Result<(Sender<Order>, Receiver<Reply>), String> {
    let ((orders, ordered), (replies, replied)) = (channel(), channel());
    let ordered = Arc::new(Mutex::new(ordered));
    let (questions, answers) = (replies.clone(), ordered.clone());
    let judge: Judge = Arc::new(move |invariant, entities| {
        questions.send(Reply::Question(invariant, entities)).map_err(|_| ENDED)?;
        match answers.lock().recv() {
            Ok(Order::Answer(answer)) => answer,
            _ => Err("an invariant must not take steps".to_owned()),
        }
    });
    let mut exploration = Exploration::new(registry, settings, &judge)?;
    let next = move || ordered.lock().recv().ok();
    let work = move || {
        while let Some(order) = next() {
            let result = match order {
                Order::Run => exploration.run().map(Value::from),
                Order::Step(step) => exploration.step(step),
                Order::Entities => exploration.entities(),
                Order::Answer(_) => Err("an invariant must not take steps".to_owned()),
            };
            // Fails if the test is over, and then no order follows.
            let _ = replies.send(Reply::Result(result));
        }
    };
    let thread = std::thread::Builder::new().name("explore".to_owned()).stack_size(STACK_BYTES);
    thread.spawn(work).map_err(|error| format!("cannot start a thread for the random test: {error}"))?;
    Ok((orders, replied))
}
