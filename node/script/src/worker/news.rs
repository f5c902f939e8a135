//! The latest [notes](berth_node_entity::script::Note) of a node, which each of its workers gets before its next command. They are
//! encoded once, and numbered. Pure.

use std::collections::VecDeque;

/// Limit on the notes of one node. A worker that has missed more forgets what it knows, because too much of that would be stale.
const BYTES_MAX: usize = 2 * 1024 * 1024;

#[derive(Debug, Default)]
pub(crate) struct News {
    /// Encoded requests, the oldest first.
    requests: VecDeque<Vec<u8>>,
    bytes: usize,
    /// The number of the oldest one.
    first: u64,
    erasures: u64,
}

impl News {
    pub(crate) fn erasures(&self) -> u64 {
        self.erasures
    }

    /// Ignores notes about states that were read before the last erasure.
    pub(super) fn add(&mut self, erasures: u64, request: Vec<u8>) {
        if erasures != self.erasures {
            return;
        }

        self.bytes += request.capacity();
        self.requests.push_back(request);
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.requests.pop_front()
        {
            self.bytes -= oldest.capacity();
            self.first += 1;
        }
    }

    /// Drops all notes, and skips a number, so that every worker has missed one.
    pub(crate) fn erase(&mut self) {
        *self = Self { first: self.end() + 1, erasures: self.erasures + 1, ..Self::default() };
    }

    /// The number of the oldest request that is left.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// The number of the next request.
    pub(super) fn end(&self) -> u64 {
        self.first + self.requests.len() as u64
    }

    /// The requests from this number on.
    pub(super) fn since(&self, number: u64) -> impl Iterator<Item = &[u8]> {
        self.requests.range(number.saturating_sub(self.first) as usize..).map(Vec::as_slice)
    }
}
