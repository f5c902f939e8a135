//! The fixed layout of the floor's cluster, and how its processes connect to each other.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

pub(crate) const NODES: usize = 3;
/// The gateway's number, which follows those of the nodes.
pub(crate) const GATEWAY: usize = NODES;

const START_TIMEOUT: Duration = Duration::from_mins(1);

#[derive(Clone, Copy)]
pub(crate) struct Topology {
    pub(crate) nodes: [SocketAddr; NODES],
    pub(crate) shards: usize,
}

impl Topology {
    pub(crate) fn shard_of(&self, entity: &str) -> usize {
        xxhash_rust::xxh3::xxh3_64(entity.as_bytes()) as usize % self.shards
    }

    /// Connects to a node as soon as it listens, and sends it the caller's number. The stream does not block.
    pub(crate) fn dial(&self, node: usize, caller: usize) -> Result<TcpStream> {
        let (address, begun) = (self.nodes[node], Instant::now());
        let mut stream = loop {
            match TcpStream::connect(address) {
                Ok(stream) => break stream,
                Err(_) if begun.elapsed() < START_TIMEOUT => std::thread::sleep(Duration::from_millis(25)),
                Err(error) => return Err(error).with_context(|| format!("no node listens at {address}")),
            }
        };

        stream.write_all(&[caller as u8])?;
        without_waits(stream)
    }
}

pub(crate) fn owner_of(shard: usize) -> usize {
    shard % NODES
}

/// The other end of [`Topology::dial`]. Also returns the caller's number.
pub(crate) fn accept(listener: &TcpListener) -> Result<(usize, TcpStream)> {
    let (mut stream, address) = listener.accept()?;
    let mut caller = [0];
    stream.read_exact(&mut caller)?;

    let caller = usize::from(caller[0]);
    ensure!(caller <= GATEWAY, "the caller at {address} is no process of the floor");
    Ok((caller, without_waits(stream)?))
}

fn without_waits(stream: TcpStream) -> Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
