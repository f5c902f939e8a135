//! Drops the parked and postponed messages of erased entities, which would keep their data and bring them back. Due rows are in
//! the order of time, so all must be read: that happens here, where no command waits for it.
//!
//! Messages that an erased entity has sent stay. They were committed, and their receivers may count on them.

use berth_shared::key::EntityKey;
use bytes::Bytes;
use futures_util::future::join_all;
use hashbrown::HashMap;

use super::{CALLS_MAX, Courier, MESSAGES_MAX, RETRY_PAUSE_MIN};
use crate::messaging::agenda::{Rows, entity_of, number_of, read_erasure};
use berth_node_storage::record::AgendaChange;

impl Courier {
    pub(super) async fn erase_all(&self) {
        loop {
            self.shard.machine().agenda.has_new_erasure = false;
            let rows = self.rows(Rows::erased(), MESSAGES_MAX).await;
            if rows.is_empty() {
                self.until(|agenda| agenda.has_new_erasure).await;
                continue;
            }
            let erased = rows.iter().filter_map(|(key, _)| read_erasure(key)).collect();
            // In this order, because a due message may be parked meanwhile.
            let are_dropped =
                self.drop_messages(Rows::due(), &erased).await && self.drop_messages(Rows::parked(&[]), &erased).await;
            let settled = rows.into_iter().map(|(key, _)| AgendaChange { key, row: None }).collect();
            if are_dropped
                && let Some(done) = self.errands.change(settled, 0)
                && done.await == Ok(true)
            {
                continue;
            }
            self.seams().spawner.sleep(RETRY_PAUSE_MIN).await;
        }
    }

    /// Drops the messages of a lane that were sent to these entities before these times. False if one may be left.
    async fn drop_messages(&self, mut lane: Rows, erased: &HashMap<EntityKey, u64>) -> bool {
        let is_erased = |key: &Bytes| Some(number_of(key)?.time_micros() <= *erased.get(&entity_of(key)?)?);
        loop {
            let rows = self.rows(lane.clone(), CALLS_MAX).await;
            let Some((last, _)) = rows.last() else { return true };
            lane.after = last.to_vec();
            let messages = rows.iter().filter(|(key, row)| !row.is_empty() && is_erased(key) == Some(true));
            let calls: Option<Vec<_>> = messages.map(|(key, row)| self.errands.discard(key, row)).collect();
            let Some(calls) = calls else { return false };
            if join_all(calls).await.iter().any(|done| *done != Ok(true)) {
                return false;
            }
        }
    }
}
