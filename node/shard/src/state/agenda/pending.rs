//! Counts the messages that wait for one part, page by page, so that no row is read twice for it. Pure.

use std::collections::VecDeque;

use berth_node_storage::record::MessageNumber;
use berth_shared::key::EntityKey;
use berth_shared::seam::BootInstant;

use super::back_pressure::{Feeders, Source, main_families};
use super::drain::{Drain, MEASURED_MIN};
use super::envelope::Envelope;
use super::widening::{Reach, Widening};

/// Messages that may wait for a shard that takes none, before clients and timers may send it no more.
const MESSAGES_MAX: usize = 10_000;
/// The same for their bytes, whether the shard takes any or not.
const BYTES_MAX: usize = 64 << 20;
/// A page is closed at this many messages, or bytes.
const PAGE_MESSAGES: usize = 64;
const PAGE_BYTES: usize = 512 * 1024;
/// The newest pages whose sources are published if the messages are late.
const SAMPLE_PAGES: usize = 256;

/// Messages that another shard has not confirmed. The counts are too high by less than one page.
#[derive(Debug, Default)]
pub struct Pending {
    pages: VecDeque<Page>,
    /// Messages up to this one are counted, or have arrived.
    counted: MessageNumber,
    /// Invariant: this and `bytes` are the sums of `pages`.
    messages: usize,
    bytes: usize,
    /// Set if the messages were late at the last look at the arrivals.
    late: Option<Widening>,
    /// The pace since the other shard has begun to take messages, and when it last took a page. `None` while it takes none.
    flow: Option<(Drain, BootInstant)>,
}

#[derive(Debug)]
struct Page {
    since_micros: u64,
    /// The receiver and the source of its first message.
    first: Option<(EntityKey, Source)>,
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

    /// The same, with the receiver of a message of about that time.
    pub fn oldest(&self) -> Option<(u64, EntityKey)> {
        let page = self.pages.front()?;
        Some((page.since_micros, page.first.as_ref()?.0.clone()))
    }

    pub fn is_full(&self) -> bool {
        (self.messages >= MESSAGES_MAX && self.flow.is_none()) || self.bytes >= BYTES_MAX
    }

    /// Adds a sample of the sources, if messages are sent faster than the other shard can even store them.
    pub(super) fn add_feeders(&self, feeders: &mut Feeders) {
        let Some(Widening { reach, .. }) = self.late else { return };
        let sample = || self.pages.iter().rev().take(SAMPLE_PAGES).filter_map(|page| page.first.as_ref());
        let causes = main_families(sample().map(|(_, source)| (*source, 1)), 1);

        let held = sample().filter(|(_, source)| reach == Reach::Similar || causes.contains(&source.family()));
        held.for_each(|(receiver, source)| feeders.add(receiver, *source, 1, reach));
    }

    pub(crate) fn counted(&self) -> MessageNumber {
        self.counted
    }

    /// Counts a message, unless it has arrived meanwhile.
    pub(crate) fn count(&mut self, number: MessageNumber, row: &[u8]) {
        if number <= self.counted {
            return;
        }
        let bytes = row.len();
        self.counted = number;
        self.messages += 1;
        self.bytes += bytes;
        match self.pages.back_mut().filter(|page| page.messages < PAGE_MESSAGES && page.bytes < PAGE_BYTES) {
            Some(page) => {
                page.last = number;
                page.messages += 1;
                page.bytes += bytes;
            }
            None => {
                let first =
                    Envelope::read(row).and_then(|envelope| Some((envelope.receiver()?, Source::of(&envelope))));
                self.pages.push_back(Page {
                    since_micros: number.time_micros(),
                    first,
                    last: number,
                    messages: 1,
                    bytes,
                });
            }
        }
    }

    /// Notes that all messages up to `last` have arrived.
    pub(crate) fn arrived(&mut self, last: MessageNumber, now: BootInstant) {
        self.flow = self.flow.filter(|(_, moved)| now.since(*moved) < MEASURED_MIN);

        self.counted = self.counted.max(last);
        while let Some(page) = self.pages.pop_front_if(|page| page.last <= last) {
            self.messages -= page.messages;
            self.bytes -= page.bytes;

            let mut drain = self.flow.map_or_else(|| Drain::new(now), |(drain, _)| drain);
            drain.count(page.messages, now);
            self.flow = Some((drain, now));
        }
        if let Some(page) = self.pages.front_mut() {
            page.since_micros = page.since_micros.max(last.time_micros());
        }

        let is_too_slow = self.flow.is_some_and(|(drain, _)| drain.is_too_slow_for(self.messages, now));
        if is_too_slow && self.messages >= MESSAGES_MAX {
            self.late.get_or_insert_with(|| Widening::new(now)).observe(self.messages, now);
        } else {
            self.late = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::state::agenda::BackPressure;

    const ROW: &[u8] = br#"{"from":"a/1","version":1,"place":0,"to":"b/1","command":"go","body":{},"left":7}"#;

    #[test]
    fn a_long_stream_is_judged_by_its_pace() {
        for (per_second, is_full, late) in [(0, true, None), (100, false, Some("b")), (500, false, None)] {
            let (mut pending, mut feeders) = (Pending::default(), Feeders::default());
            (1..=20_000).for_each(|number| pending.count(MessageNumber(number), ROW));
            for second in 0..10_u64 {
                let last = MessageNumber(u128::from(second * per_second));
                pending.arrived(last, BootInstant(0) + Duration::from_secs(second));
            }
            pending.add_feeders(&mut feeders);
            assert_eq!((pending.is_full(), feeders.kinds().next()), (is_full, late), "{per_second}");

            pending.arrived(MessageNumber(0), BootInstant(0) + Duration::from_secs(20));
            assert!(pending.is_full(), "the other shard has stopped");
        }
    }

    #[test]
    fn a_late_stream_closes_for_others_only_while_it_grows() {
        for (sent_per_second, is_closed) in [(0, false), (200, true)] {
            let (mut pending, mut feeders) = (Pending::default(), Feeders::default());
            for second in 0..20_u64 {
                let sent = u128::from(20_000 + second * sent_per_second);
                (pending.counted().0..=sent).for_each(|number| pending.count(MessageNumber(number), ROW));
                pending.arrived(MessageNumber(u128::from(second * 100)), BootInstant(0) + Duration::from_secs(second));
            }
            pending.add_feeders(&mut feeders);

            let pressure = BackPressure::read([feeders.to_string().as_str()]);
            let Source(route, entry, family) = Source::of(&Envelope::read(ROW).unwrap());
            let is_held = |family: u32| pressure.fed_by(Source(route, entry, family)).is_some();
            assert_eq!((is_held(family), is_held(!family)), (true, is_closed));
        }
    }
}
