//! Adds the configured feed, indexes and script engine to the program's kinds.

use std::sync::Arc;

use berth_shared::planted::{self, Bug};
use berth_shared::seam::simulation;

use crate::config::{Config, IndexConfig, ScriptsConfig};
use crate::entity::indexes::Cause;
use crate::entity::script::{Host, Options};
use crate::entity::system::consumer::Consumer;
use crate::entity::system::import::Import;
use crate::entity::system::replication::Replication;
use crate::entity::{Entity, Registry};
use crate::error::Error;
use crate::shard::derived::{Definitions, Settings};
use crate::shard::kinds::{ConfiguredIndex, Program};

/// One script that does not end must leave a runtime for the others.
const RUNTIMES_MIN: usize = 2;

/// Fails if the settings or a reaction name a kind or a field that the program does not have. With scripts, settings wait for their kinds.
pub(crate) fn declare(config: &Config, mut registry: Registry) -> Result<Program, Error> {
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
    let (host, mut indexes) = (host(&config.scripts, &registry)?, Vec::new());
    for IndexConfig { kind, on, with } in config.indexes.iter().cloned() {
        // An example may give way to a deployed kind with other fields.
        let may_wait = host.is_some() && (registry.get(&kind).is_none() || registry.is_example(&kind));
        registry = match registry.clone().add_index(&kind, on.clone(), with.clone()) {
            Err(error) if may_wait && matches!(error.cause, Cause::UnknownKind(_) | Cause::Field(_)) => registry,
            added => added?,
        };
        indexes.push(ConfiguredIndex { kind, on, with });
    }
    let settings = Settings {
        feed_kinds: config.feed.kinds.clone(),
        feed_keep: config.feed.keep.0,
        query_rows_max: config.query.rows_max,
    };
    let definitions = match host {
        Some(_) => Definitions::awaiting(&registry, &settings)?,
        None => Definitions::new(&registry, &settings)?,
    };
    Ok(Program::new(Arc::new(registry), definitions).with_scripts(host, indexes))
}

fn host(config: &ScriptsConfig, registry: &Registry) -> Result<Option<Arc<Host>>, Error> {
    if !config.enabled {
        return Ok(None);
    }
    if let Some(kind) = config.examples.iter().find(|kind| !registry.is_example(kind)) {
        let examples: Vec<_> =
            registry.iter().map(|kind| kind.name()).filter(|kind| registry.is_example(kind)).collect();
        return Err(Error::NoExample { kind: kind.clone(), examples: examples.join(", ") });
    }
    // A simulation must not depend on the machine that runs it.
    let cores = std::thread::available_parallelism().ok().filter(|_| simulation::current().is_none());
    let runtimes = cores.map_or(0, usize::from).max(RUNTIMES_MIN);
    let options = Options { time_max: config.time_max.0, runtimes, is_development: config.development };
    crate::scripts_host(options).map(Some).ok_or(Error::NoEngine)
}
