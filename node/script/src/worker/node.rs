//! A node as its worker sees it. While a decision waits for the answer to `run` or `read`, this runs the scripts that the node needs for
//! that answer.
//!
//! It waits only if it cannot guess the node's next request. The answer to `run` is the reply of such a script, unless the node's checks
//! fail the whole command. The script itself, and the answer to `read`, follow from the states that the [`Guesser`] has. So a command
//! usually runs to its end, and the node gets all its steps at once, each after the guess on which it rests.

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
use berth_node_entity::script::{Answer, Guess, Guesser, Invocation, Ran};

use super::kept::Kept;
use super::serving::STACK_BYTES;
use super::watchdog::Watchdog;
use super::wire::{self, Reply, Request};
use crate::calls::{Exchange, is_accepted};
use crate::clock::note_sleep;
use crate::log::Line;
use crate::natives::{Nested, Outside};

pub(super) struct Node {
    pub(super) watchdog: Arc<Watchdog>,
    pub(super) guesser: Mutex<Guesser>,
    requests: Mutex<BufReader<UnixStream>>,
    kept: Mutex<Kept>,
    has_paused: AtomicBool,
}

impl Node {
    pub(super) fn new(socket: UnixStream, watchdog: Arc<Watchdog>) -> Self {
        let requests = Mutex::new(BufReader::with_capacity(32 * 1024, socket));
        let (guesser, kept, has_paused) = Default::default();
        Self { watchdog, guesser, requests, kept, has_paused }
    }

    pub(super) fn receive<'a>(&self, buffer: &'a mut Vec<u8>) -> io::Result<Request<'a>> {
        note_sleep();
        wire::receive(&mut *self.requests.lock(), buffer)
    }

    /// True if a decision has paused since the last call.
    pub(super) fn take_paused(&self) -> bool {
        self.has_paused.swap(false, Ordering::Relaxed)
    }

    /// Drops all states.
    pub(super) fn forget(&self) {
        *self.guesser.lock() = Guesser::default();
        *self.kept.lock() = Kept::default();
    }

    /// An error means that the worker must end.
    fn wait(&self, question: Ran, nested: Nested<'_>) -> io::Result<Option<Answer>> {
        self.has_paused.store(true, Ordering::Relaxed);
        let guess = self.guesser.lock().guess(&question);
        match &guess {
            Some(guess) => self.go_on(guess.clone(), &Reply::Paused(question))?,
            None => self.watchdog.send(&Reply::Paused(question))?,
        }
        let mut answer = match guess {
            Some(Guess::Answer(answer)) => Some(answer),
            Some(Guess::Run(run)) => self.run_on_top(run.invocation(), Vec::new(), true, nested)?,
            None => None,
        };

        let mut buffer = Vec::new();
        while answer.is_none() {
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
            answer = self.run_on_top(invocation, earlier, is_awaited, nested)?;
        }
        Ok(answer)
    }

    /// Runs a script on top of the waiting decision. Returns the answer with which that goes on, unless it must wait for the node.
    fn run_on_top(
        &self,
        invocation: Invocation<'_>,
        earlier: Vec<Exchange>,
        is_awaited: bool,
        nested: Nested<'_>,
    ) -> io::Result<Option<Answer>> {
        self.guesser.lock().enter(invocation, is_awaited);
        let (ran, is_usable) = nested(invocation, earlier);
        self.guesser.lock().leave(&ran);

        let reply = ran.output.as_deref().ok().filter(|_| is_awaited).and_then(reply_of);
        self.watchdog.add(ran)?;
        if !is_usable {
            // The runtime cannot be replaced under the decisions that wait in it.
            self.watchdog.finish(Reply::Last)?;
            return Err(io::ErrorKind::Interrupted.into());
        }

        // Reading the clock is a system call, and the outermost decision reports the time anyway.
        let done = Reply::Done(Duration::ZERO);
        let Some(reply) = reply else { return self.watchdog.send(&done).map(|()| None) };
        let answer = Answer { json: reply.into(), has_newer_fields: false };
        self.go_on(Guess::Answer(answer.clone()), &done)?;
        Ok(Some(answer))
    }

    /// Notes the reply with which the worker would stop, and the guess with which it goes on instead.
    fn go_on(&self, guess: Guess, stop: &Reply) -> io::Result<()> {
        self.watchdog.send_later(&Reply::Guessed(guess))?;
        self.watchdog.send_later(stop)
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
