//! Adds the configured feed, indexes and script engine to the program's kinds.

use std::sync::Arc;

use berth_shared::planted::{self, Bug};
use berth_shared::process::memory;
use berth_shared::seam::simulation;
use berth_shared::telemetry::Tracing;

use crate::config::{Config, IndexConfig, ScriptsConfig};
use crate::entity::indexes::Cause;
use crate::entity::script::{Host, Options};
use crate::entity::system::consumer::Consumer;
use crate::entity::system::import::Import;
use crate::entity::system::replication::Replication;
use crate::entity::{Entity, Registry};
use crate::error::Error;
use crate::maintenance::tombstones;
use crate::shard::derived::{Definitions, Settings};
use crate::shard::kinds::{ConfiguredIndex, Program};
use crate::shard::reports;

/// Slow scripts must leave a worker to the others.
const WORKERS_MIN: usize = 2;
/// Enough to divide the turns of scripts, also while other shards of the node are busy.
const WORKERS_SIMULATED: usize = 5;
/// A runtime at its limit, and the rest of its process.
const WORKER_BYTES: u64 = 96 << 20;
/// Workers may take this part of the node's memory.
const WORKERS_SHARE: u64 = 4;

/// Fails if the settings or a reaction name a kind or a field that the program does not have. With scripts, settings wait for their kinds.
pub(crate) fn declare(config: &Config, mut registry: Registry, tracing: Tracing) -> Result<Program, Error> {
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
    for kind in registry.iter() {
        if let Some(warning) = tombstones::lengthening(&**kind, config) {
            tracing::warn!(kind = kind.name(), "{warning}");
        }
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
    let reports = reports::Options { tracing, tracer: tracing.tracer(), is_development: config.scripts.development };
    let program = Program::new(Arc::new(registry), definitions).with_scripts(host, indexes).with_reports(reports);
    Ok(if config.scripts.enabled { program.with_only_examples(&config.scripts.examples) } else { program })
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
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    // A simulation must not depend on the machine that runs it.
    let workers = if simulation::current().is_some() { WORKERS_SIMULATED } else { workers(cores, memory::available()) };
    let options = Options {
        time_max: config.time_max.0,
        workers,
        lines_max: config.lines_max,
        is_development: config.development,
    };
    crate::scripts_host(options).map(Some).ok_or(Error::NoEngine)
}

/// One for each core, and one that slow scripts leave free.
fn workers(cores: usize, memory_bytes: u64) -> usize {
    (cores + 1).min((memory_bytes / WORKERS_SHARE / WORKER_BYTES) as usize).max(WORKERS_MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_bounds_the_number_of_workers() {
        let found = [(2, 1536), (64, 1536), (64, 256), (8, 16_384)].map(|(cores, mib)| workers(cores, mib << 20));
        assert_eq!(found, [3, 4, 2, 9]);
    }
}
