//! Fills the data directory of a stopped node with documents, as commands would have written them, so that a large node can be
//! measured without hours of writing: `cargo run --release -p berth-node -F measure --example fill_store DIRECTORY SHARDS ENTITIES BYTES`.
//! The documents are `document/large-0` and so on. `loadtests/chaos/run.py large` uses it.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use berth_node::disk::DirectoryDisk;
use berth_node::entity::erased::{Kind, Verdict};
use berth_node::entity::{Context, Registry, Timestamp};
use berth_node::journal::{self, Journal};
use berth_node::record::EventBody;
use berth_node::store::{Changes, Config, EntityChange, RowBounds, Store, StoredEvent};
use berth_shared::ids::ShardId;
use berth_shared::key::EntityKey;
use berth_shared::seam::Seams;
use bytes::Bytes;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Entities that are handed to the store at once. It writes them in the order of their keys.
const PART: u64 = 100_000;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [directory, shards, entities, bytes] = &arguments[..] else {
        bail!("usage: fill_store DIRECTORY SHARDS ENTITIES BYTES");
    };
    let (shards, entities, bytes): (u16, u64, usize) = (shards.parse()?, entities.parse()?, bytes.parse()?);
    let disk = DirectoryDisk::open(directory)?;
    // The node is stopped, and its applied entries stay as they are.
    let flushed = Arc::new(|| -> futures_util::future::BoxFuture<'static, std::io::Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    });
    let config =
        Config { cache_bytes: 1 << 30, queue_bytes_max: 512 << 20, flush_bytes: 64 << 20, ..Config::default() };
    let store = Store::open(&disk, flushed, config, Seams::system()).await?;
    let registry = Registry::built_in();
    let kind = registry.get("document").context("there is no kind 'document'")?;
    for first in (0..entities).step_by(PART as usize) {
        let mut by_shard: BTreeMap<ShardId, Vec<EntityChange>> = BTreeMap::new();
        for number in first..entities.min(first + PART) {
            let key = EntityKey::new("document", &format!("large-{number}"))?;
            by_shard.entry(key.shard(shards)).or_default().push(document(&**kind, key, number, bytes)?);
        }
        for (shard, entities) in by_shard {
            let head = store.shard_head(shard).with_context(|| format!("the node has no shard {shard}"))?;
            let changes = Changes {
                shard,
                head,
                entities,
                outcomes: Vec::new(),
                expired: RowBounds::default(),
                agenda: Vec::new(),
                rows: Vec::new(),
            };
            store.write(changes).await?;
        }
    }
    let applied = store.close().await?.applied;
    // The documents are in no log. Without its entries, other nodes are sent the whole shard.
    let journal = Journal::open(&disk, journal::Config::default(), Seams::system()).await?;
    let durable = applied.clone();
    journal.set_checkpoints(Arc::new(move |shard| durable.get(&shard).copied()));
    for (shard, last) in &*applied {
        journal.purge(*shard, *last).await?;
    }
    journal.close().await;
    Ok(())
}

/// An entity after one command, `put`, with a value of about `bytes`.
fn document(kind: &dyn Kind, key: EntityKey, number: u64, bytes: usize) -> anyhow::Result<EntityChange> {
    let text = format!("{number:016x}").repeat(bytes / 16);
    let body = format!(r#"{{"value":{{"number":{number},"text":"{text}"}}}}"#);
    let command = kind.decode("put", body.as_bytes())?;
    let time_micros = 1_000_000 + number;
    let now = Timestamp::from_micros(time_micros);
    let context = Context { now, key: &key, version: 0, principal: "" };
    let Verdict::Accepted(accepted) = kind.decide(&kind.initial(), &command, &context)? else {
        bail!("a document was refused");
    };
    let event = |(version, event): (u64, &EventBody)| StoredEvent {
        version,
        time_micros,
        event_type: event.event_type.clone(),
        data: event.data.clone(),
        metadata: Bytes::new(),
    };
    let events: Vec<StoredEvent> = (1..).zip(&accepted.events).map(event).collect();
    Ok(EntityChange { key, version: events.len() as u64, deleted: false, events, snapshot: None, beginning: None })
}
