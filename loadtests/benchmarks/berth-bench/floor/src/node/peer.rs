//! A node's connection to another node or to the gateway. It never blocks.

use std::io::{ErrorKind, Read, Write};

use anyhow::{Result, bail};
use mio::net::TcpStream;
use mio::{Interest, Poll, Token};

use crate::message::Message;

/// Per system call.
const READ_BYTES: usize = 64 * 1024;

pub(super) struct Peer {
    pub(super) number: usize,
    socket: TcpStream,
    chunk: Vec<u8>,
    /// Between two calls of `receive`, this is the beginning of a message.
    received: Vec<u8>,
}

impl Peer {
    pub(super) fn new(number: usize, stream: std::net::TcpStream, poll: &Poll) -> Result<Self> {
        let mut socket = TcpStream::from_std(stream);
        poll.registry().register(&mut socket, Token(number), Interest::READABLE | Interest::WRITABLE)?;
        Ok(Self { number, socket, chunk: vec![0; READ_BYTES], received: Vec::new() })
    }

    /// Calls `handle` for each message that has arrived.
    pub(super) fn receive(&mut self, mut handle: impl FnMut(Message<'_>) -> Result<()>) -> Result<()> {
        // A read that does not fill the chunk has emptied the socket, which saves the call that would block.
        let mut count = READ_BYTES;
        while count == READ_BYTES {
            count = match self.socket.read(&mut self.chunk) {
                Ok(0) => bail!("process {} of the cluster has ended", self.number),
                Err(error) if error.kind() == ErrorKind::WouldBlock => 0,
                result => result?,
            };
            self.received.extend_from_slice(&self.chunk[..count]);
        }

        let mut rest = &self.received[..];
        while let Some(message) = Message::take_from(&mut rest)? {
            handle(message)?;
        }
        self.received.drain(..self.received.len() - rest.len());
        Ok(())
    }

    /// Leaves in `outbox` what the socket has no room for. The loop is woken when it has room again.
    pub(super) fn send(&mut self, outbox: &mut Vec<u8>) -> Result<()> {
        while !outbox.is_empty() {
            match self.socket.write(outbox) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                result => drop(outbox.drain(..result?)),
            }
        }
        Ok(())
    }
}
