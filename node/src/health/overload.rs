//! Reports a node whose requests are refused for overload, to operators and to the other nodes. It only reports; the gateways
//! decide what to refuse.

use std::collections::BTreeSet;
use std::sync::Arc;

use berth_shared::protocol::shedding::Overload;
use berth_shared::seam::{BootInstant, Seams};
use berth_shared::views::finding::{Code, Finding};

use crate::shard::table::{Replica, ShardTable};

/// Limit on the sources that a finding names.
const NAMED_MAX: usize = 5;

/// Passes a gateway's report to the shards that it concerns.
pub(crate) fn note(shard_table: &ShardTable, report: Overload<'_>, now: BootInstant) {
    for hosted in owned(shard_table).filter(|hosted| report.shard.is_none_or(|shard| shard == hosted.shard.id())) {
        hosted.shard.shedder.note_overload(report, now);
    }
}

/// The owned shards whose requests have recently been refused.
pub(crate) fn overloaded_shards(shard_table: &ShardTable, now: BootInstant) -> Vec<u16> {
    owned(shard_table)
        .filter(|hosted| hosted.shard.shedder.is_overloaded(now))
        .map(|hosted| hosted.shard.id().0)
        .collect()
}

/// The source of the node's finding.
pub(crate) fn source(shard_table: &Arc<ShardTable>, seams: &Seams) -> impl Fn() -> Option<Finding> + use<> {
    let (table, clock) = (shard_table.clone(), seams.clock.clone());

    move || {
        let now = clock.now();
        let shards = Some(overloaded_shards(&table, now)).filter(|shards| !shards.is_empty())?;
        let sources: BTreeSet<String> =
            owned(&table).flat_map(|hosted| hosted.shard.shedder.overload_sources(now)).collect();
        let sources: Vec<String> = sources.into_iter().take(NAMED_MAX).collect();

        let text = format!(
            "it gets more requests than it can finish in {} of the {} shards that it owns. The excess of these gets 429: {}. \
             The nodes are the limit: add nodes, or give them more processor time. More nodes do not help a single entity or \
             family",
            shards.len(),
            owned(&table).count(),
            sources.join("; "),
        );
        Some(Code::NodeOverloaded.finding(text).with_shards(shards))
    }
}

fn owned(shard_table: &ShardTable) -> impl Iterator<Item = Arc<Replica>> {
    shard_table.all().into_iter().filter(|hosted| hosted.group.term().is_some())
}
