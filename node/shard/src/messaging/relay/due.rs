//! Runs timers and postponed messages when they are due, and counts the postponed messages.

use std::time::Duration;

use berth_node_storage::store;
use bytes::Bytes;
use futures_util::future::join_all;

use super::{CALLS_MAX, OutboxRelay, PAUSE_MIN};
use crate::Shard;
use crate::executor::agenda::mailbox::Done;
use crate::state::agenda::{Rows, read_due};

/// Longest time without a look at the clock while a timer is set: the wall clock may be set.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between looks at whether the disks have room again.
const ROOM_INTERVAL: Duration = Duration::from_millis(250);
/// Rows that are counted under one lock of the machine.
const COUNTED_ROWS_MAX: usize = 256;

impl Shard {
    /// Has the relay read the wall clock at once, because that was set.
    pub fn wake_timers(&self) {
        self.machine().agenda.new_due_micros = Some(0);
        self.state.agenda_changed.notify_waiters();
    }

    /// The time of the earliest timer or postponed message.
    pub async fn first_due_micros(&self) -> Result<Option<u64>, store::Error> {
        Ok(self.agenda(Rows::due(), 1).await?.first().and_then(|(key, _)| read_due(key)))
    }
}

impl OutboxRelay {
    /// Runs what is due.
    pub(super) async fn call_all(&self) {
        // The rows stay as they are. A restore runs such nodes, and a timer that they put off would be late in the restored cluster.
        if !self.internal.runs_kinds {
            return;
        }
        loop {
            // Recurring timers would fill the disks like commands.
            while self.shard.lacks_room() {
                self.seams().spawner.sleep(ROOM_INTERVAL).await;
            }
            self.shard.machine().agenda.new_due_micros = None;
            let rows = self.rows(Rows::due(), CALLS_MAX).await;
            let now = self.seams().clock.wall_micros();
            let next = rows.iter().filter_map(|(key, _)| read_due(key)).find(|at| *at > now);
            let due = rows.iter().filter(|(key, _)| read_due(key).is_some_and(|at| at <= now));
            let calls: Vec<_> = due.map(|(key, row)| self.call(key, row)).collect();
            if calls.is_empty() {
                let earlier =
                    self.until(|agenda| agenda.new_due_micros.is_some_and(|at| at < next.unwrap_or(u64::MAX)));
                match next {
                    Some(at) => {
                        self.seams().spawner.timeout(Duration::from_micros(at - now).min(LOOK_INTERVAL), earlier).await;
                    }
                    None => earlier.await,
                }
                continue;
            }
            let flood = self.flooding_family(&rows[..calls.len()]);
            let done = join_all(calls.into_iter().flatten()).await;
            if !done.contains(&Ok(true)) {
                self.seams().spawner.sleep(PAUSE_MIN).await;
            } else if let Some(root) = flood {
                Box::pin(self.share_turns(root)).await;
            }
        }
    }

    /// Submits a timer or a postponed message.
    pub(super) fn call(&self, key: &Bytes, row: &Bytes) -> Option<Done> {
        if row.is_empty() { self.internal.wake(key) } else { self.internal.again(key, row) }
    }

    /// Counts the postponed messages that were stored before this node became the owner. Later ones are counted as they are applied.
    pub(super) async fn count_postponed(&self) {
        let mut lane = Rows::due();
        loop {
            let page = self.rows(lane.clone(), COUNTED_ROWS_MAX).await;
            self.shard.machine().agenda.count_due_page(&page);
            let Some((last, _)) = page.last() else { return };
            lane.after = last.to_vec();
        }
    }
}
