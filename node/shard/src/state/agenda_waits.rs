//! Lets background tasks wait for a shard's agenda.

use std::time::Duration;

use bytes::Bytes;

use super::agenda::{Agenda, Rows};
use crate::Shard;

/// Pause after a failed read.
const READ_PAUSE: Duration = Duration::from_secs(5);

impl Shard {
    /// Waits until the agenda meets a condition.
    pub(crate) async fn until_agenda(&self, is_met: impl Fn(&Agenda) -> bool) {
        loop {
            // Registered before the look, so that no change falls in between.
            let changed = self.state.agenda_changed.notified();
            if is_met(&self.machine().agenda) {
                return;
            }
            changed.await;
        }
    }

    /// Reads rows of the agenda, however long that takes.
    pub(crate) async fn agenda_page(&self, rows: Rows, limit: usize) -> Vec<(Bytes, Bytes)> {
        loop {
            match self.agenda(rows.clone(), limit).await {
                Ok(rows) => return rows,
                Err(error) => {
                    tracing::warn!(shard = %self.id, %error, "cannot read the agenda of a shard; it is tried again");
                    self.seams.spawner.sleep(READ_PAUSE).await;
                }
            }
        }
    }

    /// Has the relay read the wall clock at once, because that was set.
    pub fn wake_timers(&self) {
        self.machine().agenda.new_due_micros = Some(0);
        self.state.agenda_changed.notify_waiters();
    }
}
