//! Adds the configured feed and indexes to the program's kinds.

use std::sync::Arc;

use berth_shared::planted::{self, Bug};

use crate::config::{Config, IndexConfig};
use crate::entity::system::consumer::Consumer;
use crate::entity::system::import::Import;
use crate::entity::system::replication::Replication;
use crate::entity::{Entity, Registry};
use crate::error::Error;
use crate::shard::derived::{Definitions, Settings};

/// Fails if the settings or a reaction name a kind or a field that the program does not have.
pub(crate) fn declare(config: &Config, mut registry: Registry) -> Result<(Registry, Arc<Definitions>), Error> {
    // Consumer groups and the ledgers of imports come with the feed, in every program.
    if !config.feed.kinds.is_empty() && registry.get(Consumer::KIND).is_none() {
        registry = registry.add(Consumer::with_planted_bug(|| planted::is(Bug::StaleSyncMovesCursor)))?;
    }
    if !config.feed.kinds.is_empty() && registry.get(Import::KIND).is_none() {
        registry = registry.add(Import)?;
    }
    if registry.iter().any(|kind| kind.is_replicated()) && registry.get(Replication::KIND).is_none() {
        registry = registry.add(Replication)?;
    }
    registry.check_complete()?;
    for IndexConfig { kind, on, with } in &config.indexes {
        registry = registry.add_index(kind, on.clone(), with.clone())?;
    }
    let settings = Settings {
        feed_kinds: config.feed.kinds.clone(),
        feed_keep: config.feed.keep.0,
        query_rows_max: config.query.rows_max,
    };
    let definitions = Definitions::new(&registry, &settings)?;
    Ok((registry, definitions))
}
