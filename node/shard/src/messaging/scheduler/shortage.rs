//! While the disks are too full for commands, only the timers that delete may run, because recurring ones would fill the
//! rest. Which ones delete is known only once they are decided. So the scheduler makes rounds, in which it tries each
//! due timer once, and skips those that the executor refuses and all postponed messages. Pure.

use std::time::Duration;

use berth_shared::seam::BootInstant;

use super::rota::Row;

/// Least time between two rounds. The next one finds the timers that would have deleted, but met another obstacle.
const ROUND_INTERVAL: Duration = Duration::from_secs(30);

/// One such round.
#[derive(Debug)]
pub(super) struct Shortage {
    began: BootInstant,
    /// The earliest skipped row of each sort, which still counts as late.
    pub(super) oldest: Vec<Row>,
}

impl Shortage {
    pub(super) fn new(now: BootInstant) -> Self {
        Self { began: now, oldest: Vec::new() }
    }

    pub(super) fn skip(&mut self, row: &Row) {
        match self.oldest.iter_mut().find(|oldest| oldest.sort() == row.sort()) {
            Some(oldest) if row.key < oldest.key => oldest.clone_from(row),
            Some(_) => {}
            None => self.oldest.push(row.clone()),
        }
    }

    pub(super) fn may_repeat(&self, now: BootInstant) -> bool {
        now.since(self.began) >= ROUND_INTERVAL
    }
}
