//! Reads the whole file slowly in the background, so that damage to pages that nobody asks for is found while other nodes still
//! have their content. [`super::sums`] compares each page that is read, and reports a damaged one. Changes nothing.

use std::sync::Arc;
use std::time::Duration;

use super::tables::Table;
use super::{Error, Shared};

/// Time between the start and the first pass, in which a node catches up.
const FIRST_AFTER: Duration = Duration::from_secs(300);
/// Time between two passes.
const INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Bytes read in one transaction; a single row may be larger. A long transaction would keep freed pages from being used again.
const SLICE_BYTES: usize = 256 << 10;
/// Pause after each slice. A pass takes about seven minutes per gigabyte.
const PAUSE: Duration = Duration::from_millis(100);

/// Runs until the store has stopped.
pub(super) async fn run(shared: Arc<Shared>) {
    let spawner = shared.seams.spawner;
    spawner.sleep(FIRST_AFTER).await;
    loop {
        match pass(&shared).await {
            Ok(()) => tracing::info!("the store's file is checked and sound"),
            Err(Error::Stopped(_)) => return,
            Err(error) => tracing::error!(%error, "cannot check the store's file"),
        }
        spawner.sleep(INTERVAL).await;
    }
}

async fn pass(shared: &Arc<Shared>) -> Result<(), Error> {
    let spawner = shared.seams.spawner;
    for table in Table::ALL.iter().copied() {
        let mut next = Some(Vec::new());
        while let Some(from) = next {
            let shared = shared.clone();
            next = spawner.blocking(move || read_slice(&shared, table, &from)).await?;
            spawner.sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Reads rows from the key `from` on. Returns the key with which to continue; `None` at the end of the table.
fn read_slice(shared: &Shared, table: Table, from: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let reading = shared.begin_read()?;
    let mut bytes = 0;
    for row in reading.open_table(table.definition()).map_err(redb::Error::from)?.range::<&[u8]>(from..)? {
        let (key, row) = row?;
        if bytes >= SLICE_BYTES {
            return Ok(Some(key.value().to_vec()));
        }
        bytes += key.value().len() + row.value().len();
    }
    Ok(None)
}
