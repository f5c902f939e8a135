//! Counts the messages that wait for one part, page by page, so that no row is read twice for it. Pure.

use std::collections::VecDeque;

use berth_node_storage::record::MessageNumber;

/// Messages that may wait for one shard, and their bytes, before clients and timers may send it no more.
const MESSAGES_MAX: usize = 10_000;
const BYTES_MAX: usize = 64 << 20;
/// A page is closed at this many messages, or bytes.
const PAGE_MESSAGES: usize = 64;
const PAGE_BYTES: usize = 512 * 1024;

/// Messages that another shard has not confirmed. The counts are too high by less than one page.
#[derive(Debug, Default)]
pub struct Pending {
    pages: VecDeque<Page>,
    /// Messages up to this one are counted, or have arrived.
    counted: MessageNumber,
    /// Invariant: this and `bytes` are the sums of `pages`.
    messages: usize,
    bytes: usize,
}

#[derive(Debug)]
struct Page {
    since_micros: u64,
    last: MessageNumber,
    messages: usize,
    bytes: usize,
}

impl Pending {
    pub fn messages(&self) -> usize {
        self.messages
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// When the oldest message was sent.
    pub fn since_micros(&self) -> Option<u64> {
        self.pages.front().map(|page| page.since_micros)
    }

    pub fn is_full(&self) -> bool {
        self.messages >= MESSAGES_MAX || self.bytes >= BYTES_MAX
    }

    pub(crate) fn counted(&self) -> MessageNumber {
        self.counted
    }

    /// Counts a message, unless it has arrived meanwhile.
    pub(crate) fn count(&mut self, number: MessageNumber, bytes: usize) {
        if number <= self.counted {
            return;
        }
        self.counted = number;
        self.messages += 1;
        self.bytes += bytes;
        match self.pages.back_mut().filter(|page| page.messages < PAGE_MESSAGES && page.bytes < PAGE_BYTES) {
            Some(page) => {
                page.last = number;
                page.messages += 1;
                page.bytes += bytes;
            }
            None => self.pages.push_back(Page { since_micros: number.time_micros(), last: number, messages: 1, bytes }),
        }
    }

    /// Notes that all messages up to `last` have arrived.
    pub(crate) fn arrived(&mut self, last: MessageNumber) {
        self.counted = self.counted.max(last);
        while let Some(page) = self.pages.pop_front_if(|page| page.last <= last) {
            self.messages -= page.messages;
            self.bytes -= page.bytes;
        }
        if let Some(page) = self.pages.front_mut() {
            page.since_micros = page.since_micros.max(last.time_micros());
        }
    }
}
