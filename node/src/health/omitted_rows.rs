//! Reports the entities that indexes cannot hold, in the shards that this node owns.

use std::sync::Arc;
use std::time::Duration;

use berth_shared::seam::Seams;
use berth_shared::views::finding::Code;
use parking_lot::Mutex;

use super::messages::owned;
use super::notices::Notices;
use crate::shard::maintenance::derived::omitted::omitted_entities;
use crate::shard::table::ShardTable;

const INTERVAL: Duration = Duration::from_secs(30);
/// Limit on the entities that the finding names.
const NAMED_MAX: usize = 5;

/// Adds the finding, and returns the task that keeps it up to date.
pub(crate) fn watch(notices: &Notices, table: Arc<ShardTable>, seams: Seams) -> impl Future<Output = ()> + use<> {
    let text = Arc::new(Mutex::new(None::<String>));
    let shown = text.clone();
    notices.add(Code::RowsOmitted, move || shown.lock().clone());
    run(table, text, seams)
}

async fn run(table: Arc<ShardTable>, text: Arc<Mutex<Option<String>>>, seams: Seams) {
    loop {
        seams.spawner.sleep(INTERVAL).await;

        let (mut shards, mut named): (Vec<_>, Vec<String>) = (owned(&table).collect(), Vec::new());
        while let Some(hosted) = shards.pop().filter(|_| named.len() < NAMED_MAX) {
            // A read fails while a snapshot is installed, and the next round repeats it.
            let found = omitted_entities(&hosted.shard).await.unwrap_or_default();
            named.extend(found.iter().map(|(key, cause)| format!("{} ({cause})", key.as_str().escape_debug())));
        }

        named.truncate(NAMED_MAX);
        *text.lock() = (!named.is_empty()).then(|| {
            format!("indexes cannot hold some entities, so queries that might match them fail: {}", named.join(", "))
        });
    }
}
