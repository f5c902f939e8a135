//! The operator's view of the checks, merged from the reports of all nodes. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use berth_shared::ids::{ShardId, Term};
use berth_shared::views::report::Member;

use super::comparison::{Difference, Record};
use crate::entity::Timestamp;
use crate::shard::maintenance::digests::Subject;

/// The report of one node.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct NodeChecks {
    pub(super) is_scrubbing: bool,
    pub(super) scrubbed_micros: Option<u64>,
    pub(super) replicas: Vec<ReplicaChecks>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ReplicaChecks {
    pub(super) shard: ShardId,
    /// The term in which the node owns the shard, once its record is current.
    pub(super) owned_in: Option<Term>,
    pub(super) is_alone: bool,
    pub(super) obstacle: Option<String>,
    pub(super) record: Record,
}

/// `/v1/cluster/comparison`
#[derive(Debug, Serialize)]
pub(crate) struct ChecksView {
    /// True while any shard is compared or any node is scrubbed.
    running: bool,
    shards: Vec<ShardView>,
    nodes: Vec<NodeView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ShardView {
    shard: u16,
    outcome: &'static str,
    running: bool,
    finished_at: Option<String>,
    repaired_at: Option<String>,
    obstacle: Option<String>,
    differences: Vec<DifferenceView>,
}

#[derive(Debug, Serialize)]
struct DifferenceView {
    entity: String,
    subject: Subject,
    nodes: Vec<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct NodeView {
    id: String,
    address: String,
    answered: bool,
    scrubbing: bool,
    scrubbed_at: Option<String>,
}

impl ChecksView {
    pub(super) fn of(reports: &[(Member, Option<NodeChecks>)]) -> Self {
        let mut replicas: Vec<_> =
            reports.iter().flat_map(|(_, report)| report).flat_map(|report| &report.replicas).collect();
        // The last one of each shard stays in the map.
        replicas.sort_by_key(|replica| (replica.owned_in, replica.record.progress()));
        let newest: BTreeMap<_, _> = replicas.into_iter().map(|replica| (replica.shard, replica)).collect();
        let shards: Vec<_> = newest.into_values().map(ShardView::of).collect();
        let nodes: Vec<_> = reports.iter().map(|(member, report)| NodeView::of(member, report.as_ref())).collect();
        let running = shards.iter().any(|shard| shard.running) || nodes.iter().any(|node| node.scrubbing);
        Self { running, shards, nodes }
    }
}

impl ShardView {
    fn of(ReplicaChecks { shard, owned_in, is_alone, obstacle, record }: &ReplicaChecks) -> Self {
        let differences: Vec<_> = record.differences().iter().map(DifferenceView::of).collect();
        Self {
            shard: shard.0,
            outcome: match record.finished_micros {
                _ if !differences.is_empty() => "different",
                _ if *is_alone => "single-replica",
                Some(_) => "equal",
                None => "not-compared",
            },
            running: record.pass.is_some() && !is_alone,
            finished_at: record.finished_micros.map(time),
            repaired_at: record.repaired_micros.map(time),
            obstacle: if owned_in.is_some() { obstacle.clone() } else { Some("no owner has taken over".to_owned()) },
            differences,
        }
    }
}

impl DifferenceView {
    fn of(Difference { range, subject, nodes }: &Difference) -> Self {
        let (kind, id) = &range.entity;
        Self {
            entity: format!("{kind}/{id}"),
            subject: *subject,
            nodes: nodes.iter().map(ToString::to_string).collect(),
        }
    }
}

impl NodeView {
    fn of(member: &Member, report: Option<&NodeChecks>) -> Self {
        Self {
            id: member.node.to_string(),
            address: member.address.clone(),
            answered: report.is_some(),
            scrubbing: report.is_some_and(|report| report.is_scrubbing),
            scrubbed_at: report.and_then(|report| report.scrubbed_micros).map(time),
        }
    }
}

fn time(micros: u64) -> String {
    Timestamp::from_micros(micros).to_string()
}
