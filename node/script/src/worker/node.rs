//! A node as its worker sees it. While a decision waits for the answer to `run` or `read`, this runs the scripts that the node needs for
//! that answer.

use std::io::{self, BufReader};
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use berth_node_entity::script::outline::Outline;
use berth_node_entity::script::{Answer, Ran};

use super::kept::Kept;
use super::serving::STACK_BYTES;
use super::watchdog::Watchdog;
use super::wire::{self, Reply, Request};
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
            let (invocations, earlier) = match self.receive(&mut buffer)? {
                Request::Resume(None) => return Ok(None),
                Request::Resume(Some(sent)) => {
                    return Ok(Some(self.kept.lock().receive(sent).ok_or(io::ErrorKind::InvalidInput)?));
                }
                Request::Invoke(_, invocations, earlier) => (invocations, earlier),
                _ => return Err(io::ErrorKind::InvalidInput.into()),
            };
            let (ran, is_usable) =
                nested(*invocations.first().ok_or(io::ErrorKind::InvalidInput)?, earlier.into_owned());
            self.watchdog.add(ran)?;
            if !is_usable {
                // The runtime cannot be replaced under the decisions that wait in it.
                self.watchdog.finish(Reply::Last)?;
                return Err(io::ErrorKind::Interrupted.into());
            }
            // Reading the clock is a system call, and the outermost decision reports the time anyway.
            self.watchdog.send(&Reply::Done(Duration::ZERO))?;
        }
    }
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
