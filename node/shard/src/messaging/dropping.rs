//! Drops many parked or postponed messages, a page at a time.

use futures_util::future::join_all;

use crate::Shard;
use crate::executor::agenda::mailbox::InternalMailbox;
use crate::state::agenda::Rows;

/// Rows that are read, and dropped, at once.
const PAGE_ROWS_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
pub struct Dropped {
    pub messages: usize,
    /// False if a selected message may be left, because the owner changed, the store failed, or the message was retried meanwhile.
    pub is_complete: bool,
}

/// Drops the messages of `lane` that `is_selected` picks by their key and row. Timers are left alone.
pub async fn drop_messages(
    shard: &Shard,
    internal: &InternalMailbox,
    mut lane: Rows,
    is_selected: impl Fn(&[u8], &[u8]) -> bool,
) -> Dropped {
    let mut dropped = Dropped { messages: 0, is_complete: true };
    loop {
        let page = match shard.agenda(lane.clone(), PAGE_ROWS_MAX).await {
            Ok(page) => page,
            Err(error) => {
                tracing::warn!(shard = %shard.id(), %error, "cannot read the messages that are to be dropped");
                return Dropped { is_complete: false, ..dropped };
            }
        };
        let Some((last, _)) = page.last() else { return dropped };
        lane.after = last.to_vec();
        let (mut selected, mut calls) = (0, Vec::new());
        for (key, row) in &page {
            if !row.is_empty() && is_selected(key, row) {
                selected += 1;
                calls.extend(internal.discard(key, row).await);
            }
        }
        let done = join_all(calls).await.iter().filter(|done| **done == Ok(true)).count();
        dropped.messages += done;
        dropped.is_complete &= done == selected;
    }
}
