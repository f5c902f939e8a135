//! Retries parked messages from time to time, because repaired code may handle them, and soon if their obstacle passes by itself.

use std::time::Duration;

use berth_shared::backoff::Backoff;
use futures_util::future::join_all;

use super::{CALLS_MAX, OutboxRelay, PAUSE_MIN};
use crate::state::agenda::{Rows, is_in_order, is_shelved};

/// Pause after a page of parked messages of which none could be handled, and the longest one between two rounds.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);

impl OutboxRelay {
    pub(super) async fn retry_all(&self) {
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        loop {
            if self.shard.machine().agenda.parked() == 0 {
                backoff.continue_at(backoff.pause().min(RETRY_PAUSE_MIN));
            }
            self.shard.until_agenda(|agenda| agenda.parked() > 0).await;
            let parked = self.shard.machine().agenda.parked();
            // When an operator drops one, those behind it follow at once.
            let news = self.shard.until_agenda(|agenda| agenda.parked() < parked || agenda.has_delayed_message);
            self.seams().spawner.timeout(backoff.pause(), news).await;
            let is_delayed = std::mem::take(&mut self.shard.machine().agenda.has_delayed_message);
            if is_delayed {
                backoff.continue_at(PAUSE_MIN);
                self.seams().spawner.sleep(PAUSE_MIN).await;
            }
            if self.retry_each().await {
                backoff.continue_at(PAUSE_MIN);
            } else {
                backoff.step();
            }
        }
    }

    /// Retries at once after each deployment. Never returns.
    pub(super) async fn retry_after_deployments(&self) {
        let mut is_new = false;
        loop {
            let known = self.shard.deployment_id();
            tokio::select! {
                biased;
                () = self.shard.until_agenda(|_| self.shard.deployment_id() != known) => {}
                _ = self.retry_each(), if is_new => {}
            }
            is_new = self.shard.deployment_id() != known;
        }
    }

    /// Tries the parked messages once, and returns whether any was handled. The executor keeps their order.
    async fn retry_each(&self) -> bool {
        let (mut after, mut has_moved) = (Vec::new(), false);
        loop {
            let rows = self.shard.agenda_page(Rows::parked(&after), CALLS_MAX).await;
            let Some((last, _)) = rows.last() else { return has_moved };
            after = last.to_vec();
            if rows.iter().all(|(key, _)| is_shelved(key)) {
                continue;
            }

            let retried = rows.iter().filter(|(key, _)| !is_shelved(key));
            let calls: Vec<_> = retried.filter_map(|(key, row)| self.internal.again(key, row)).collect();
            if join_all(calls).await.contains(&Ok(true)) {
                has_moved = true;
            } else {
                // The highest number skips the rest between the same two entities, which must wait anyway.
                if let Some(number) = after.last_chunk_mut().filter(|_| is_in_order(last)) {
                    *number = u128::MAX.to_be_bytes();
                }
                self.seams().spawner.sleep(RETRY_PAUSE_MIN).await;
            }
        }
    }
}
