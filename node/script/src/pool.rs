//! The workers of a node. A call takes an idle one, or starts one. If a worker dies, its invocations run again one by one, and
//! one is blamed only if it also ends a worker that has run nothing else.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use berth_node_entity::script::{
    Activity, BATCH_TIME_MAX, Cause, Code, Engine, Failure, Invocation, Options, Output, Pace, Ran,
};

use crate::places::Places;
use crate::worker::{Books, Death, Worker};

#[derive(Debug)]
pub(crate) struct Pool {
    options: Options,
    places: Places,
    /// The last used at the back. Bounded by the places.
    idle: Mutex<Vec<Worker>>,
    books: Arc<Books>,
    has_start_failed: AtomicBool,
}

impl Pool {
    pub(crate) fn new(options: Options) -> Self {
        let (idle, books, has_start_failed) = Default::default();
        Self { options, places: Places::new(options), idle, books, has_start_failed }
    }

    #[cfg(test)]
    pub(crate) fn idle_pids(&self) -> Vec<u32> {
        self.idle.lock().iter().map(Worker::pid).collect()
    }

    fn start(&self) -> Result<Worker, Failure> {
        let started = Worker::start(self.options, self.books.clone());
        self.has_start_failed.store(started.is_err(), Ordering::Relaxed);
        started
    }

    fn take(&self) -> Result<Worker, Failure> {
        let idle = self.idle.lock().pop();
        idle.map_or_else(|| self.start(), Ok)
    }

    fn keep(&self, worker: Worker) {
        if worker.is_usable() {
            self.idle.lock().push(worker);
        }
    }

    /// Runs `work` in `worker`. If that dies, something else may have killed it, so `work` runs once more in a fresh one.
    /// Returns the result, and the worker that has it.
    fn twice(&self, mut worker: Worker, work: impl Fn(&mut Worker) -> Result<Ran, Death>) -> (Ran, Option<Worker>) {
        if let Ok(ran) = work(&mut worker) {
            return (ran, Some(worker));
        }
        drop(worker);
        self.alone(work)
    }

    fn alone(&self, work: impl Fn(&mut Worker) -> Result<Ran, Death>) -> (Ran, Option<Worker>) {
        match self.start() {
            Ok(mut fresh) => work(&mut fresh).map_or_else(|death| (crashed(&death), None), |ran| (ran, Some(fresh))),
            Err(failure) => (Ran::failed(failure), None),
        }
    }

    /// Like [`Self::twice`], in a worker of the pool.
    fn with_worker(&self, work: impl Fn(&mut Worker) -> Result<Ran, Death>) -> Ran {
        self.take().map_or_else(Ran::failed, |worker| self.finish(self.twice(worker, work)))
    }

    fn finish(&self, (ran, worker): (Ran, Option<Worker>)) -> Ran {
        if let Some(worker) = worker {
            self.keep(worker);
        }
        ran
    }

    /// Finds out which of the invocations, if any, has ended a worker.
    fn one_by_one(&self, code: &Code, invocations: &[Invocation<'_>], results: &mut Vec<Ran>) {
        for (place, invocation) in invocations.iter().enumerate() {
            let work = |worker: &mut Worker| worker.invoke_one(code, *invocation);
            let ran = if place == 0 { self.finish(self.alone(work)) } else { self.with_worker(work) };
            let is_last = ran.processor_time >= BATCH_TIME_MAX;
            results.push(ran);
            if is_last {
                return;
            }
        }
    }
}

impl Engine for Pool {
    fn options(&self) -> Options {
        self.options
    }

    fn describe(&self, code: &Code) -> Result<String, Failure> {
        // It takes no place, so that a repair can be deployed while broken scripts hold them all.
        self.twice(self.start()?, |worker| worker.describe(code)).0.output
    }

    fn load(&self, code: &Code) -> Result<(), Failure> {
        let _place = self.places.enter(Pace::Quick);
        self.with_worker(|worker| worker.load(code)).output.map(drop)
    }

    fn invoke(&self, code: &Code, invocations: &[Invocation<'_>], pace: Pace) -> Vec<Ran> {
        let _place = self.places.enter(pace);
        let (mut worker, mut results) = match self.take() {
            Ok(worker) => (worker, Vec::with_capacity(invocations.len())),
            Err(failure) => return vec![Ran::failed(failure)],
        };
        let answered = worker.invoke(code, invocations, &mut results);
        self.keep(worker);
        if answered.is_err() {
            self.one_by_one(code, invocations.get(results.len()..).unwrap_or_default(), &mut results);
        }
        results
    }

    fn output(&self, after_micros: u64) -> Vec<Output> {
        self.books.log.lock().after(after_micros)
    }

    fn forget(&self, kind: &str, id: &str) {
        self.books.log.lock().forget(kind, id);
    }

    fn activity(&self) -> Activity {
        let workers = self.books.workers.load(Ordering::Relaxed);
        Activity {
            workers,
            workers_lost: self.books.lost.load(Ordering::Relaxed),
            processor_time: Duration::from_micros(self.books.processor_micros.load(Ordering::Relaxed)),
            slow_calls: self.places.slow_calls(),
            cannot_start: workers == 0 && self.has_start_failed.load(Ordering::Relaxed),
        }
    }
}

/// A crash counts as slow however soon it comes, because it has cost two workers.
fn crashed(death: &Death) -> Ran {
    Ran { output: Err(Failure::new(Cause::Crash, death.to_string())), processor_time: 2 * BATCH_TIME_MAX }
}
