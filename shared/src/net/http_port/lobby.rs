//! Holds back the connections that a saturated process has no time for. Pure, except that it closes them by dropping them.
//!
//! Setting up a connection and parsing its request cost most of what serving that request does. So in a flood of new connections,
//! the excess must wait before any of that is done. It cannot wait in the kernel's backlog, which hands out the oldest first: their
//! clients have often left by then, and in the end nobody is served. Here, the newest connection is the next to start.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::seam::BootInstant;

/// A connection that has waited this long is closed.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// A connection counts as starting for at most one or two periods. If it takes longer, it waits for something else.
const PERIOD: Duration = Duration::from_millis(500);
/// Closed connections are reported at most this often.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Says how many connections may be starting just now. It is told the longest wait.
#[derive(Clone)]
pub(super) struct StartLimit(pub(super) Arc<dyn Fn(Duration) -> usize + Send + Sync>);

/// Counts a connection as starting. It is dropped when the connection's first request has ended.
pub(super) type Starting = Arc<()>;

pub(super) struct Lobby<T> {
    limit: StartLimit,
    /// The oldest is first. Each has one of the port's places, which bounds them.
    waiting: VecDeque<(BootInstant, T)>,
    /// Their clones count the connections that began to start in this period, and in the one before.
    starting: [Starting; 2],
    period_began: BootInstant,
    /// The connections that were closed since the last report.
    closed: u64,
    next_report: BootInstant,
}

impl<T> Lobby<T> {
    pub(super) fn new(limit: StartLimit) -> Self {
        Self {
            limit,
            waiting: VecDeque::new(),
            starting: Default::default(),
            period_began: BootInstant(0),
            closed: 0,
            next_report: BootInstant(0),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn push(&mut self, connection: T, now: BootInstant) {
        self.waiting.push_back((now, connection));
    }

    /// Returns a connection that may start now.
    pub(super) fn pop(&mut self, now: BootInstant) -> Option<(T, Starting)> {
        while self.waiting.pop_front_if(|(since, _)| now.since(*since) >= WAIT_MAX).is_some() {
            self.closed += 1;
        }
        if now.since(self.period_began) >= PERIOD {
            self.starting = [Starting::default(), std::mem::take(&mut self.starting[0])];
            self.period_began = now;
        }

        let starting: usize = self.starting.iter().map(|period| Arc::strong_count(period) - 1).sum();
        let longest_wait = now.since(self.waiting.front()?.0);
        let (_, connection) = self.waiting.pop_back_if(|_| starting < (self.limit.0)(longest_wait))?;
        Some((connection, self.starting[0].clone()))
    }

    /// Frees a place for a newer connection.
    pub(super) fn close_oldest(&mut self) {
        self.closed += u64::from(self.waiting.pop_front().is_some());
    }

    /// If a report is due, returns how many connections were closed since the last one.
    pub(super) fn take_closed(&mut self, now: BootInstant) -> Option<u64> {
        if self.closed == 0 || now < self.next_report {
            return None;
        }
        self.next_report = now + REPORT_INTERVAL;
        Some(std::mem::take(&mut self.closed))
    }

    /// Lets all connections start from now on.
    pub(super) fn lift_limit(&mut self) {
        self.limit = StartLimit::default();
    }
}

impl Default for StartLimit {
    fn default() -> Self {
        Self(Arc::new(|_| usize::MAX))
    }
}

impl fmt::Debug for StartLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("StartLimit")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: BootInstant = BootInstant(0);

    fn lobby_of_five() -> Lobby<u8> {
        let mut lobby = Lobby::new(StartLimit(Arc::new(|_| 2)));
        (1..=5).for_each(|number| lobby.push(number, START));
        lobby
    }

    fn start(lobby: &mut Lobby<u8>, now: BootInstant) -> (Vec<u8>, Vec<Starting>) {
        std::iter::from_fn(|| lobby.pop(now)).unzip()
    }

    #[test]
    fn the_newest_start_as_others_finish() {
        let mut lobby = lobby_of_five();
        let (numbers, mut starting) = start(&mut lobby, START);
        assert_eq!(numbers, [5, 4]);

        starting.pop();
        assert_eq!(start(&mut lobby, START).0, [3]);
        lobby.close_oldest();
        lobby.lift_limit();
        assert_eq!(start(&mut lobby, START).0, [2]);
    }

    #[test]
    fn the_limit_is_told_the_longest_wait() {
        let mut lobby = Lobby::new(StartLimit(Arc::new(|wait: Duration| usize::from(wait == PERIOD))));
        lobby.push(1, START);
        assert!(lobby.pop(START).is_none());
        lobby.push(2, START + PERIOD);
        assert_eq!(start(&mut lobby, START + PERIOD).0, [2]);
    }

    #[test]
    fn closed_connections_are_reported_at_intervals() {
        let mut lobby = lobby_of_five();
        assert_eq!(lobby.take_closed(START), None);
        lobby.close_oldest();
        assert_eq!(lobby.take_closed(START), Some(1));

        lobby.close_oldest();
        assert_eq!(lobby.take_closed(START + PERIOD), None);
        assert!(lobby.pop(START + WAIT_MAX).is_none());
        lobby.close_oldest();
        assert_eq!(lobby.take_closed(START + REPORT_INTERVAL), Some(4));
    }

    #[test]
    fn silent_connections_keep_nobody_out_for_long() {
        let mut lobby = lobby_of_five();
        let _silent = start(&mut lobby, START);
        assert!(lobby.pop(START + PERIOD).is_none());
        assert_eq!(start(&mut lobby, START + 2 * PERIOD).0, [3, 2]);
        assert!(lobby.pop(START + WAIT_MAX).is_none() && lobby.is_empty());
    }
}
