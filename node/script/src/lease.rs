//! A thread's use of one worker. It lasts as long as any decision of that thread waits for an answer, and all scripts of the thread
//! run on top of those decisions meanwhile. Waiting for a second worker instead could deadlock.
//!
//! If the worker dies, its invocations run again one by one, and one is blamed only if it also ends a worker that has run nothing else.
//! The same holds if it runs out of memory, which other commands may have filled. A decision that was waiting in it runs again when it is resumed, with the answers that it has had.
//!
//! So does a decision whose worker has gone on with a wrong guess. Only a lease's first request allows guesses from the worker's states,
//! so no repetition and no blame rests on those.

use std::cell::RefCell;
use std::mem::take;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_entity::script::{Answer, BATCH_TIME_MAX, Cause, Code, Failure, Host, Invocation, Pace, Paused, Ran};
use berth_types::kind_log;

use crate::calls::Exchange;
use crate::clock::now;
use crate::places::Place;
use crate::pool::Workers;
use crate::worker::{Death, Next, Stop, Worker};

thread_local! {
    /// The lease of this thread, which the decisions that wait keep alive.
    static HELD: RefCell<Weak<Mutex<Lease>>> = const { RefCell::new(Weak::new()) };
}

#[derive(Debug)]
struct Lease {
    workers: Arc<Workers>,
    worker: Option<Worker>,
    /// The numbers of the pauses in `worker`, the innermost last. Bounded by the entities of a command, and one more.
    pauses: Vec<u64>,
    /// The id of their code.
    code: u128,
    last_pause: u64,
    _place: Place,
}

/// A decision that waits.
#[derive(Debug)]
struct Pause {
    lease: Arc<Mutex<Lease>>,
    number: u64,
    question: String,
    earlier: Vec<Exchange>,
}

pub(crate) fn invoke(workers: &Arc<Workers>, code: &Code, invocations: &[Invocation<'_>], pace: Pace) -> Vec<Ran> {
    with_lease(workers, pace, |lease, results| lease.invoke_all(code, invocations, results))
}

pub(crate) fn invoke_awaited(workers: &Arc<Workers>, code: &Code, invocation: Invocation<'_>, pace: Pace) -> Vec<Ran> {
    with_lease(workers, pace, |lease, results| lease.invoke_awaited(code, invocation, results))
}

fn with_lease(workers: &Arc<Workers>, pace: Pace, work: impl FnOnce(&mut Lease, &mut Vec<Ran>) -> Stop) -> Vec<Ran> {
    let held = HELD.with_borrow(Weak::upgrade).filter(|lease| Arc::ptr_eq(&lease.lock().workers, workers));
    let lease = held.unwrap_or_else(|| {
        let lease = Arc::new(Mutex::new(Lease::new(workers, pace)));
        HELD.set(Arc::downgrade(&lease));
        lease
    });
    let mut results = Vec::new();
    let stop = work(&mut lease.lock(), &mut results);
    if let (Stop::Paused, Some(last)) = (stop, results.last_mut()) {
        Pause::attach(&lease, last, Vec::new());
    }
    results
}

impl Lease {
    /// Blocks until there is a place.
    fn new(workers: &Arc<Workers>, pace: Pace) -> Self {
        let began = now();
        let entered = workers.places.enter(pace);
        kind_log::with(|collected| collected.waited += now().duration_since(began));
        Self { workers: workers.clone(), worker: None, pauses: Vec::new(), code: 0, last_pause: 0, _place: entered }
    }

    fn invoke_all(&mut self, code: &Code, invocations: &[Invocation<'_>], results: &mut Vec<Ran>) -> Stop {
        self.select(code, Next::Other);
        let is_first = self.last_pause == 0;
        let invoke = |worker: &mut Worker, results: &mut Vec<Ran>| {
            if is_first {
                worker.allow_guesses();
            }
            worker.invoke(code, invocations, &[], results)
        };
        if let Some(stop) = self.attempt(results, invoke) {
            return stop;
        }
        // A worker sends its results together, so any of the others may have ended it.
        for (place, invocation) in invocations.iter().skip(results.len()).enumerate() {
            let stop = match place {
                0 => self.invoke_alone(code, *invocation, &[], results),
                _ => self.invoke_one(code, *invocation, &[], results),
            };
            if stop == Stop::Paused || results.last().is_some_and(|ran| ran.processor_time >= BATCH_TIME_MAX) {
                return stop;
            }
        }
        Stop::Done
    }

    fn invoke_awaited(&mut self, code: &Code, one: Invocation<'_>, results: &mut Vec<Ran>) -> Stop {
        self.select(code, Next::Awaited(one));
        if self.pauses.is_empty() {
            return self.invoke_one(code, one, &[], results);
        }

        let stop = self.attempt(results, |worker, results| worker.invoke_awaited(one, results));
        stop.unwrap_or_else(|| self.invoke_alone(code, one, &[], results))
    }

    fn invoke_one(&mut self, code: &Code, one: Invocation<'_>, earlier: &[Exchange], results: &mut Vec<Ran>) -> Stop {
        self.select(code, Next::Other);
        let stop = self.attempt(results, |worker, results| worker.invoke(code, &[one], earlier, results));
        stop.unwrap_or_else(|| self.invoke_alone(code, one, earlier, results))
    }

    /// Runs an invocation in a fresh worker, after the lease has lost its own.
    fn invoke_alone(&mut self, code: &Code, one: Invocation<'_>, earlier: &[Exchange], results: &mut Vec<Ran>) -> Stop {
        let before = results.len();
        let failed = match self.workers.start() {
            Ok(fresh) => match self.run_in(fresh, |worker| worker.invoke(code, &[one], earlier, results)) {
                Ok(stop) => return stop,
                // A crash counts as slow however soon it comes, because it has cost two workers.
                Err(death) => Ran::new(Err(Failure::new(Cause::Crash, death.to_string())), 2 * BATCH_TIME_MAX),
            },
            Err(failure) => Ran::failed(failure),
        };
        results.truncate(before);
        results.push(failed);
        Stop::Done
    }

    /// `None` if the worker is lost, and the invocations without a result must run again.
    fn attempt(
        &mut self,
        results: &mut Vec<Ran>,
        work: impl FnOnce(&mut Worker, &mut Vec<Ran>) -> Result<Stop, Death>,
    ) -> Option<Stop> {
        match self.worker.take().map_or_else(|| self.workers.take(), Ok) {
            Ok(worker) => {
                let stop = self.run_in(worker, |worker| work(worker, results)).ok()?;
                let is_full = |ran: &mut Ran| ran.output.as_ref().is_err_and(|failure| failure.cause == Cause::Memory);
                results.pop_if(is_full).is_none().then_some(stop)
            }
            Err(failure) => {
                results.push(Ran::failed(failure));
                Some(Stop::Done)
            }
        }
    }

    fn run_in<T>(&mut self, mut worker: Worker, work: impl FnOnce(&mut Worker) -> T) -> T {
        let result = work(&mut worker);
        self.worker = Some(worker).filter(Worker::is_usable);
        if self.worker.is_none() {
            self.pauses.clear();
        }
        result
    }

    /// Only scripts of the same deployment can run on top of a decision.
    fn select(&mut self, code: &Code, next: Next<'_>) {
        self.check_guess(next);
        if self.code != code.id {
            self.end_pauses_from(0);
            self.code = code.id;
        }
    }

    /// Ends all decisions if the worker has gone on with anything but this request. Returns the processor time that is lost.
    fn check_guess(&mut self, next: Next<'_>) -> Duration {
        let Some(worker) = self.worker.take_if(|worker| !worker.expects(next)) else { return Duration::ZERO };
        self.pauses.clear();
        self.run_in(worker, Worker::unwind)
    }

    /// Ends the decisions that wait, except for this many outer ones.
    fn end_pauses_from(&mut self, depth: usize) {
        // Only here does the lost time count for the command. Elsewhere a stale state is the cause, and the step is repeated.
        if self.pauses.len() > depth {
            Host::spend(self.check_guess(Next::Other));
        }
        while self.pauses.len() > depth {
            self.pauses.pop();
            let Some(worker) = self.worker.take() else { continue };
            let mut results = Vec::new();
            // If the worker dies, the decision has ended too.
            let _ = self.run_in(worker, |worker| worker.answer(None, &[], &mut results));
            Host::spend(results.iter().map(|ran| ran.processor_time).sum());
        }
    }

    fn depth_of(&self, pause: u64) -> Option<usize> {
        self.pauses.iter().position(|number| *number == pause)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(worker) = self.worker.take() {
            self.workers.keep(worker);
        }
    }
}

impl Pause {
    /// `ran` has the question with which the lease's worker has just stopped.
    fn attach(lease: &Arc<Mutex<Lease>>, ran: &mut Ran, earlier: Vec<Exchange>) {
        let mut own = lease.lock();
        let number = own.last_pause + 1;
        own.last_pause = number;
        own.pauses.push(number);
        let question = ran.output.clone().unwrap_or_default();
        ran.paused = Some(Box::new(Self { lease: lease.clone(), number, question, earlier }));
    }
}

impl Paused for Pause {
    fn resume(mut self: Box<Self>, code: &Code, invocation: Invocation<'_>, answer: Answer) -> Ran {
        let (mut earlier, mut results) = (take(&mut self.earlier), Vec::new());
        let question = take(&mut self.question);
        let mut lease = self.lease.lock();
        if let Some(depth) = lease.depth_of(self.number) {
            lease.end_pauses_from(depth + 1);
            lease.check_guess(Next::Answer(&answer));
        }
        earlier.push(Exchange { question, answer });
        let stop = match lease.pauses.pop_if(|number| *number == self.number) {
            Some(_) => {
                let answer = earlier.last().map(|last| &last.answer);
                let stop = lease.attempt(&mut results, |worker, results| worker.answer(answer, &[invocation], results));
                stop.unwrap_or_else(|| lease.invoke_alone(code, invocation, &earlier, &mut results))
            }
            None => lease.invoke_one(code, invocation, &earlier, &mut results),
        };
        drop(lease);
        let mut ran = results.pop().unwrap_or_else(|| Ran::failed(Failure::new(Cause::Busy, "it has not run")));
        if stop == Stop::Paused {
            Self::attach(&self.lease, &mut ran, earlier);
        }
        ran
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        let mut lease = self.lease.lock();
        if let Some(depth) = lease.depth_of(self.number) {
            lease.end_pauses_from(depth);
        }
    }
}
