//! The floor is a replicated counter that does only the work which Berth's topology makes unavoidable. Its processor time
//! shows how much cheaper Berth could ever get. It shares no code with Berth, and must never hold real data.
//!
//! A gateway serves HTTP, and has one pipelined connection to each of three nodes. Each shard has a fixed owner. A write
//! is answered once the owner and one other node have it on disk. All three apply it, and remember its idempotency key.
//!
//! There are no elections, leases, recovery, store, admission control, authentication, deadlines or metrics. Nothing
//! bounds the queues but the number of clients and the speed of the slowest node. When one process ends, all do.
#![expect(clippy::disallowed_methods, reason = "a yardstick on the real machine; nothing of it is simulated")]

mod gateway;
mod message;
mod node;
mod topology;

use std::net::SocketAddr;
use std::num::NonZeroU16;
use std::path::PathBuf;

use anyhow::{Result, anyhow};
use clap::{Parser, Subcommand};

use topology::{NODES, Topology};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(about = "A process of the floor, which loadtests/benchmarks/measure/compare_builds.py --floor starts")]
struct Options {
    /// The addresses of the three nodes.
    #[arg(long, required = true, value_delimiter = ',')]
    nodes: Vec<SocketAddr>,
    /// The number of shards, which must be the same for all processes.
    #[arg(long)]
    shards: NonZeroU16,
    #[command(subcommand)]
    role: Role,
}

#[derive(Debug, Subcommand)]
enum Role {
    /// Runs the node that has this place in --nodes, counted from 0. It replaces the journal in its folder.
    Node {
        #[arg(value_parser = clap::value_parser!(u8).range(0..3))]
        number: u8,
        folder: PathBuf,
    },
    /// Runs the gateway.
    Gateway { listen: SocketAddr },
}

fn main() -> Result<()> {
    let Options { nodes, shards, role } = Options::parse();
    let nodes = nodes.try_into().map_err(|_| anyhow!("--nodes needs exactly {NODES} addresses"))?;
    let topology = Topology { nodes, shards: shards.get().into() };

    match role {
        Role::Node { number, folder } => node::run(topology, number.into(), &folder),
        Role::Gateway { listen } => gateway::run(topology, listen),
    }
}
