//! The only access to time, randomness, tasks, sockets and (in the node) disk files. All other code receives a [`Seams`], so
//! that a whole cluster can run in one deterministic simulation. `clippy.toml` bans the direct calls.

mod accepted;
mod blocking;
pub mod clock;
pub mod direct;
pub mod dns;
pub mod network;
pub mod random;
pub mod simulation;
pub mod spawn;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::round_trip::{RoundTrip, SharedRoundTrip, TimeLimit};

pub use clock::{BootInstant, Clock};
pub use network::Network;
pub use random::Random;
pub use spawn::Spawner;

/// Clock, randomness, tasks and network of one process. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Seams {
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub spawner: Spawner,
    /// Runs groups, journal and connections between nodes, if they have threads of their own.
    pub consensus: Option<Spawner>,
    pub network: Arc<dyn Network>,
    /// The longest round trip that the network is expected to take.
    pub round_trip: SharedRoundTrip,
}

impl Seams {
    /// The real clock, randomness, threads and TCP, with the DNS servers of /etc/resolv.conf.
    pub fn system() -> Self {
        Self::system_with_dns(Vec::new())
    }

    /// Like [`Self::system`], but with these DNS servers, if there are any.
    pub fn system_with_dns(servers: Vec<SocketAddr>) -> Self {
        Self {
            clock: Arc::new(clock::SystemClock),
            random: Arc::new(random::SystemRandom),
            spawner: Spawner::Threads,
            consensus: None,
            network: Arc::new(network::TcpNetwork::new(dns::Dns::new(servers))),
            round_trip: SharedRoundTrip::default(),
        }
    }

    /// The same seams, with tasks on the threads for consensus.
    #[must_use]
    pub fn for_consensus(&self) -> Self {
        Self { spawner: self.consensus.unwrap_or(self.spawner), ..self.clone() }
    }

    /// The same seams with a round trip of their own, for one of several programs in a process.
    #[must_use]
    pub fn with_round_trip(&self, round_trip: RoundTrip) -> Self {
        Self { round_trip: SharedRoundTrip::new(round_trip), ..self.clone() }
    }

    /// The length of `limit` on this network.
    pub fn time(&self, limit: TimeLimit) -> Duration {
        limit.at(self.round_trip.get())
    }

    /// Seeded randomness, a clock that follows tokio's (which tests pause), blocking work inline, and sockets in memory.
    /// Every call makes a network of its own; clone the result to put several processes on the same one.
    pub fn simulated(seed: u64) -> Self {
        Self {
            clock: Arc::new(clock::TokioClock::new()),
            random: Arc::new(random::SeededRandom::new(seed)),
            spawner: Spawner::Inline,
            consensus: None,
            network: Arc::new(network::MemoryNetwork::default()),
            round_trip: SharedRoundTrip::default(),
        }
    }
}
