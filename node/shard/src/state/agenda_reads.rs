//! Reads of a shard's agenda: from the [front](crate::state::agenda::head_cache) of a lane, and from the store where that does not reach.

use bytes::Bytes;
use hashbrown::HashMap;

use crate::Shard;
use crate::state::agenda::Rows;
use crate::state::agenda::{AGENDA_PAGE_BYTES_MAX, read_due};
use berth_node_storage::store;

/// Rows by which a front is extended at once, and their bytes.
const EXTENSION_ROWS_MAX: usize = 128;
const EXTENSION_BYTES_MAX: usize = 16 * 1024;
/// Extensions before a read goes to the store. A short lane takes two: one finds its rows, the next its end.
const EXTENSIONS_MAX: usize = 2;

type Page = Vec<(Bytes, Bytes)>;

impl Shard {
    /// Reads a page of the agenda. Only an empty one is the last: large rows make it shorter than `limit`.
    pub async fn agenda(&self, rows: Rows, limit: usize) -> Result<Page, store::Error> {
        for extensions in 0.. {
            if let Some(page) = self.machine().agenda.front(&rows.prefix).and_then(|front| front.page(&rows, limit)) {
                return Ok(page);
            }
            if extensions == EXTENSIONS_MAX || !self.extend_front(&rows.prefix).await? {
                break;
            }
        }
        self.stored_agenda(rows, limit, AGENDA_PAGE_BYTES_MAX).await
    }

    /// Reads the rows of the agenda with these keys. Those that are gone are left out.
    pub async fn agenda_rows(&self, mut keys: Vec<Bytes>) -> Result<HashMap<Bytes, Bytes>, store::Error> {
        let mut rows = HashMap::new();
        keys.retain(|key| {
            let mut machine = self.machine();
            let Some(front) = machine.agenda.front(key).filter(|front| front.covers(key)) else { return true };
            rows.extend(front.row(key).map(|row| (key.clone(), row.clone())));
            false
        });
        if keys.is_empty() {
            return Ok(rows);
        }
        let read = self.read_store(move |store, id| {
            for key in keys {
                rows.extend(store.agenda(id, &key, &[], 1)?.into_iter().filter(|(found, _)| *found == key));
            }
            Ok(rows)
        });
        read.await
    }

    /// Reads the rows of sequence numbers with these keys. Every key is in the result, with `None` if it has no row.
    pub(crate) async fn sequence_rows(&self, keys: Vec<Bytes>) -> Result<HashMap<Bytes, Option<Bytes>>, store::Error> {
        if keys.is_empty() {
            return Ok(HashMap::new());
        }
        let read = self.read_store(move |store, id| {
            let rows = store.rows_at(id, store::Table::Agenda, &keys)?;
            Ok(keys.into_iter().zip(rows).collect())
        });
        read.await
    }

    /// Returns whether the front of this prefix's lane reaches further now.
    async fn extend_front(&self, prefix: &[u8]) -> Result<bool, store::Error> {
        let (origin, wanted) = {
            let mut machine = self.machine();
            ((machine.head().generation, machine.part()), machine.agenda.front(prefix).and_then(|front| front.wanted()))
        };
        let Some(wanted) = wanted else { return Ok(false) };
        let page = self.stored_agenda(wanted.rows.clone(), EXTENSION_ROWS_MAX, EXTENSION_BYTES_MAX).await?;
        let mut machine = self.machine();
        // A snapshot or a split may have replaced the agenda meanwhile.
        let is_same = (machine.head().generation, machine.part()) == origin;
        Ok(is_same && machine.agenda.front(prefix).is_some_and(|front| front.extend(&wanted, &page)))
    }

    pub(crate) async fn stored_agenda(&self, rows: Rows, limit: usize, bytes_max: usize) -> Result<Page, store::Error> {
        self.read_store(move |store, id| store.agenda_within(id, &rows.prefix, &rows.after, limit, bytes_max)).await
    }

    /// The time of the earliest timer or postponed message.
    pub async fn first_due_micros(&self) -> Result<Option<u64>, store::Error> {
        Ok(self.agenda(Rows::due(), 1).await?.first().and_then(|(key, _)| read_due(key)))
    }
}
