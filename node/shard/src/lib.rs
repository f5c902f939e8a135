//! One shard on one node. It knows neither sockets nor the consensus library.
//!
//! The crate has four layers. Each imports only from those before it, which `.ci/layers.py` checks.
//!
//! 1. [`state`] has what every replica applies, and [`group`] is the seam to consensus. [`reports`] has the
//!    telemetry of decisions.
//! 2. [`reads`] answers from that state.
//! 3. [`executor`] decides commands at the owner.
//! 4. [`messaging`] and [`maintenance`] are the background tasks. [`table`] has the entry points of a node's shards.

pub mod executor;
pub mod group;
pub mod maintenance;
pub mod messaging;
pub mod metrics;
pub mod reads;
pub mod reports;
pub mod state;
pub mod table;
pub mod work;

use std::sync::Arc;

use berth_node_storage::store::Store;
use berth_shared::ids::ShardId;
use berth_shared::seam::Seams;
use kinds::{Kinds, Program};
use state::machine::Machine;
use state::residency::Residency;
use work::Work;

pub use berth_shared::ids::SYSTEM_SHARD;
pub use state::{derived, kinds};

/// A shard, shared by all its users on this node. It holds the layers' states together, and each layer adds its own methods. Only
/// its asynchronous locks are held across an await.
#[derive(Debug)]
pub struct Shard {
    pub work: Work,
    id: ShardId,
    store: Store,
    seams: Seams,
    state: state::Local,
    reads: reads::Caches,
    executor: executor::Shared,
}

impl Shard {
    /// The caller must not hold a shard's lock.
    fn of_machine(
        machine: Machine,
        program: Arc<Program>,
        kinds: Arc<Kinds>,
        store: Store,
        residency: Arc<Residency>,
        seams: Seams,
    ) -> Arc<Self> {
        let shard = Arc::new(Self {
            work: Work::default(),
            id: machine.shard,
            store,
            seams,
            state: state::Local::new(machine, program, kinds, residency),
            reads: reads::Caches::default(),
            executor: executor::Shared::default(),
        });
        shard.state.residency.register(&shard);
        shard.report(&shard.machine());
        shard
    }

    pub fn id(&self) -> ShardId {
        self.id
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    pub fn seams(&self) -> &Seams {
        &self.seams
    }
}
