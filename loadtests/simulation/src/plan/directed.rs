//! Building blocks of directed plans, which are written by hand to reach one situation quickly. They draw nothing, so they stay
//! the same when the generator of plans changes. Their seed only varies latencies, ids and the clients' choices. Times are in
//! milliseconds since the clients began. Pure.

use std::ops::Range;
use std::time::Duration;

use super::{Action, Cut, Ending, How, Machine, Plan, Scheduled, Stop};
use crate::client::Style;
use crate::cluster::NODES;

/// A machine that starts at once, with exact clocks and a quick disk.
pub const MACHINE: Machine = Machine {
    starts_at: Duration::ZERO,
    clock_per_million: 1_000_000,
    wall_offset_micros: 0,
    disk_pause_max: millis(1),
};

pub const fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

impl Plan {
    /// Three nodes with one shard, and a few clients that write and read, without faults or messages. Faults that are added are
    /// healed at `heal_at`.
    pub fn calm(seed: u64, heal_at: u64) -> Self {
        Self {
            seed,
            founders: NODES,
            gateways: 1,
            clients: 4,
            style: Style { pause: millis(30), deadline: millis(1000), reads_percent: 30, ..Style::default() },
            transfer_pause: None,
            agenda_pause: None,
            derived: None,
            latency_max: millis(4),
            machines: vec![MACHINE; NODES],
            replace_after: super::REPLACE_AFTER,
            shards: 1,
            journal_bytes: super::JOURNAL_BYTES,
            checkpoint_interval: super::CHECKPOINT_INTERVAL,
            vacuum_interval: None,
            reserve_bytes: super::RESERVE_BYTES,
            loss: None,
            resumed: Vec::new(),
            beginnings: Vec::new(),
            actions: Vec::new(),
            heal_at: millis(heal_at),
            ending: Ending { settling: millis(1500), quiet: millis(300), timeout: millis(4000) },
            stops_at: None,
            only_begins: false,
            flaw: None,
            bug: None,
        }
    }

    /// Adds an action, after those that have the same time.
    pub fn at(&mut self, at: u64, action: Action) {
        let place = self.actions.partition_point(|scheduled| scheduled.at <= millis(at));
        self.actions.insert(place, Scheduled { at: millis(at), action });
    }

    /// Cuts the links from each of `from` to each of `to` for a span of time.
    pub fn cut(&mut self, span: Range<u64>, from: &[&str], to: &[&str], how: How) {
        for cut in cuts(from, to, how) {
            self.at(span.start, Action::Cut(cut.clone()));
            self.at(span.end, Action::Mend(cut));
        }
    }

    /// Stops a host for a span of time.
    pub fn stop(&mut self, span: Range<u64>, host: &str, how: Stop) {
        self.at(span.start, Action::Stop { host: host.to_owned(), how });
        self.at(span.end, Action::Start { host: host.to_owned() });
    }

    /// Pauses the clients of the shared entities for a span of time.
    pub fn pause_clients(&mut self, span: Range<u64>) {
        self.at(span.start, Action::PauseClients { lasts: millis(span.end - span.start) });
    }
}

/// The links from each of `from` to each of `to`.
pub fn cuts(from: &[&str], to: &[&str], how: How) -> Vec<Cut> {
    let cut = |from: &str, to: &str| Cut { from: from.to_owned(), to: to.to_owned(), how };
    from.iter().flat_map(|from| to.iter().map(move |to| cut(from, to))).collect()
}
