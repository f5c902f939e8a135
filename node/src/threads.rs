//! The runtimes of a node's process: one for requests, and one for consensus unless `consensus_threads` is 0.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use berth_shared::seam::spawn::Target;
use berth_shared::seam::{Seams, Spawner};

/// Time limit for remaining tasks after the node has stopped or failed to start.
const LEFT_OVER_MAX: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub struct Threads {
    /// Ends first, so that groups which a panic has left running do not lead without a store.
    consensus: Option<Runtime>,
    requests: Runtime,
}

impl Threads {
    /// Starts a thread for each core, and `consensus` more. With 0, consensus runs among the requests.
    pub fn start(consensus: usize) -> io::Result<Self> {
        let own =
            || Builder::new_multi_thread().worker_threads(consensus).thread_name("consensus").enable_all().build();
        let consensus = (consensus > 0).then(own).transpose()?;
        Ok(Self { requests: Builder::new_multi_thread().enable_all().build()?, consensus })
    }

    /// `seams`, with their tasks on these threads.
    pub fn seams(&self, seams: Seams) -> Seams {
        // These threads end with the process, so nobody releases the targets.
        let on = |runtime: &Runtime| Spawner::On(Target::of(runtime));
        Seams { spawner: on(&self.requests), consensus: self.consensus.as_ref().map(on), ..seams }
    }

    /// Runs `work`, and then ends all threads.
    pub fn run<F: Future>(self, work: F) -> F::Output {
        let outcome = self.requests.block_on(work);
        for runtime in self.consensus.into_iter().chain([self.requests]) {
            runtime.shutdown_timeout(LEFT_OVER_MAX);
        }
        outcome
    }
}
