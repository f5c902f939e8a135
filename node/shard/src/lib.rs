//! One shard on one node. It knows neither sockets nor the consensus library.
//!
//! The crate has four layers. Each imports only from those before it, and only the first gives [`Shard`] methods, which
//! `.ci/layers.py` checks.
//!
//! 1. [`state`] has what every replica applies, and [`group`] is the seam to consensus, with [`caretaker`].
//!    [`reports`] has the telemetry of decisions.
//! 2. [`reads`] answers from that state.
//! 3. [`executor`] decides commands at the owner.
//! 4. [`messaging`] and [`maintenance`] are the background tasks. [`table`] has the entry points of a node's shards.

pub mod caretaker;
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
use executor::agenda::attempts::Attempts;
use executor::agenda::awaited_claims::AwaitedClaims;
use executor::agenda::costs::Costs;
use executor::agenda::setbacks::Setbacks;
use executor::family::busy::BusiestFamily;
use executor::links::Links;
use executor::shedding::Shedder;
use kinds::{Kinds, Program};
use parking_lot::Mutex;
use state::machine::Machine;
use state::residency::Residency;
use work::Work;

pub use berth_shared::ids::SYSTEM_SHARD;
pub use state::{derived, kinds};

/// A shard, shared by all its users on this node. It holds the layers' states together. Only [`state`] gives it methods; the
/// layers above have their own types and functions. Only its asynchronous locks are held across an await.
#[derive(Debug)]
pub struct Shard {
    pub work: Work,
    id: ShardId,
    store: Store,
    seams: Seams,
    state: state::Local,
    reads: reads::Caches,
    // The executor shares these with the node and with background tasks.
    /// The running attempts of the shard's calls.
    pub attempts: Attempts,
    pub setbacks: Setbacks,
    pub shedder: Shedder,
    pub links: Links,
    pub busiest_family: BusiestFamily,
    awaited_claims: AwaitedClaims,
    costs: Mutex<Costs>,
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
            attempts: Attempts::default(),
            setbacks: Setbacks::default(),
            shedder: Shedder::default(),
            links: Links::default(),
            busiest_family: BusiestFamily::default(),
            awaited_claims: AwaitedClaims::default(),
            costs: Mutex::default(),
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
