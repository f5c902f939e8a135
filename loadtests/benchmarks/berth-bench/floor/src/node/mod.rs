//! A node of the floor, which is one loop for all shards. Each turn reads the sockets, gives each shard at most one new
//! entry, starts at most one write to the journal, and writes each socket once. So a turn's cost is shared by all shards.

mod journal;
mod peer;
mod shard;

use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mio::{Events, Poll, Token, Waker};

use self::journal::Journal;
use self::peer::Peer;
use self::shard::Shard;
use crate::message::Message;
use crate::topology::{self, GATEWAY, NODES, Topology, owner_of};

/// The tokens of sockets are the numbers of their peers.
const JOURNAL: Token = Token(GATEWAY + 1);
/// An idempotency key is remembered for at least this long, as in Berth.
const KEY_RETENTION: Duration = Duration::from_mins(2);

struct Node {
    number: usize,
    shards: Vec<Shard>,
    journal: Journal,
    /// The unsent messages for each node, and for the gateway.
    outboxes: [Vec<u8>; NODES + 1],
}

/// Serves until another process of the cluster has ended.
pub(crate) fn run(topology: Topology, number: usize, folder: &Path) -> Result<()> {
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(JOURNAL.0 + 1));
    let journal = Journal::create(folder, Waker::new(poll.registry(), JOURNAL)?)?;
    let mut peers = connect(&topology, number, &poll)?;
    let shards = std::iter::repeat_with(Shard::default).take(topology.shards).collect();
    let mut node = Node { number, shards, journal, outboxes: Default::default() };
    let mut next_expiry = Instant::now() + KEY_RETENTION;

    loop {
        match poll.poll(&mut events, None) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            result => result?,
        }
        for peer in &mut peers {
            if events.iter().any(|event| event.token() == Token(peer.number) && event.is_readable()) {
                peer.receive(|message| node.handle(message))?;
            }
        }

        node.acknowledge_durable()?;
        node.apply_and_propose()?;
        node.journal.start_write()?;
        for peer in &mut peers {
            peer.send(&mut node.outboxes[peer.number])?;
        }

        if Instant::now() >= next_expiry {
            next_expiry += KEY_RETENTION;
            node.shards.iter_mut().for_each(Shard::forget_older_keys);
        }
    }
}

/// Of two processes, the one with the higher number dials.
fn connect(topology: &Topology, number: usize, poll: &Poll) -> Result<Vec<Peer>> {
    let address = topology.nodes[number];
    let listener = TcpListener::bind(address).with_context(|| format!("cannot listen at {address}"))?;
    let dialed = (0..number).map(|other| Ok((other, topology.dial(other, number)?)));
    let accepted = (number..GATEWAY).map(|_| topology::accept(&listener));
    dialed.chain(accepted).map(|found| found.and_then(|(other, stream)| Peer::new(other, stream, poll))).collect()
}

impl Node {
    fn handle(&mut self, message: Message<'_>) -> Result<()> {
        let (shards, to_gateway) = (&mut self.shards[..], &mut self.outboxes[GATEWAY]);
        match message {
            Message::Read { request, shard, entity } => find(shards, shard)?.read(request, entity, to_gateway),
            Message::Write { request, shard, command } => find(shards, shard)?.decide(request, &command, to_gateway),
            Message::Append { shard, committed, records } => {
                let index = find(shards, shard)?.follow(records, committed);
                self.journal.append(shard, index, records)
            }
            Message::Durable { shard, index } => find(shards, shard).map(|shard| shard.stored_by_follower(index)),
            Message::Answer { .. } | Message::Refusal { .. } => bail!("a node has received an answer"),
        }
    }

    fn acknowledge_durable(&mut self) -> Result<()> {
        for (shard, index) in self.journal.take_durable()? {
            match owner_of(shard) {
                owner if owner == self.number => self.shards[shard].stored_by_owner(index),
                owner => Message::Durable { shard, index }.append_to(&mut self.outboxes[owner])?,
            }
        }
        Ok(())
    }

    fn apply_and_propose(&mut self) -> Result<()> {
        for (number, shard) in self.shards.iter_mut().enumerate() {
            shard.apply_committed(&mut self.outboxes[GATEWAY])?;

            let committed = shard.committed();
            let Some((index, records)) = shard.propose() else { continue };
            self.journal.append(number, index, records)?;
            for follower in (0..NODES).filter(|node| *node != self.number) {
                Message::Append { shard: number, committed, records }.append_to(&mut self.outboxes[follower])?;
            }
        }
        Ok(())
    }
}

fn find(shards: &mut [Shard], number: usize) -> Result<&mut Shard> {
    shards.get_mut(number).context("the processes have different values of --shards")
}
