//! A node as its worker sees it. While a decision waits for the answer to `run` or `read`, this runs the scripts that the node needs for
//! that answer.
//!
//! The answer to `run` is the reply of such a script, unless the node's checks fail the whole command. So the decision goes on with
//! that reply at once, and the node gets the script's result together with the decision's next step. That saves one of two trips.

use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;

use berth_node_entity::script::outline::Outline;
use berth_node_entity::script::{Answer, Ran};

use super::kept::Kept;
use super::serving::STACK_BYTES;
use super::watchdog::Watchdog;
use super::wire::{self, Reply, Request};
use crate::calls::is_accepted;
use crate::clock::note_sleep;
use crate::log::Line;
use crate::natives::{Nested, Outside};

pub(super) struct Node {
    pub(super) watchdog: Arc<Watchdog>,
    requests: Mutex<BufReader<UnixStream>>,
    kept: Mutex<Kept>,
    has_paused: AtomicBool,
}

impl Node {
    pub(super) fn new(socket: UnixStream, watchdog: Arc<Watchdog>) -> Self {
        let requests = Mutex::new(BufReader::with_capacity(32 * 1024, socket));
        Self { watchdog, requests, kept: Mutex::default(), has_paused: AtomicBool::new(false) }
    }

    pub(super) fn receive<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<Request<'a>> {
        note_sleep();
        wire::receive(&mut *self.requests.lock(), buffer)
    }

    /// True if a decision has paused since the last call.
    pub(super) fn take_paused(&self) -> bool {
        self.has_paused.swap(false, Ordering::Relaxed)
    }

    /// An error means that the worker must end.
    fn wait(&self, question: Ran, nested: Nested<'_>) -> io::Result<Option<Answer>> {
        self.has_paused.store(true, Ordering::Relaxed);
        self.watchdog.send(&Reply::Paused(question))?;
        let mut buffer = Vec::new();
        loop {
            let (invocation, earlier, is_awaited) = match self.receive(&mut buffer)? {
                Request::Resume(None) => return Ok(None),
                Request::Resume(Some(sent)) => {
                    return Ok(Some(self.kept.lock().receive(sent).ok_or(io::ErrorKind::InvalidInput)?));
                }
                Request::Invoke(_, invocations, earlier) => {
                    (*invocations.first().ok_or(io::ErrorKind::InvalidInput)?, earlier.into_owned(), false)
                }
                Request::InvokeAwaited(invocation) => (invocation, Vec::new(), true),
                _ => return Err(io::ErrorKind::InvalidInput.into()),
            };

            self.has_paused.store(false, Ordering::Relaxed);
            let (ran, is_usable) = nested(invocation, earlier);
            // If the script has paused too, the node may have ended it, or may not have read its last step yet.
            let has_paused = self.has_paused.swap(true, Ordering::Relaxed);
            let reply = ran.output.as_deref().ok().filter(|_| is_awaited && !has_paused).and_then(reply_of);
            self.watchdog.add(ran)?;
            if !is_usable {
                // The runtime cannot be replaced under the decisions that wait in it.
                self.watchdog.finish(Reply::Last)?;
                return Err(io::ErrorKind::Interrupted.into());
            }

            if let Some(reply) = reply {
                self.watchdog.send_later(&Reply::Resumed(reply.clone()))?;
                return Ok(Some(Answer { json: reply.into(), has_newer_fields: false }));
            }
            // Reading the clock is a system call, and the outermost decision reports the time anyway.
            self.watchdog.send(&Reply::Done(Duration::ZERO))?;
        }
    }
}

/// The reply in the output of a decision. `None` unless the decision accepts its command.
fn reply_of(output: &str) -> Option<String> {
    #[derive(Deserialize)]
    struct Head<'a> {
        #[serde(borrow)]
        reply: Option<&'a RawValue>,
    }

    let head = output.lines().next().filter(|head| is_accepted(head))?;
    Some(serde_json::from_str::<Head<'_>>(head).ok()?.reply.map_or("null", RawValue::get).to_owned())
}

impl Outside for Node {
    fn log(&self, line: Line) {
        self.watchdog.log(line);
    }

    fn watch(&self, time_max: Option<Duration>) {
        self.watchdog.watch(time_max);
    }

    fn ask(&self, question: Ran, nested: Nested<'_>) -> Option<Answer> {
        self.wait(question, nested).unwrap_or_else(|_| std::process::exit(0))
    }

    fn outline(&self, answer: &Bytes) -> Option<Arc<Outline>> {
        self.kept.lock().outline(answer)
    }

    fn stack_bytes_max(&self) -> usize {
        STACK_BYTES / 2
    }
}
