//! Runs the scheduler of all that is due, and counts the postponed messages.

use berth_node_storage::store;

use super::OutboxRelay;
use crate::Shard;
use crate::messaging::scheduler::Scheduler;
use crate::state::agenda::{Rows, read_due};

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
        if self.internal.runs_kinds {
            Box::pin(Scheduler::new(&self.internal).run()).await;
        }
    }

    /// Counts the postponed messages that were stored before this node became the owner. Later ones are counted as they are applied.
    pub(super) async fn count_postponed(&self) {
        let mut lane = Rows::due();
        loop {
            let page = self.shard.agenda_page(lane.clone(), COUNTED_ROWS_MAX).await;
            self.shard.machine().agenda.count_due_page(&page);
            let Some((last, _)) = page.last() else { return };
            lane.after = last.to_vec();
        }
    }
}
