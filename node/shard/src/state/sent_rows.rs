//! Divides the messages that a shard has yet to deliver among the halves of a split. Each goes with its sending entity, so that
//! the entity's later messages cannot overtake it.

use berth_node_storage::record::{AgendaChange, RowSort};
use berth_node_storage::store;
use berth_shared::part::Part;
use bytes::Bytes;

use crate::Shard;
use crate::state::agenda::AGENDA_PAGE_BYTES_MAX;
use crate::state::agenda::{Envelope, Rows};

/// All undelivered messages of a shard, and those whose delivery is not yet recorded.
#[derive(Debug, Default)]
pub struct SentRows(Vec<SentRow>);

#[derive(Debug)]
struct SentRow {
    sender_hash: u64,
    key: Bytes,
    row: Bytes,
}

impl SentRows {
    /// The changes that give an upper half its messages.
    pub fn rows_of(&self, upper: Part) -> Vec<AgendaChange> {
        let own = self.0.iter().filter(|sent| upper.contains(sent.sender_hash));
        own.map(|sent| AgendaChange { key: sent.key.clone(), row: Some(sent.row.clone()) }).collect()
    }

    /// The changes that leave the lower half with its own messages.
    pub fn removals(&self, lower: Part) -> Vec<AgendaChange> {
        let foreign = self.0.iter().filter(|sent| !lower.contains(sent.sender_hash));
        foreign.map(|sent| AgendaChange { key: sent.key.clone(), row: None }).collect()
    }
}

impl Shard {
    /// Reads the rows that a split must divide. Nothing may be applied meanwhile. A row that cannot be decoded is left out, and
    /// thus stays in the lower half.
    pub async fn sent_rows(&self) -> Result<SentRows, store::Error> {
        let mut rows = Vec::new();
        self.visit_sent_rows(|key, row| {
            let sender = Envelope::read(&row).and_then(|envelope| envelope.sender());
            rows.extend(sender.map(|sender| SentRow { sender_hash: sender.hash64(), key, row }));
            true
        })
        .await?;
        Ok(SentRows(rows))
    }

    /// True if a split would have to divide more than `rows_max` rows.
    pub async fn sent_rows_exceed(&self, rows_max: usize) -> Result<bool, store::Error> {
        let mut rows = 0;
        self.visit_sent_rows(|_, _| {
            rows += 1;
            rows <= rows_max
        })
        .await?;
        Ok(rows > rows_max)
    }

    /// Calls `visit` with each key and row, until it returns false.
    async fn visit_sent_rows(&self, mut visit: impl FnMut(Bytes, Bytes) -> bool) -> Result<(), store::Error> {
        let mut lane = Rows::under(RowSort::Sent);
        loop {
            let page = self.stored_agenda(lane.clone(), usize::MAX, AGENDA_PAGE_BYTES_MAX).await?;
            let Some((last, _)) = page.last() else { return Ok(()) };
            lane.after = last.to_vec();
            if !page.into_iter().all(|(key, row)| visit(key, row)) {
                return Ok(());
            }
        }
    }
}
