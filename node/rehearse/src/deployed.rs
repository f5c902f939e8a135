//! Combines the program's kinds with the scripts in the data, or with a new deployment, as nodes do.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_node_entity::Registry;
use berth_node_entity::script::{Change, Deployment, Failure, History, Host, Manifest, Modules, Terms};
use berth_node_shard::kinds::{Kinds, Program, stored};
use berth_node_shard::messaging::agenda;
use berth_node_storage::record::RowSort;
use berth_node_storage::store::Table;
use bytes::Bytes;

use crate::copy::CopiedShard;
use crate::{Error, Release};

/// The scripts that are about to be deployed.
#[derive(Clone, Debug)]
pub struct Scripts {
    pub modules: Modules,
    pub host: Arc<Host>,
    /// Runs the deployed scripts. A shared engine would load the two deployments in turn.
    pub previous_host: Arc<Host>,
}

#[derive(Debug)]
pub(crate) struct Combined {
    /// The kinds that nodes would serve.
    pub(crate) kinds: Arc<Kinds>,
    /// Set if a deployment is rehearsed: the kinds that it replaces.
    pub(crate) replaced: Option<Arc<Registry>>,
    /// The number of the deployment in the data; 0 for none.
    pub(crate) stored: u64,
    /// What the cluster would say about the rehearsed deployment.
    pub(crate) changes: Vec<Change>,
    /// True if that has the files of an earlier one.
    pub(crate) is_rollback: bool,
}

/// The row of the highest deployment, which all shards would adopt. Fails if its number is below `running`, because the new
/// scripts would be compared with outdated ones. Blocks.
pub(crate) fn newest(shards: &[CopiedShard], running: u64) -> Result<Option<Bytes>, Error> {
    let mut newest = None;
    for CopiedShard { id, store } in shards {
        let row =
            store.rows_at(*id, Table::Agenda, &[Bytes::from_static(RowSort::Deployment.prefix())])?.pop().flatten();
        newest = newest.into_iter().chain(row).max_by_key(|row: &Bytes| agenda::deployment_id(row));
    }
    let number = newest.as_ref().map_or(0, |row| agenda::deployment_id(row).number);
    if number < running { Err(Error::ArchiveBehind { running }) } else { Ok(newest) }
}

/// Blocks.
pub(crate) fn kinds_with_entities(shards: &[CopiedShard]) -> Result<BTreeSet<String>, Error> {
    let mut kinds = BTreeSet::new();
    for CopiedShard { id, store } in shards {
        kinds.extend(stored::with_entities(store, *id)?);
    }
    Ok(kinds)
}

/// Fails if the cluster would refuse the release's scripts. Blocks.
pub(crate) fn combine(release: &Release, stored: Option<Bytes>, terms: Terms) -> Result<Combined, Failure> {
    let with = |host: Option<&Arc<Host>>, row: Option<Bytes>| {
        let program = Program::without_derived(Arc::new(release.kinds.clone()));
        let program = program.with_scripts(host.cloned(), release.indexes.clone());
        row.into_iter().for_each(|row| program.offer(row));
        program.newest()
    };
    let is_deployed = stored.is_some();
    let running = with(release.scripts.as_ref().map(|scripts| &scripts.previous_host), stored);
    if is_deployed && running.deployment.is_none() {
        return Err(Failure::invalid(running.notices.join("; ")));
    }
    let Some(Scripts { modules, host, .. }) = &release.scripts else {
        return Ok(Combined {
            stored: running.id.number,
            kinds: running,
            replaced: None,
            changes: Vec::new(),
            is_rollback: false,
        });
    };
    let rust = release.kinds.without(|kind| release.kinds.is_example(kind));
    let previous = running.deployment.as_ref().map(|deployment| &deployment.manifest);
    let history = running.deployment.as_ref().map(|deployment| History::of(deployment, &running.stored));
    let is_rollback = history.as_ref().is_some_and(|history| history.find(modules).is_some());
    let restores_earlier_rules = history.is_some_and(|history| history.restores_earlier_rules(modules));
    let terms = Terms { is_rollback, restores_earlier_rules, ..terms };
    let (manifest, changes) = Manifest::follow(host, modules, &rust, previous, &terms)?;
    let (number, time_micros) = (running.id.number + 1, running.id.time_micros + 1);
    let row = Deployment { number, time_micros, modules: modules.clone(), manifest }.encode();
    Ok(Combined {
        kinds: with(Some(host), Some(row)),
        replaced: Some(running.registry.clone()),
        stored: running.id.number,
        changes,
        is_rollback,
    })
}
